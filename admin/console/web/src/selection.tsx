// What people do with the objects and folders that they have chosen in a list: download, delete,
// copy, move, rename.

import { Copy, Download, FolderInput, Pencil, Trash2 } from "lucide-preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import {
  type Entry,
  copy,
  download,
  downloadZip,
  isExisting,
  keepsVersions,
  remove,
  rename,
} from "./api";
import { each, gather } from "./bulk";
import { count, size, visible } from "./format";
import { Confirm, Problem } from "./components";
import { LinkSource } from "./setting";

type BulkAction = "Delete" | "Copy" | "Move" | "Rename";
type Marker = { key: string; marker: string };
const PAST = { Delete: "Deleted", Copy: "Copied", Move: "Moved", Rename: "Renamed" };
const ICONS = { Delete: <Trash2 />, Copy: <Copy />, Move: <FolderInput />, Rename: <Pencil /> };
const PRESENT = { Delete: "Deleting", Copy: "Copying", Move: "Moving", Rename: "Renaming" };

/** Says that keys which begin with `from` begin with `to` in the bucket `target`. */
type Destination = { target: string; from: string; to: string };

/** Returns the folder that an object or a folder is in, and its name there. */
function split({ key, isFolder }: Entry): [string, string] {
  const path = isFolder ? key.slice(0, -1) : key;
  const start = path.lastIndexOf("/") + 1;
  return [path.slice(0, start), path.slice(start)];
}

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
  const isReadOnly = !!useContext(LinkSource);
  const [asking, setAsking] = useState<{ verb: BulkAction; objects: Entry[]; first: Entry }>();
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
      else setAsking({ verb, objects, first: entries[0]! });
    });
  const save = () =>
    run("Counting", async (signal) => {
      const [first] = entries;
      if (entries.length > 1) await downloadZip(bucket, prefix, entries, signal);
      else if (first!.isFolder) await downloadZip(bucket, first!.key, entries, signal);
      else await download(bucket, first!.key);
    });
  /** Reads the dialog's field. Returns undefined if it is no valid name. */
  const destination = (): Destination | undefined => {
    const given = place.current?.value.trim() ?? "";
    if (asking?.verb !== "Rename") {
      const [target = "", ...folders] = given.replace(/^(s3:\/)?\//, "").split("/");
      return { target, from: prefix, to: folders.join("/").replace(/([^/])$/, "$1/") };
    }
    const { first } = asking;
    if (/^\.{0,2}$|\//.test(given)) return undefined;
    return {
      target: bucket,
      from: first.key,
      to: split(first)[0] + given + (first.isFolder ? "/" : ""),
    };
  };
  const act = async (verb: BulkAction, objects: Entry[]) => {
    const [where, mayReplace] = [destination(), replaces.current?.checked];
    setAsking(undefined);
    if (!where) return setProblem("A name cannot be empty, a dot or two dots, or have a slash.");
    const { target, from, to } = where;
    const newKey = (key: string) => to + key.slice(from.length);

    // One of the objects could be replaced before its own turn.
    if (verb !== "Delete" && target === bucket) {
      if (from === to) return setProblem("The objects are there already.");
      const keys = new Set(objects.map(({ key }) => key));
      if (objects.some(({ key }) => keys.has(newKey(key))))
        return setProblem("Some of these objects would replace each other. Nothing was changed.");
    }

    const markers: Marker[] = [];
    const isNew = !mayReplace && !(verb === "Copy" && (await keepsVersions(target)));
    let skipped = 0;
    const work = async ({ key }: Entry) => {
      if (verb !== "Delete") {
        try {
          if (verb !== "Copy" && target === bucket)
            return await rename(bucket, key, newKey(key), isNew);
          await copy(bucket, key, target, newKey(key), { isNew });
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
      const stopped = () =>
        done < objects.length
          ? `Stopped after ${done.toLocaleString("en")} of ${count(objects.length, "object")}. `
          : "";
      try {
        await each(objects, work, signal, (now) => {
          done = now;
          setProgress(
            `${PRESENT[verb]} ${now.toLocaleString("en")} of ${count(objects.length, "object")}`,
          );
        });
        const left =
          skipped > 0 ? ` Skipped ${skipped.toLocaleString("en")} whose names exist there.` : "";
        const whereTo = verb === "Delete" ? "" : ` to ${visible(`${target}/${to}`)}`;
        setOutcome(
          `${stopped()}${PAST[verb]} ${count(done - skipped, "object")}${whereTo}.${left}`,
        );
      } catch (error) {
        setOutcome(stopped());
        setProblem(error);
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

  const verbs: BulkAction[] = isReadOnly
    ? []
    : entries.length === 1 && entries[0]!.key !== prefix
      ? ["Rename", "Copy", "Move", "Delete"]
      : ["Copy", "Move", "Delete"];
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
                verbs.map((verb) => (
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
          title={`Delete ${total} permanently`}
          verb={`Delete ${count(asking.objects.length, "object")}`}
          onYes={() => act("Delete", asking.objects)}
          onNo={() => setAsking(undefined)}
        >
          <p>This bucket keeps no new versions, so only an earlier snapshot can undo this.</p>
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
            {asking.verb === "Rename"
              ? `New name of ${visible(asking.first.key)}`
              : "To this bucket and folder"}
            <input
              ref={place}
              defaultValue={
                asking.verb === "Rename" ? split(asking.first)[1] : `${bucket}/${prefix}`
              }
              spellcheck={false}
              onKeyDown={({ key, isComposing }) =>
                key === "Enter" && !isComposing && act(asking.verb, asking.objects)
              }
            />
          </label>
          <label class="row line">
            <input ref={replaces} type="checkbox" />
            Replace objects of the same name
            {asking.verb === "Copy"
              ? " even if the bucket has no versioning. That"
              : ". Without versioning, that"}{" "}
            cannot be undone.
          </label>
        </Confirm>
      )}
    </>
  );
}
