// What is in a bucket: folders of any size, search, upload, download, delete, and restoring deleted
// objects.

import {
  ArchiveRestore,
  Download,
  FolderDown,
  FolderUp,
  Images,
  RefreshCw,
  Upload,
} from "lucide-preact";
import {
  useCallback,
  useContext,
  useEffect,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
} from "preact/hooks";
import {
  type Account,
  type Entry,
  download,
  downloadZip,
  isDenied,
  list,
  listVersions,
  remove,
  usage,
} from "./api";
import { Buckets } from "./buckets";
import { Chosen } from "./selection";
import { count, quoted, visible } from "./format";
import { DeniedFolder } from "./denied-folder";
import { EntryIcon, Thumbnail } from "./icons";
import { NewFolder } from "./new-folder";
import { ObjectPanel } from "./object";
import { Command, Name, Problem, Rows, Size, Time } from "./components";
import { type Route, address, go } from "./route";
import { SearchField, SearchStatus, useSearch } from "./search";
import { BucketHead, LinkSource, useLoaded } from "./setting";
import { BY_NAME, type Order, SortHead, isByName, sorted } from "./sort";
import { add, dropped, isOpen, uploads, watch } from "./uploads";

/** Maximum number of entries that are loaded in order to sort them. */
const SORTED_MAX = 100_000;
const THUMBNAILS_ITEM = "ferrozone-thumbnails";

const VALUES: Record<string, (entry: Entry) => string | number> = {
  name: ({ key }) => key,
  size: ({ size }) => size,
  modified: ({ modified }) => modified?.getTime() ?? 0,
};

/** Returns the folders, and then the objects. */
function arranged(entries: Entry[], order: Order): Entry[] {
  const all = isByName(order) ? entries : sorted(entries, order, VALUES[order.column]!);
  return all.filter(({ isFolder }) => isFolder).concat(all.filter(({ isFolder }) => !isFolder));
}

