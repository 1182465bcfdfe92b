// A folder as it was at a time, and making it so again.
//
// Both read all versions below the folder page by page, and keep only sums. A restore adds versions
// and delete markers and removes none, as `ferrozone restore` does. It leaves an object alone that
// somebody changes meanwhile. Without versioning, the last snapshot before that time is shown.

import { useEffect, useRef, useState } from "preact/hooks";
import {
  type Entry,
  IF_NEW,
  copy,
  download,
  keepsVersions,
  listVersions,
  s3,
  target,
  versioning,
} from "./api";
import { each } from "./bulk";
import { Confirm, Name, Problem, Size } from "./components";
import { count, exact, localInput, since } from "./format";
import { type Route, address, go } from "./route";
import { BucketHead, Field, text, useLoaded } from "./setting";
import { readableSnapshots } from "./snapshot-api";
import { SnapshotFolder } from "./snapshot-folder";

/** Maximum number of rows. The sums cover all objects. */
const ROWS_MAX = 1000;
const DAY_MS = 86_400_000;

/** The newest version or delete marker of an object, now and at the chosen time. */
type History = { now: Entry; past?: Entry };
type Change = "same" | "changed" | "deleted" | "added";
type Sums = Record<Change, number> & { bytes: number; version?: Entry };
type Survey = { total: Sums; rows: Map<string, Sums>; newestMs: number; isWhole: boolean };

const noSums = (): Sums => ({ same: 0, changed: 0, deleted: 0, added: 0, bytes: 0 });

/** Returns what has happened since. Undefined if the object exists at neither time. */
function changeOf({ now, past }: History): Change | undefined {
  if (!past || past.isDeleted) return now.isDeleted ? undefined : "added";
  if (now.isDeleted) return "deleted";
  return now.etag === past.etag ? "same" : "changed";
}

/** Yields the objects of each page. The versions of the last one may go on in the next. */
async function* histories(bucket: string, prefix: string, at: Date, signal: AbortSignal) {
  let open: History | undefined;
  for (let after: Record<string, string> | undefined = {}; after;) {
    const { entries, next } = await listVersions(bucket, prefix, undefined, after);
    signal.throwIfAborted();
    const complete: History[] = [];
    for (const entry of entries) {
      if (open?.now.key !== entry.key) {
        if (open) complete.push(open);
        open = { now: entry };
      }
      if (entry.modified! <= at) open.past ??= entry;
    }
    yield next || !open ? complete : [...complete, open];
    after = next;
  }
}

function add(survey: Survey, prefix: string, history: History) {
  const { total, rows } = survey;
  survey.newestMs = Math.max(survey.newestMs, +history.now.modified!);
  const change = changeOf(history);
  if (!change) return;
  const name = history.now.key.slice(prefix.length).replace(/\/.*/s, "/");
  const row = rows.get(name) ?? noSums();
  if (name && rows.size < ROWS_MAX) rows.set(name, row);
  row.version = change === "added" ? undefined : history.past;
  for (const sums of [total, row]) {
    sums[change] += 1;
    sums.bytes += row.version?.size ?? 0;
  }
}

export function Past({ place }: { place: Route }) {
  const { bucket = "", prefix = "" } = place;
  const [yesterday] = useState(Date.now() - DAY_MS);
  const at = new Date(Date.parse(place.at ?? "") || yesterday);
  // A user may be allowed to read versions but not the bucket's settings.
  const { value } = useLoaded(() =>
    Promise.all([
      versioning(bucket).catch(() => undefined),
      readableSnapshots(bucket, prefix).catch(() => undefined),
    ]),
  );
  const [state, readable] = value ?? [];
  const { snapshots = [], areSkipped = false } = readable ?? {};
  const snapshot = snapshots.filter(({ created }) => new Date(created) <= at).at(-1);
  const linkTo = ({ name }: { name: string }) => (
    <a href={address({ page: "snapshots", bucket, prefix, snapshot: name })}>{name}</a>
  );
  const choose = (event: SubmitEvent) => {
    event.preventDefault();
    const chosen = text(new FormData(event.currentTarget as HTMLFormElement), "at");
    go({ ...place, at: new Date(chosen).toISOString() });
  };
  return (
    <div class="page">
      <BucketHead bucket={bucket} page="past" prefix={prefix} at={place.at} />
      {areSkipped && (
        <p class="note">
          Snapshots were skipped, because using them needs the permissions snapshot:List and
          snapshot:Read.
        </p>
      )}
      {!value ? (
        <p class="quiet">Loading</p>
      ) : state === "" && areSkipped ? null : state === "" && snapshots.length === 0 ? (
        <p class="verdict">
          This bucket keeps no old versions and has no snapshots, so its past is not known.{" "}
          <a href={address({ page: "bucket", bucket })}>
            Turn on versioning or a snapshot schedule
          </a>
        </p>
      ) : (
        <>
          <form class="row end-aligned" onSubmit={choose}>
            <Field name="As it was at">
              <input
                key={+at}
                type="datetime-local"
                name="at"
                step={1}
                required
                defaultValue={localInput(at)}
              />
            </Field>
            <button class="plain">Show</button>
          </form>
          {snapshot && (state === "" || state === "Suspended") ? (
            <SnapshotFolder key={`${snapshot.name} ${prefix}`} place={place} snapshot={snapshot} />
          ) : state === "" ? (
            <p class="verdict">
              No snapshot is that old. The oldest is {linkTo(snapshots[0]!)} of{" "}
              {exact(new Date(snapshots[0]!.created))}.
            </p>
          ) : (
            <>
              {snapshot && (
                <p class="note">
                  This view shows only versions. The snapshot {linkTo(snapshot)} of{" "}
                  {exact(new Date(snapshot.created))} may hold objects that are missing here.
                </p>
              )}
              <Folder key={`${+at} ${prefix}`} place={place} at={at} />
            </>
          )}
        </>
      )}
    </div>
  );
}

