// Creates a folder and opens it. A folder is an empty object whose name ends with a slash.

import { FolderPlus } from "lucide-preact";
import { useState } from "preact/hooks";
import { IF_NEW, isExisting, s3, target } from "./api";
import { Modal, Problem } from "./components";
import { go } from "./route";
import { text } from "./setting";

export function NewFolder({ bucket, prefix }: { bucket: string; prefix: string }) {
  const [isOpen, setOpen] = useState(false);
  const [problem, setProblem] = useState<unknown>();
  const close = () => {
    setOpen(false);
    setProblem(undefined);
  };
  const create = async (event: SubmitEvent) => {
    event.preventDefault();
    const name = text(new FormData(event.currentTarget as HTMLFormElement), "folder");
    const steps = name.split("/").filter(Boolean);
    if (steps.length === 0 || steps.some((step) => step === "." || step === ".."))
      return setProblem("A folder needs a name other than a slash, a dot or two dots.");

    const folder = `${prefix}${steps.join("/")}/`;
    try {
      await s3(target(bucket, folder), { method: "PUT", headers: IF_NEW });
    } catch (error) {
      if (!isExisting(error)) return setProblem(error);
    }
    go({ page: "objects", bucket, prefix: folder });
  };
  return (
    <>
      <button class="plain" title="New folder" onClick={() => setOpen(true)}>
        <FolderPlus />
        <span class="label">New folder</span>
      </button>
      {isOpen && (
        <Modal title="New folder" onClose={close}>
          <form onSubmit={create}>
            <label>
              Name
              <input name="folder" required autofocus autocomplete="off" spellcheck={false} />
            </label>
            <Problem of={problem} />
            <p class="row end">
              <button type="button" class="plain" onClick={close}>
                Cancel
              </button>
              <button>Create folder</button>
            </p>
          </form>
        </Modal>
      )}
    </>
  );
}