export function Objects({ place, user }: { place: Route; user: Account }) {
  if (!place.bucket) return <Buckets key={place.text} place={place} user={user} />;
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

function Folder({ place, bucket, user }: { place: Route; bucket: string; user: Account }) {
  const prefix = place.prefix ?? "";
  const showsDeleted = place.deleted === "yes";
  const isReadOnly = !!useContext(LinkSource);
  const [listed, setListed] = useState<Entry[]>([]);
  const [next, setNext] = useState<Record<string, string> | undefined>({});
  const [text, setText] = useState("");
  const [order, setOrder] = useState(BY_NAME);
  const [loadsAll, setLoadsAll] = useState(false);
  const [hasThumbnails, setThumbnails] = useState(localStorage.getItem(THUMBNAILS_ITEM) === "true");
  const [isPreparing, setPreparing] = useState(false);
  const [refusal, setRefusal] = useState<unknown>();
  const [problem, setProblem] = useState<unknown>();
  const [chosen, setChosen] = useState(new Map<string, Entry>());
  const [isOver, setOver] = useState(false);
  const isLoading = useRef(false);
  // Counts reloads: an answer to an earlier one must not be shown.
  const round = useRef(0);
  const picker = useRef<HTMLInputElement>(null);
  const folderPicker = useRef<HTMLInputElement>(null);

  const total = useLoaded(async () => (prefix || showsDeleted ? undefined : usage(bucket))).value;
  const query = { buckets: [bucket], prefix, text, isDeleted: showsDeleted };
  const search = useSearch(query, round.current);
  const found = search?.result.matches ?? listed;
  const entries = useMemo(() => arranged(found, order), [found, order]);
  const isPartial = !search && !!next && listed.length > 0;

  const more = useCallback(async () => {
    if (isLoading.current || !next || problem) return;
    isLoading.current = true;
    const current = round.current;
    try {
      const page = await (showsDeleted
        ? listVersions(bucket, prefix, "/", next)
        : list(bucket, prefix, next));
      if (current !== round.current) return;
      const shown = showsDeleted
        ? page.entries.filter((entry) => entry.isFolder || (entry.isDeleted && entry.isLatest))
        : // The empty object that stands for this folder is not in it.
          page.entries.filter(({ key, size }) => key !== prefix || size > 0 || !key.endsWith("/"));
      // Until its first page is there, a new list leaves the old one on the screen.
      setListed((known) => (Object.keys(next).length === 0 ? shown : [...known, ...shown]));
      setNext(page.next);
    } catch (error) {
      if (current === round.current) setProblem(error);
    } finally {
      if (current === round.current) isLoading.current = false;
    }
  }, [next, problem]);
  // A new list begins at once, wherever the old one is scrolled to.
  useEffect(() => {
    const isNew = next && Object.keys(next).length === 0;
    if (isNew || (loadsAll && listed.length < SORTED_MAX)) void more();
  }, [more, loadsAll]);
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

  const drop = async (event: DragEvent) => {
    event.preventDefault();
    setOver(false);
    if (!event.dataTransfer || isReadOnly) return;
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
  const whole = { key: prefix, isFolder: true, isDeleted: false, isLatest: true, size: 0 };
  const changeText = (text: string) => {
    setText(text);
    setChosen(new Map());
  };
  const toggleThumbnails = () => {
    localStorage.setItem(THUMBNAILS_ITEM, String(!hasThumbnails));
    setThumbnails(!hasThumbnails);
  };
  const save = async (entry: Entry) => {
    setRefusal(undefined);
    try {
      if (!entry.isFolder) return await download(bucket, entry.key);
      setPreparing(true);
      await downloadZip(bucket, entry.key, [entry]);
    } catch (error) {
      setRefusal(error);
    }
    setPreparing(false);
  };
  const undelete = async (key: string, marker: string) => {
    try {
      await remove(bucket, key, marker);
      reload();
    } catch (error) {
      setRefusal(error);
    }
  };

  const isListDenied = isDenied(problem) && !!next && entries.length === 0;
  const head = { order, onOrder: setOrder };
  const link = (change: Partial<Route>) => address({ ...place, key: undefined, ...change });
  return (
    <div
      class={isOver ? "folder over" : "folder"}
      onDragOver={(event) => {
        event.preventDefault();
        setOver(!isReadOnly);
      }}
      onDragLeave={() => setOver(false)}
      onDrop={drop}
    >
      <BucketHead bucket={bucket} page="objects" prefix={prefix} deleted={place.deleted} />
      <div class="row tools">
        <SearchField label="Search this folder and below" text={text} onInput={changeText} />
        {!isReadOnly && (
          <a
            class="button plain"
            href={link({ deleted: showsDeleted ? undefined : "yes" })}
            title={showsDeleted ? "Show objects" : "Show deleted"}
            aria-current={showsDeleted}
          >
            <ArchiveRestore />
            <span class="label">{showsDeleted ? "Show objects" : "Show deleted"}</span>
          </a>
        )}
        <button
          class="plain square"
          aria-label="Thumbnails"
          title="Thumbnails"
          aria-pressed={hasThumbnails}
          onClick={toggleThumbnails}
        >
          <Images />
        </button>
        <button class="plain square" aria-label="Refresh" title="Refresh" onClick={reload}>
          <RefreshCw />
        </button>
        <span class="grow" />
        <button class="plain" title="Download as zip" onClick={() => save(whole)}>
          <FolderDown />
          <span class="label">Download as zip</span>
        </button>
        {!isReadOnly && (
          <>
            <NewFolder bucket={bucket} prefix={prefix} />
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
            <button
              class="plain desktop"
              title="Upload folder"
              onClick={() => folderPicker.current?.click()}
            >
              <FolderUp />
              <span class="label">Upload folder</span>
            </button>
            <button onClick={() => picker.current?.click()}>
              <Upload />
              Upload files
            </button>
          </>
        )}
      </div>
      {showsDeleted && (
        <p class="quiet">
          Deleted objects that can be restored. Folders are shown whether they hold some or not.{" "}
          <a href={address({ page: "snapshots", bucket, prefix })}>Snapshots</a> may hold more.
        </p>
      )}
      {isListDenied ? (
        <DeniedFolder place={place} denial={problem} />
      ) : (
        <Problem of={problem} onRetry={reload} />
      )}
      <Problem of={refusal} />
      {isPreparing && (
        <p class="note" role="status">
          Counting the objects for the zip file
        </p>
      )}
      {search && <SearchStatus scan={search} total={total?.objects} />}
      {isPartial && !isByName(order) && (
        <p class="row note" role="status">
          <span class="warning">
            Only the first {count(listed.length, "name")} are loaded and sorted. The folder has
            more.
          </span>
          {listed.length < SORTED_MAX && (
            <button class="plain" onClick={() => setLoadsAll(!loadsAll)}>
              {loadsAll ? "Stop" : "Load all"}
            </button>
          )}
        </p>
      )}
      {isPartial && chosen.size === entries.length && (
        <p class="row note">
          There is more than the {entries.length.toLocaleString("en")} that are chosen.
          <button class="plain" onClick={() => setChosen(new Map([[prefix, whole]]))}>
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
            columns={5}
            isTall={hasThumbnails}
            onEnd={!search && isByName(order) ? more : undefined}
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
                <SortHead column="name" title="Name" {...head} />
                {showsDeleted ? (
                  <th class="number restore" />
                ) : (
                  <SortHead column="size" title="Size" class="number" {...head} />
                )}
                <SortHead
                  column="modified"
                  title={showsDeleted ? "Deleted" : "Modified"}
                  class="number"
                  {...head}
                />
                <th class="action" />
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
                  <a
                    class="entry"
                    href={entry.isFolder ? link({ prefix: entry.key }) : link({ key: entry.key })}
                  >
                    {hasThumbnails ? (
                      <Thumbnail key={entry.modified?.getTime()} bucket={bucket} entry={entry} />
                    ) : (
                      <EntryIcon of={entry} />
                    )}
                    <Name of={entry.key.slice(prefix.length) || entry.key} />
                  </a>
                </td>
                <td class={showsDeleted ? "number restore" : "number"}>
                  {entry.isDeleted && entry.versionId && (
                    <button class="plain" onClick={() => undelete(entry.key, entry.versionId!)}>
                      Restore
                    </button>
                  )}
                  {!entry.isFolder && !entry.isDeleted && <Size bytes={entry.size} />}
                </td>
                <td class="number">{entry.modified && <Time at={entry.modified} />}</td>
                <td class="action">
                  {!showsDeleted && (
                    <button
                      class="icon"
                      aria-label={`Download ${visible(entry.key)}`}
                      title={entry.isFolder ? "Download as zip" : "Download"}
                      onClick={() => save(entry)}
                    >
                      <Download />
                    </button>
                  )}
                </td>
              </tr>
            )}
            empty={
              search ? (
                search.state === "done" && "No name contains this."
              ) : next ? (
                !problem && "Loading"
              ) : showsDeleted ? (
                "There are none."
              ) : isReadOnly ? (
                "The snapshot has nothing here."
              ) : (
                <>
                  Nothing here yet. Drop files or folders on this page, or run{" "}
                  <Command text={`ferrozone cp FILE ${quoted(`s3://${bucket}/${prefix}`)}`} />
                </>
              )
            }
          />
        </div>
        {place.key && (
          <ObjectPanel
            key={place.key}
            user={user}
            bucket={bucket}
            name={place.key}
            revision={round.current}
            onClose={close}
            onChange={reload}
          />
        )}
      </div>
    </div>
  );
}
