// Creates a bucket, with the choices that are easier to make now than later.

import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { buckets, s3, target } from "./api";
import { Problem } from "./components";
import { go } from "./route";
import { Choice, element, text, write } from "./setting";
import { DAILY, setSchedule } from "./snapshot-api";

const KEEPS = {
  none: "No versioning",
  versions: "Versioning",
  lock: "Versioning and Object Lock",
};

export function NewBucket({ onCreated }: { onCreated: () => Promise<void> }) {
  const [problem, setProblem] = useState<unknown>();
  const create = async (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    const fields = new FormData(form);
    const [name, keeps] = [text(fields, "name"), text(fields, "keeps")];
    try {
      // S3 answers 200 for a bucket that one has, and then its settings would change.
      if ((await buckets()).some((bucket) => bucket.name === name))
        throw new Error(`You have a bucket named ${name} already.`);
      const headers: HeadersInit =
        keeps === "lock" ? { "x-amz-bucket-object-lock-enabled": "true" } : {};
      await s3(target(name), { method: "PUT", headers });
      if (keeps === "versions")
        await write(name, "versioning", element("VersioningConfiguration", { Status: "Enabled" }));
      if (fields.has("snapshots"))
        await setSchedule(name, DAILY).catch(({ message }) => {
          throw new Error(`The bucket was created, but its schedule was not set: ${message}`);
        });
      return go({ page: "objects", bucket: name });
    } catch (error) {
      setProblem(error);
    }
    await onCreated();
  };
  return (
    <form class="row new-bucket" onSubmit={create}>
      <input
        name="name"
        aria-label="Name of a new bucket"
        placeholder="Name of a new bucket"
        required
        spellcheck={false}
      />
      <span title="Versioning keeps what is overwritten or deleted. Object Lock protects versions for a time.">
        <Choice name="keeps" label="What the new bucket keeps" options={KEEPS} />
      </span>
      <label
        class="row"
        title="Deleted objects can be restored for a week, and use space until then."
      >
        <input type="checkbox" name="snapshots" />
        Daily snapshots, keep {DAILY.keep}
      </label>
      <button>
        <Plus />
        Create bucket
      </button>
      <Problem of={problem} />
    </form>
  );
}
