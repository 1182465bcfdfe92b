// A folder as a snapshot has it, what has changed since, and restoring it.
//
// A restore works as `ferrozone snapshot rollback` does. It takes another snapshot, and then
// reverts each difference between the two. The server refuses a key that has changed meanwhile.
// If only deleted keys come back, nothing is replaced, so no snapshot is taken.

import { ArchiveRestore } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { download, list } from "./api";
import { each } from "./bulk";
import { Confirm, Name, Problem, Rows, Size } from "./components";
import { type Changes, count, exact, since, visible } from "./format";
import { EntryIcon } from "./icons";
import { expiringRules } from "./lifecycle";
import { type Route, address } from "./route";
import { policyOf, policySentences } from "./rules";
import { ScanStatus, pagesOf, useScan } from "./scan";
import { type Difference, type Snapshot, diff, snapshotAction } from "./snapshot-api";

/** Maximum number of rows. The sums and a restore cover all objects. */
const ROWS_MAX = 20_000;

/** A folder or an object. Only an object that the snapshot has, has a size. */
type Row = Changes & { key: string; isFolder: boolean; size?: number };
type Survey = { whole: Row; rows: Map<string, Row> };
type Question = { scope: Row; warnings: string[]; deletesAdded: boolean };

const newRow = (key: string, isFolder: boolean): Row => ({
  key,
  isFolder,
  changed: 0,
  deleted: 0,
  added: 0,
});
const lost = ({ changed, deleted }: Row) => changed + deleted;
const differs = (row: Row) => lost(row) + row.added > 0;
const needsUndo = ({ scope, deletesAdded }: Question) => scope.changed > 0 || deletesAdded;
const tally = (row: Row, change: Difference["change"]) =>
  (row[change === "modified" ? "changed" : change] += 1);

/** Yields pages of the differences of one folder or object. */
async function* diffOf(scope: Row, bucket: string, snapshotName: string, to?: string) {
  for await (const page of diff(bucket, scope.key, snapshotName, to)) {
    yield page.filter(({ key }) => scope.isFolder || key === scope.key);
    // An object comes before all others whose names begin with its name.
    if (!scope.isFolder && page.length > 0) return;
  }
}

/** Counts the differences below a folder, and then adds the names that have none. */
async function* survey({ whole, rows }: Survey, bucket: string, snapshotName: string, to?: string) {
  const prefix = whole.key;
  const rowOf = (key: string, size?: number) => {
    const name = key.slice(prefix.length).replace(/\/.*/s, "/");
    const row = rows.get(name) ?? newRow(prefix + name, name.endsWith("/"));
    if (!row.isFolder) row.size = size;
    if (name && rows.size < ROWS_MAX) rows.set(name, row);
    return row;
  };

  for await (const page of diff(bucket, prefix, snapshotName, to)) {
    for (const { key, change, old } of page)
      for (const row of [whole, rowOf(key, old?.size_bytes)]) tally(row, change);
    yield page.length;
  }

  for await (const page of pagesOf((after) => list(bucket, prefix, { ...after, snapshotName }))) {
    for (const { key, size } of page) rowOf(key, size);
    if (rows.size >= ROWS_MAX) return;
    yield page.length;
  }
}

/** Names the policy statements that may hinder a restore, and the rules that may undo it. */
async function warningsOf(bucket: string, prefix: string): Promise<string[]> {
  const denials = async () =>
    policySentences(bucket, JSON.parse((await policyOf(bucket)) || "{}"), {})
      .filter(({ isDenial }) => isDenial)
      .map(({ source, text }) => `${source}: ${text}`);
  const found = await Promise.all([
    denials().catch(() => "The bucket policy, which could not be read."),
    expiringRules(bucket, prefix).catch(() => "The lifecycle rules, which could not be read."),
  ]);
  return found.flat();
}

type Props = {
  place: Route;
  snapshot: Snapshot;
  onRestored?: () => void;
  /** More tools for the line above the table. */
  children?: ComponentChildren;
};

