// What people do with the objects and folders that they have chosen in a list: download, delete, copy,
// move.

import { Copy, Download, FolderInput, Trash2 } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Entry, copy, download, downloadZip, isExisting, keepsVersions, remove } from "./api";
import { each, gather } from "./bulk";
import { count, size, visible } from "./format";
import { Confirm, Problem } from "./components";

type BulkAction = "Delete" | "Copy" | "Move";
type Marker = { key: string; marker: string };
const PAST = { Delete: "Deleted", Copy: "Copied", Move: "Moved" };
const ICONS = { Delete: <Trash2 />, Copy: <Copy />, Move: <FolderInput /> };
const PRESENT = { Delete: "Deleting", Copy: "Copying", Move: "Moving" };

type Props = {
  bucket: string;
  /** The folder that the list shows. Names are copied from here on. */
  prefix: string;
  entries: Entry[];
  /**
   * Called when nothing is chosen any more. `isChanged` says whether the list must be read again.
   */
  onEnd: (isChanged: boolean) => void;
};

export function Chosen({ bucket, prefix, entries, onEnd }: Props) {
  const [asking, setAsking] = useState<{ verb: BulkAction; objects: Entry[] }>();
  const [progress, setProgress] = useState("");
  const [outcome, setOutcome] = useState("");
  const [undo, setUndo] = useState<Marker[]>([]);
  const [problem, setProblem] = useState<unknown>();
  const stop = useRef(new AbortController());
  const place = useRef<HTMLInputElement>(null);
  const replaces = useRef<HTMLInputElement>(null);
  // A new choice is a new matter.
  useEffect(() => {
    if (entries.length > 0) {
      setOutcome("");
      setUndo([]);
    }
  }, [entries.length]);

  const run = async (text: string, work: (signal: AbortSignal) => Promise<void>) => {
    stop.current = new AbortController();
    setProblem(undefined);
    setProgress(text);
    try {
      await work(stop.current.signal);
    } catch (error) {
      if (!stop.current.signal.aborted) setProblem(error);
    }
    setProgress("");
  };
  const ask = (verb: BulkAction) =>
    run("Counting", async (signal) => {
      const objects = await gather(bucket, entries, signal);
      const canUndo = verb === "Delete" && (await keepsVersions(bucket));
      if (canUndo) await act(verb, objects);
      else setAsking({ verb, objects });
    });
  const save = () =>
    run("Counting", async (signal) => {
      const [first] = entries;
      if (entries.length > 1) await downloadZip(bucket, prefix, entries, signal);
      else if (first!.isFolder) await downloadZip(bucket, first!.key, entries, signal);
      else await download(bucket, first!.key);
    });
  const act = async (verb: BulkAction, objects: Entry[]) => {
    const to = place.current?.value.trim().replace(/^(s3:\/)?\//, "") ?? "";
    const mayReplace = replaces.current?.checked;
    setAsking(undefined);
    const [target = "", ...folders] = to.split("/");
    const folder = folders.join("/").replace(/([^/])$/, "$1/");
    const markers: Marker[] = [];
    const isNew = verb !== "Delete" && !mayReplace && !(await keepsVersions(target));
    let skipped = 0;
    const work = async ({ key }: Entry) => {
      if (verb !== "Delete") {
        const name = folder + key.slice(prefix.length);
        if (target === bucket && name === key) throw new Error("The objects are there already.");
        try {
          await copy(bucket, key, target, name, { isNew });
        } catch (error) {
          if (!isExisting(error)) throw error;
          skipped += 1;
          return;
        }
      }
      if (verb === "Copy") return;
      const marker = await remove(bucket, key);
      if (marker && verb === "Delete") markers.push({ key, marker });
    };
    await run(PRESENT[verb], async (signal) => {
      let done = 0;
      try {
        await each(objects, work, signal, (now) => {
          done = now;
          setProgress(
            `${PRESENT[verb]} ${now.toLocaleString("en")} of ${count(objects.length, "object")}`,
          );
        });
        const left =
          skipped > 0 ? ` Skipped ${skipped.toLocaleString("en")} whose names exist there.` : "";
        setOutcome(
          `${PAST[verb]} ${count(done - skipped, "object")}${verb === "Delete" ? "" : ` to ${visible(`${target}/${folder}`)}`}.${left}`,
        );
      } finally {
        setUndo(markers);
        onEnd(true);
      }
    });
  };
  const undelete = () =>
    run("Restoring", async (signal) => {
      await each(
        undo,
        async ({ key, marker }) => void (await remove(bucket, key, marker)),
        signal,
        () => {},
      );
      setUndo([]);
      setOutcome("");
      onEnd(true);
    });

  const bytes = entries.reduce((sum, entry) => sum + entry.size, 0);
  const folders = entries.filter(({ isFolder }) => isFolder).length;
  const words = [
    folders && count(folders, "folder"),
    entries.length > folders && `${count(entries.length - folders, "object")}, ${size(bytes)}`,
  ];
  const what =
    asking?.objects.length === 1
      ? visible(asking.objects[0]!.key)
      : count(asking?.objects.length ?? 0, "object");
  const total =
    asking && `${what}, ${size(asking.objects.reduce((sum, entry) => sum + entry.size, 0))}`;
  return (
    <>
      <Problem of={problem} />
      {(progress || outcome || entries.length > 0) && (
        <p class="row note over-head" role="status">
          {progress || outcome || words.filter(Boolean).join(" and ")}
          {progress ? (
            <button class="plain" onClick={() => stop.current.abort()}>
              Stop
            </button>
          ) : (
            <>
              {entries.length > 0 && !outcome && (
                <button class="plain" onClick={save}>
                  <Download />
                  <span class="label">Download</span>
                </button>
              )}
              {entries.length > 0 &&
                !outcome &&
                (["Copy", "Move", "Delete"] as const).map((verb) => (
                  <button
                    class={verb === "Delete" ? "plain bad" : "plain"}
                    onClick={() => ask(verb)}
                  >
                    {ICONS[verb]}
                    <span class="label">{verb}</span>
                  </button>
                ))}
              {entries.length > 0 && !outcome && (
                <button class="plain" onClick={() => onEnd(false)}>
                  Cancel
                </button>
              )}
              {undo.length > 0 && (
                <button class="plain" onClick={undelete}>
                  Undo
                </button>
              )}
              {outcome && (
                <button class="plain" onClick={() => setOutcome("")}>
                  Close
                </button>
              )}
            </>
          )}
        </p>
      )}
      {asking?.verb === "Delete" && (
        <Confirm
          title={`Delete ${total}, for good`}
          verb={`Delete ${count(asking.objects.length, "object")}`}
          onYes={() => act("Delete", asking.objects)}
          onNo={() => setAsking(undefined)}
        >
          <p>This bucket keeps no new versions, so nothing can undo this.</p>
        </Confirm>
      )}
      {asking && asking.verb !== "Delete" && (
        <Confirm
          title={`${asking.verb} ${total}`}
          verb={asking.verb}
          isHarmless
          onYes={() => act(asking.verb, asking.objects)}
          onNo={() => setAsking(undefined)}
        >
          <label>
            To this bucket and folder
            <input ref={place} value={`${bucket}/${prefix}`} spellcheck={false} />
          </label>
          <label class="row line">
            <input ref={replaces} type="checkbox" />
            Replace objects of the same name even if the bucket has no versioning. That cannot be
            undone.
          </label>
        </Confirm>
      )}
    </>
  );
}
