// The snapshots of a bucket: their list, taking and deleting them, and their schedule.

import { Camera, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { Confirm, Problem, Size, Time } from "./components";
import { count, exact, joined } from "./format";
import { type Route, address, go } from "./route";
import { BucketHead, Choice, Field, Form, Setting, text, useLoaded } from "./setting";
import {
  DAILY,
  type Schedule,
  type Snapshot,
  type SnapshotList,
  listSnapshots,
  setSchedule,
  snapshotAction,
} from "./snapshot-api";
import { SnapshotFolder } from "./snapshot-folder";

const KINDS = { manual: "By hand", scheduled: "By the schedule", rollback: "Before a restore" };
/** Units of time with their seconds. */
const UNITS = Object.entries({ day: 86_400, hour: 3600, minute: 60, second: 1 });

const unitOf = ({ every_seconds }: Schedule) =>
  UNITS.find(([, seconds]) => every_seconds % seconds === 0)!;

function described(schedule: Schedule | null): string {
  if (!schedule) return "No schedule takes snapshots.";
  const [unit, seconds] = unitOf(schedule);
  const number = schedule.every_seconds / seconds;
  return (
    `A snapshot is taken every ${number === 1 ? unit : count(number, unit)} if the bucket has ` +
    `changed. They reach back ${count(number * schedule.keep, unit)}.`
  );
}

export function Snapshots({ place }: { place: Route }) {
  const { bucket = "", prefix, snapshot, to } = place;
  const { value, problem, reload } = useLoaded(() => listSnapshots(bucket));
  return (
    <div class="page">
      <BucketHead bucket={bucket} page="snapshots" prefix={prefix} snapshot={snapshot} to={to} />
      <Problem of={problem} onRetry={reload} />
      {!value && !problem && <p class="quiet">Loading</p>}
      {value && !snapshot && <List place={place} of={value} onChange={reload} />}
      {value && snapshot && <Comparison place={place} of={value} onChange={reload} />}
    </div>
  );
}

type Props = { place: Route; of: SnapshotList; onChange: () => Promise<void> };

function List({ place, of: { snapshots, schedule, held_bytes }, onChange }: Props) {
  const { bucket = "" } = place;
  const [problem, setProblem] = useState<unknown>();
  const [doomed, setDoomed] = useState<Snapshot>();
  const change = async (action: string, snapshotName: string) => {
    setDoomed(undefined);
    setProblem(undefined);
    await snapshotAction(bucket, action, { snapshotName });
    await onChange();
  };
  const take = (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    const name = text(new FormData(form), "name") || exact(new Date()).replace(/[ :]/g, "-");
    change("create", name).then(() => form.reset(), setProblem);
  };
  return (
    <>
      <p class="verdict">
        {snapshots.length === 0 ? (
          "No snapshots yet. A snapshot keeps the whole bucket as it is now, without copying it."
        ) : (
          <>
            {count(snapshots.length, "snapshot")} of this bucket. Only snapshots hold{" "}
            <Size bytes={held_bytes} />.
          </>
        )}
      </p>
      <p>
        {described(schedule)}{" "}
        <a href={address({ page: "bucket", bucket, setting: "snapshots" })}>
          {schedule ? "Change the schedule" : "Set a schedule"}
        </a>
      </p>
      <form class="row tools" onSubmit={take}>
        <input
          name="name"
          aria-label="Name of a new snapshot"
          placeholder="Name (optional)"
          autocomplete="off"
          spellcheck={false}
        />
        <button>
          <Camera />
          Take snapshot
        </button>
      </form>
      <Problem of={problem} />
      {snapshots.length > 0 && (
        <table>
          <thead>
            <tr>
              <th>Name</th>
              <th class="extra">Taken</th>
              <th class="extra">Read-only links</th>
              <th class="number">Created</th>
              <td class="check" />
            </tr>
          </thead>
          <tbody>
            {[...snapshots].reverse().map((snapshot) => (
              <tr key={snapshot.name}>
                <td class="key">
                  <a href={address({ ...place, snapshot: snapshot.name })}>{snapshot.name}</a>
                </td>
                <td class="extra">{KINDS[snapshot.kind]}</td>
                <td class="key extra">
                  {snapshot.links.map((link) => (
                    <div>
                      <a href={address({ page: "objects", bucket: link })}>{link}</a>
                    </div>
                  ))}
                </td>
                <td class="number">
                  <Time at={new Date(snapshot.created)} />
                </td>
                <td>
                  <button
                    class="icon"
                    aria-label={`Delete ${snapshot.name}`}
                    title="Delete"
                    onClick={() => setDoomed(snapshot)}
                  >
                    <Trash2 />
                  </button>
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
      {doomed && (
        <Confirm
          title={`Delete the snapshot ${doomed.name} permanently`}
          verb="Delete snapshot"
          onYes={() => change("delete", doomed.name).catch(setProblem)}
          onNo={() => setDoomed(undefined)}
        >
          <p>
            What only this snapshot holds cannot be restored. The current objects are unaffected.
            {doomed.links.length > 0 && ` Its links are removed too: ${joined(doomed.links)}.`}
          </p>
        </Confirm>
      )}
    </>
  );
}

function Comparison({ place, of: { snapshots }, onChange }: Props) {
  const index = snapshots.findIndex(({ name }) => name === place.snapshot);
  if (index < 0) return <Problem of={`This bucket has no snapshot named ${place.snapshot}.`} />;
  return (
    <SnapshotFolder
      key={place.prefix}
      place={place}
      snapshot={snapshots[index]!}
      onRestored={onChange}
    >
      <label class="row compared">
        Compare with
        <select
          name="to"
          value={place.to ?? ""}
          onChange={(event) => go({ ...place, to: event.currentTarget.value })}
        >
          <option value="">the present</option>
          {snapshots
            .slice(index + 1)
            .reverse()
            .map(({ name }) => (
              <option value={name}>{name}</option>
            ))}
        </select>
      </label>
    </SnapshotFolder>
  );
}

export function SnapshotSchedule({ place, bucket }: { place: Route; bucket: string }) {
  const loaded = useLoaded(() => listSnapshots(bucket));
  const { value, problem } = loaded;
  const [isOn, setOn] = useState(true);
  const shown = value?.schedule ?? DAILY;
  const [, seconds] = unitOf(shown);
  const save = async (fields: FormData) => {
    const number = (name: string) => Number(text(fields, name));
    const schedule = { every_seconds: number("every") * number("unit"), keep: number("keep") };
    await (isOn ? setSchedule(bucket, schedule) : snapshotAction(bucket, "unschedule"));
  };
  return (
    <Setting
      place={place}
      id="snapshots"
      title="Snapshot schedule"
      now={value && described(value.schedule)}
      problem={problem}
      verb={value?.schedule ? "Change" : "Set a schedule"}
    >
      <Form
        place={place}
        loaded={loaded}
        part={({ schedule }) => schedule}
        onSave={save}
        onForget={() => setOn(true)}
      >
        <label class="row line">
          <input type="checkbox" checked={isOn} onChange={() => setOn(!isOn)} />
          Take snapshots on a schedule
        </label>
        {isOn && (
          <div class="row">
            <Field name="Every">
              <input
                name="every"
                type="number"
                min={1}
                required
                defaultValue={String(shown.every_seconds / seconds)}
              />
            </Field>
            <Field name="Unit">
              <Choice
                name="unit"
                options={Object.fromEntries(UNITS.map(([unit, seconds]) => [seconds, `${unit}s`]))}
                chosen={String(seconds)}
              />
            </Field>
            <Field name="Keep">
              <input
                name="keep"
                type="number"
                min={1}
                max={200}
                required
                defaultValue={String(shown.keep)}
              />
            </Field>
          </div>
        )}
        <p class="quiet">
          {isOn
            ? "Deleted objects take space until their snapshots expire. If you shorten the " +
              "schedule, its older snapshots are deleted permanently."
            : "The snapshots that exist stay until you delete them."}
        </p>
      </Form>
    </Setting>
  );
}