export function SnapshotFolder({ place, snapshot, onRestored, children }: Props) {
  const { bucket = "", prefix = "", to } = place;
  const snapshotName = snapshot.name;
  const [showsAll, setShowsAll] = useState(true);
  const [question, setQuestion] = useState<Question>();
  const [progress, setProgress] = useState<{ value: number; max: number }>();
  const [outcome, setOutcome] = useState<{ text: string; undo?: string }>();
  const [isCounting, setCounting] = useState(false);
  const [problem, setProblem] = useState<unknown>();
  const stop = useRef(new AbortController());
  useEffect(() => () => stop.current.abort(), []);
  const scan = useScan<Survey>(() => {
    const result = { whole: newRow(prefix, true), rows: new Map() };
    return { result, steps: survey(result, bucket, snapshotName, to) };
  }, [to, outcome])!;

  const ask = async ({ key, isFolder }: Row) => {
    const { signal } = (stop.current = new AbortController());
    const scope = newRow(key, isFolder);
    setProblem(undefined);
    setCounting(true);
    try {
      // The counts in the table may be old.
      for await (const page of diffOf(scope, bucket, snapshotName)) {
        if (signal.aborted) return;
        for (const { change } of page) tally(scope, change);
      }
      if (!differs(scope)) return setOutcome({ text: "Nothing is left to restore." });
      // Undoing a restore includes deleting what it brought back.
      const deletesAdded = scope.added > 0 && (snapshot.kind === "rollback" || lost(scope) === 0);
      setQuestion({ scope, deletesAdded, warnings: await warningsOf(bucket, key) });
    } catch (error) {
      setProblem(error);
    } finally {
      setCounting(false);
    }
  };
  const restore = async (asked: Question) => {
    const { scope, deletesAdded } = asked;
    const { signal } = (stop.current = new AbortController());
    const max = lost(scope) + (deletesAdded ? scope.added : 0);
    let [done, failed, isComplete] = [0, 0, false];
    let undo: string | undefined;
    const report = () => setProgress({ value: done + failed, max });
    const revert = async ({ key, change }: Difference) => {
      if (change === "added" && !deletesAdded) return;
      const action = change === "added" ? "remove" : "restore";
      try {
        await snapshotAction(bucket, action, { snapshotName, undo }, key);
        done += 1;
      } catch (error) {
        (error as Error).message = `${visible(key)} was not restored: ${(error as Error).message}`;
        if (failed++ === 0) setProblem(error);
      }
    };

    setQuestion(undefined);
    setProblem(undefined);
    report();
    try {
      if (needsUndo(asked))
        undo = (await (await snapshotAction(bucket, "rollback", { snapshotName })).json()).name;
      for await (const page of diffOf(scope, bucket, snapshotName, undo)) {
        await each(page, revert, signal, report);
        if (signal.aborted) break;
      }
      isComplete = !signal.aborted && failed === 0;
    } catch (error) {
      setProblem(error);
    }

    const text =
      `The restore has changed ${count(done, "object")}` +
      (failed > 0 ? `, and failed for ${failed.toLocaleString("en")}.` : ".") +
      (isComplete ? "" : " It is incomplete. Restore again to finish it.");
    if (undo || !needsUndo(asked)) setOutcome({ text, undo });
    setProgress(undefined);
    onRestored?.();
  };

  const { whole, rows } = scan.result;
  const isDone = scan.state === "done";
  const isBusy = !isDone || isCounting || !!progress;
  const until = to ? `Until ${to}` : "Since then";
  const shown = [...rows.values()]
    .filter((row) => showsAll || differs(row))
    .sort((a, b) => +b.isFolder - +a.isFolder || (a.key < b.key ? -1 : 1));
  const nameOf = ({ key, isFolder, size }: Row) => {
    const name = <Name of={key.slice(prefix.length)} />;
    if (isFolder) return <a href={address({ ...place, prefix: key })}>{name}</a>;
    if (size === undefined) return name;
    const save = (event: Event) => {
      event.preventDefault();
      download(bucket, key, { snapshotName }).catch(setProblem);
    };
    return (
      <a href={address(place)} title="Download it as it was" onClick={save}>
        {name}
      </a>
    );
  };
  return (
    <>
      <p class="verdict">
        Snapshot <code>{snapshotName}</code> of {exact(new Date(snapshot.created))}.{" "}
        {isDone && `${until}: ${since(whole, true) || "no change"}.`}
      </p>
      <div class="row tools">
        {children}
        <label class="row">
          <input type="checkbox" checked={!showsAll} onChange={() => setShowsAll(!showsAll)} />
          Only changes
        </label>
        <span class="grow" />
        {!to && (
          <button disabled={isBusy || !differs(whole)} onClick={() => ask(whole)}>
            <ArchiveRestore />
            {prefix ? "Restore this folder" : "Restore the bucket"}
          </button>
        )}
      </div>
      {isCounting && <p class="quiet">Counting the changes…</p>}
      {progress && (
        <p class="row note" role="status">
          Restoring {progress.value.toLocaleString("en")} of {count(progress.max, "object")}. Keep
          this page open.
          <progress {...progress} aria-label="Restore" />
          <button class="plain" onClick={() => stop.current.abort()}>
            Stop
          </button>
        </p>
      )}
      {outcome && !progress && (
        <p class="note" role="status">
          {outcome.text}{" "}
          {outcome.undo && (
            <>
              To undo it, restore the snapshot{" "}
              <a href={address({ page: "snapshots", bucket, prefix, snapshot: outcome.undo })}>
                {outcome.undo}
              </a>
              . It holds space until it is deleted.
            </>
          )}
        </p>
      )}
      <Problem of={problem} />
      {!isDone && <ScanStatus scan={scan} found="" />}
      <div class="short">
        <Rows
          items={shown}
          columns={4}
          head={
            <tr>
              <th>Name</th>
              <th class="number extra">Size then</th>
              <th class="clip">{until}</th>
              <th class="number" />
            </tr>
          }
          row={(row) => (
            <tr key={row.key}>
              <td class="key">
                <EntryIcon of={row} />
                {nameOf(row)}
              </td>
              <td class="number extra">{row.size !== undefined && <Size bytes={row.size} />}</td>
              <td>{since(row, row.isFolder)}</td>
              <td class="number">
                {!to && lost(row) > 0 && (
                  <button
                    class="plain"
                    aria-label={`Restore ${visible(row.key)}`}
                    disabled={isBusy}
                    onClick={() => ask(row)}
                  >
                    Restore
                  </button>
                )}
              </td>
            </tr>
          )}
          empty={isDone && (showsAll ? "The snapshot has nothing here." : "Nothing has changed.")}
        />
      </div>
      {rows.size >= ROWS_MAX && (
        <p class="quiet">Only {count(ROWS_MAX, "name")} are shown. A restore covers all.</p>
      )}
      {question && (
        <Confirm
          title={`Restore ${visible(question.scope.key) || bucket} from ${snapshotName}`}
          verb="Restore objects"
          isHarmless={!question.deletesAdded}
          onYes={() => restore(question)}
          onNo={() => setQuestion(undefined)}
        >
          {question.warnings.length > 0 && (
            <div class="warning" role="alert">
              These may hinder or undo the restore. Check the{" "}
              <a href={address({ page: "access", bucket })}>policy</a> and the{" "}
              <a href={address({ page: "bucket", bucket, setting: "lifecycle" })}>rules</a> first.
              <ul>
                {question.warnings.map((warning) => (
                  <li>{warning}</li>
                ))}
              </ul>
            </div>
          )}
          {place.page === "past" && (
            <p>
              This rolls back to the snapshot's time, {exact(new Date(snapshot.created))}, not to
              the time you chose.
            </p>
          )}
          <p>
            This restores {count(lost(question.scope), "object")}.{" "}
            {needsUndo(question)
              ? "A snapshot of the current state is taken first, so you can undo it. " +
                "That snapshot holds space until it is deleted."
              : "Nothing is replaced, so no snapshot is taken."}
          </p>
          {question.scope.added > 0 && (
            <label class="row">
              <input
                type="checkbox"
                checked={question.deletesAdded}
                disabled={lost(question.scope) === 0}
                onChange={() => setQuestion({ ...question, deletesAdded: !question.deletesAdded })}
              />
              Also delete {count(question.scope.added, "object")} added since
            </label>
          )}
        </Confirm>
      )}
    </>
  );
}