function Folder({ place, at }: { place: Route; at: Date }) {
  const { bucket = "", prefix = "" } = place;
  const [survey, setSurvey] = useState<Survey>();
  const [problem, setProblem] = useState<unknown>();
  const [isAsking, setAsking] = useState(false);
  const [deletesAdded, setDeletesAdded] = useState(false);
  const [isBusy, setBusy] = useState(false);
  const [note, setNote] = useState("");
  const leaving = useRef(new AbortController()).current;
  const load = async () => {
    const found: Survey = { total: noSums(), rows: new Map(), newestMs: 0, isWhole: false };
    for await (const page of histories(bucket, prefix, at, leaving.signal)) {
      page.forEach((history) => add(found, prefix, history));
      setSurvey({ ...found });
    }
    setSurvey({ ...found, isWhole: true });
  };
  useEffect(() => {
    load().catch(setProblem);
    return () => leaving.abort();
  }, []);

  const restore = async () => {
    let [done, failed] = [0, 0];
    const restoreOne = async (history: History) => {
      const [change, { key, etag, isDeleted, modified }] = [changeOf(history), history.now];
      if (!change || change === "same" || (change === "added" && !deletesAdded)) return;
      const unchanged: Record<string, string> = isDeleted ? IF_NEW : { "if-match": etag! };
      try {
        if (+modified! > survey!.newestMs) throw new Error("it has changed since it was shown");
        if (change === "added")
          await s3(target(bucket, key), { method: "DELETE", headers: unchanged });
        else {
          const { versionId, storageClass } = history.past!;
          await copy(bucket, key, bucket, key, {
            versionId,
            headers: { ...unchanged, "x-amz-storage-class": storageClass },
          });
        }
        setNote(`Restoring: ${count((done += 1), "object")} so far. Keep this page open.`);
      } catch (error) {
        if (failed++ === 0)
          setProblem(new Error(`${key} was not restored: ${(error as Error).message}`));
      }
    };
    setAsking(false);
    setBusy(true);
    setProblem(undefined);
    try {
      for await (const page of histories(bucket, prefix, at, leaving.signal)) {
        if (!(await keepsVersions(bucket)))
          throw new Error("A restore needs versioning, or it could replace objects permanently.");
        await each(page, restoreOne, leaving.signal, () => {});
      }
      await load();
    } catch (error) {
      setProblem(error);
    }
    setNote(`The restore has changed ${count(done, "object")}, and failed for ${failed}.`);
    setBusy(false);
  };

  if (!survey) return problem ? <Problem of={problem} /> : <p class="quiet">Reading versions…</p>;
  const { total, rows, isWhole } = survey;
  const lost = total.changed + total.deleted;
  return (
    <>
      <p class="verdict">
        {isWhole ? "It held" : "So far:"} {count(total.same + lost, "object")},{" "}
        <Size bytes={total.bytes} />. Since then: {since(total, true) || "same content"}.
      </p>
      <p class="row">
        <button
          disabled={!isWhole || isBusy || lost + total.added === 0}
          onClick={() => setAsking(true)}
        >
          Restore this folder
        </button>
        <span class="quiet">
          Versions that were deleted permanently or have expired are missing.
        </span>
      </p>
      {note && (
        <p class="note" role="status">
          {note}
        </p>
      )}
      <Problem of={problem} />
      <table>
        <thead>
          <tr>
            <th>Name</th>
            <th class="number">Size then</th>
            <th>Since then</th>
          </tr>
        </thead>
        <tbody>
          {[...rows].map(([name, row]) => (
            <tr key={name}>
              <td class="key">
                {name.endsWith("/") ? (
                  <a href={address({ ...place, at: at.toISOString(), prefix: prefix + name })}>
                    <Name of={name} />
                  </a>
                ) : row.version ? (
                  <a
                    href={address(place)}
                    title="Download it as it was"
                    onClick={() =>
                      download(bucket, prefix + name, { versionId: row.version!.versionId }).catch(
                        setProblem,
                      )
                    }
                  >
                    <Name of={name} />
                  </a>
                ) : (
                  <Name of={name} />
                )}
              </td>
              <td class="number">
                {row.same + row.changed + row.deleted > 0 && <Size bytes={row.bytes} />}
              </td>
              <td>{since(row, name.endsWith("/")) || "same content"}</td>
            </tr>
          ))}
        </tbody>
      </table>
      {rows.size >= ROWS_MAX && <p class="quiet">Only the first {ROWS_MAX} names are shown.</p>}
      {isAsking && (
        <Confirm
          title={`Restore ${count(lost, "object")} as of ${exact(at)}`}
          verb="Restore objects"
          onYes={restore}
          onNo={() => setAsking(false)}
        >
          <p>
            The current versions are kept as older ones, so you can undo this. Objects with the same
            content keep their current metadata and tags.
          </p>
          {total.added > 0 && (
            <label class="row">
              <input
                type="checkbox"
                checked={deletesAdded}
                onChange={() => setDeletesAdded(!deletesAdded)}
              />
              Also delete {count(total.added, "object")} added since
            </label>
          )}
        </Confirm>
      )}
    </>
  );
}
