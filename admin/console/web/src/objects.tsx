// Buckets, and what is in them: folders of any size, upload, download, delete, and bringing deleted
// objects back.

import { useCallback, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import {
  type Account,
  type Bucket,
  type Entry,
  buckets,
  isDenied,
  list,
  listVersions,
  remove,
} from "./api";
import { Chosen } from "./selection";
import { count, visible } from "./format";
import { DeniedFolder } from "./denied-folder";
import { NewBucket } from "./new-bucket";
import { ObjectPanel } from "./object";
import { Name, Problem, Rows, Size, Time } from "./components";
import { type Route, address, go } from "./route";
import { BucketHead } from "./setting";
import { add, dropped, isOpen, uploads, watch } from "./uploads";

export function Objects({ place, user }: { place: Route; user: Account }) {
  if (!place.bucket) return <Buckets user={user} />;
  // A new key makes a new list for each folder, so that nothing of the last one is left.
  return (
    <Folder
      key={`${place.bucket}/${place.prefix ?? ""}/${place.deleted ?? ""}`}
      place={place}
      bucket={place.bucket}
      user={user}
    />
  );
}

function Buckets({ user }: { user: Account }) {
  const [all, setAll] = useState<Bucket[]>();
  const [problem, setProblem] = useState<unknown>();
  const load = () => buckets().then(setAll, setProblem);
  useEffect(() => void load(), []);
  return (
    <>
      <header class="row">
        <h1>{all ? count(all.length, "bucket") : "Buckets"}</h1>
        <span class="grow" />
        <NewBucket onCreated={load} />
      </header>
      <Problem of={problem} />
      <Rows
        items={all ?? []}
        columns={2}
        head={
          <tr>
            <th>Name</th>
            <th class="number">Created</th>
          </tr>
        }
        row={(bucket) => (
          <tr key={bucket.name}>
            <td class="key">
              <a href={address({ page: "objects", bucket: bucket.name })}>{bucket.name}</a>
            </td>
            <td class="number">
              <Time at={bucket.created} />
            </td>
          </tr>
        )}
        empty={
          all
            ? `${user.is_operator ? "" : "Your account has no bucket that you may use. "}A bucket holds objects. Name one above, or run: ferrozone mb s3://demo`
            : !problem && "Loading"
        }
      />
    </>
  );
}

function Folder({ place, bucket, user }: { place: Route; bucket: string; user: Account }) {
  const prefix = place.prefix ?? "";
  const showsDeleted = place.deleted === "yes";
  const [entries, setEntries] = useState<Entry[]>([]);
  const [next, setNext] = useState<Record<string, string> | undefined>({});
  const [begin, setBegin] = useState("");
  const [problem, setProblem] = useState<unknown>();
  const [chosen, setChosen] = useState(new Map<string, Entry>());
  const [isOver, setOver] = useState(false);
  const isLoading = useRef(false);
  // Counts reloads: an answer to an earlier one must not be shown.
  const round = useRef(0);
  const picker = useRef<HTMLInputElement>(null);
  const folderPicker = useRef<HTMLInputElement>(null);
  const search = useRef<HTMLInputElement>(null);

  const more = useCallback(async () => {
    if (isLoading.current || !next || problem) return;
    isLoading.current = true;
    const current = round.current;
    try {
      const from = prefix + begin;
      const page = await (showsDeleted
        ? listVersions(bucket, from, "/", next)
        : list(bucket, from, next));
      if (current !== round.current) return;
      const shown = showsDeleted
        ? page.entries.filter((entry) => entry.isFolder || (entry.isDeleted && entry.isLatest))
        : page.entries;
      // Until its first page is there, a new list leaves the old one on the screen.
      setEntries((known) => (Object.keys(next).length === 0 ? shown : [...known, ...shown]));
      setNext(page.next);
    } catch (error) {
      if (current === round.current) setProblem(error);
    } finally {
      if (current === round.current) isLoading.current = false;
    }
  }, [next, problem, begin]);
  // A new list begins at once, wherever the old one is scrolled to.
  useEffect(() => {
    if (next && Object.keys(next).length === 0) void more();
  }, [more]);
  const reload = () => {
    round.current += 1;
    isLoading.current = false;
    setNext({});
    setProblem(undefined);
    setChosen(new Map());
  };

  // Shows what was uploaded as soon as nothing is under way any more.
  useLayoutEffect(() => {
    let wasOpen = uploads.some(isOpen);
    let newestId = uploads.at(-1)?.id ?? -1;
    return watch(() => {
      const hasOpen = uploads.some(isOpen);
      // A small upload can begin and end between two calls.
      const lastId = uploads.at(-1)?.id ?? -1;
      if ((wasOpen || lastId > newestId) && !hasOpen) reload();
      wasOpen = hasOpen;
      newestId = Math.max(newestId, lastId);
    });
  }, []);

  useEffect(() => {
    const find = (event: KeyboardEvent) => {
      if (event.key !== "/" || event.target instanceof HTMLInputElement) return;
      event.preventDefault();
      search.current?.focus();
    };
    addEventListener("keydown", find);
    return () => removeEventListener("keydown", find);
  }, []);

  const drop = async (event: DragEvent) => {
    event.preventDefault();
    setOver(false);
    if (!event.dataTransfer) return;
    const files = await dropped(event.dataTransfer);
    add(
      bucket,
      files.map(({ path, file }) => ({ key: prefix + path, file })),
    );
  };
  const pick = (event: Event) => {
    const input = event.currentTarget as HTMLInputElement;
    add(
      bucket,
      [...(input.files ?? [])].map((file) => ({
        key: prefix + (file.webkitRelativePath || file.name),
        file,
      })),
    );
    input.value = "";
  };

  const close = () => {
    document.querySelector<HTMLElement>("tr[aria-selected=true] a")?.focus();
    go({ ...place, key: undefined });
  };
  const choose = (entry: Entry) => {
    const now = new Map(chosen);
    if (!now.delete(entry.key)) now.set(entry.key, entry);
    setChosen(now);
  };
  const chooseAll = () =>
    setChosen(
      chosen.size === entries.length
        ? new Map()
        : new Map(entries.map((entry) => [entry.key, entry])),
    );
  /** Stands for all that the folder holds, as a chosen folder does in a list. */
  const chooseAllBelow = () => {
    const whole = {
      key: prefix + begin,
      isFolder: true,
      isDeleted: false,
      isLatest: true,
      size: 0,
    };
    setChosen(new Map([[whole.key, whole]]));
  };
  const undelete = async (key: string, marker: string) => {
    try {
      await remove(bucket, key, marker);
      reload();
    } catch (error) {
      setProblem(error);
    }
  };

  const isListDenied = isDenied(problem) && !!next && entries.length === 0;
  const link = (change: Partial<Route>) => address({ ...place, key: undefined, ...change });
  return (
    <div
      class={isOver ? "folder over" : "folder"}
      onDragOver={(event) => {
        event.preventDefault();
        setOver(true);
      }}
      onDragLeave={() => setOver(false)}
      onDrop={drop}
    >
      <BucketHead bucket={bucket} page="objects" prefix={prefix} deleted={place.deleted} />
      <div class="row tools">
        <input
          ref={search}
          type="search"
          aria-label="Show names that begin with"
          placeholder="Name begins with"
          value={begin}
          onInput={(event) => {
            setBegin(event.currentTarget.value);
            reload();
          }}
        />
        <a class="button plain" href={link({ deleted: showsDeleted ? undefined : "yes" })}>
          {showsDeleted ? "Show objects" : "Show deleted"}
        </a>
        <span class="grow" />
        <button class="plain" onClick={reload}>
          Refresh
        </button>
        <input
          ref={picker}
          type="file"
          multiple
          hidden
          onChange={pick}
          aria-label="Files to upload"
        />
        <input
          ref={folderPicker}
          type="file"
          {...{ webkitdirectory: true }}
          hidden
          onChange={pick}
          aria-label="Folder to upload"
        />
        <button class="plain" onClick={() => folderPicker.current?.click()}>
          Upload folder
        </button>
        <button onClick={() => picker.current?.click()}>Upload files</button>
      </div>
      {showsDeleted && (
        <p class="quiet">
          Deleted objects that can come back. Folders are shown whether they hold some or not.
        </p>
      )}
      {isListDenied ? (
        <DeniedFolder place={place} denial={problem} />
      ) : (
        <Problem of={problem} onRetry={reload} />
      )}
      {next && entries.length > 0 && chosen.size === entries.length && (
        <p class="row note">
          There is more than the {entries.length.toLocaleString("en")} that are chosen.
          <button class="plain" onClick={chooseAllBelow}>
            Choose everything in this folder
          </button>
        </p>
      )}
      <div class="split">
        <div class={isListDenied ? "list denied" : "list"}>
          <Chosen
            bucket={bucket}
            prefix={prefix}
            entries={[...chosen.values()]}
            onEnd={(isChanged) => (isChanged ? reload() : setChosen(new Map()))}
          />
          <Rows
            items={entries}
            columns={4}
            onEnd={more}
            head={
              <tr>
                <th class="check">
                  {!showsDeleted && entries.length > 0 && (
                    <input
                      type="checkbox"
                      aria-label="Choose all shown"
                      checked={chosen.size === entries.length}
                      onChange={chooseAll}
                    />
                  )}
                </th>
                <th>Name</th>
                <th class="number">{!showsDeleted && "Size"}</th>
                <th class="number">{showsDeleted ? "Deleted" : "Changed"}</th>
              </tr>
            }
            row={(entry) => (
              <tr key={entry.key} aria-selected={entry.key === place.key}>
                <td class="check">
                  {!showsDeleted && (
                    <input
                      type="checkbox"
                      aria-label={`Choose ${visible(entry.key)}`}
                      checked={chosen.has(entry.key)}
                      onChange={() => choose(entry)}
                    />
                  )}
                </td>
                <td class="key">
                  <a href={entry.isFolder ? link({ prefix: entry.key }) : link({ key: entry.key })}>
                    <Name of={entry.key.slice(prefix.length) || entry.key} />
                  </a>
                </td>
                <td class="number">
                  {entry.isDeleted && entry.versionId && (
                    <button class="plain" onClick={() => undelete(entry.key, entry.versionId!)}>
                      Restore
                    </button>
                  )}
                  {!entry.isFolder && !entry.isDeleted && <Size bytes={entry.size} />}
                </td>
                <td class="number">{entry.modified && <Time at={entry.modified} />}</td>
              </tr>
            )}
            empty={
              next
                ? !problem && "Loading"
                : showsDeleted
                  ? "There are none."
                  : begin
                    ? "No name here begins like this."
                    : `Nothing here yet. Drop files or folders on this page, or run: ferrozone cp FILE s3://${bucket}/${visible(prefix)}`
            }
          />
        </div>
        {place.key && (
          <ObjectPanel
            key={place.key}
            user={user}
            bucket={bucket}
            name={place.key}
            onClose={close}
            onChange={reload}
          />
        )}
      </div>
    </div>
  );
}
