// When each disk was last verified, what was repaired on it, and the keys that damage affects.

import { useState } from "preact/hooks";
import type { ClusterStatus, Damage, DatanodeInfo, DiskReport, KeyRef } from "./admin-api";
import { admin, isDenied } from "./api";
import { Command, Name, Problem, Time } from "./components";
import { count, size } from "./format";
import { useFresh } from "./status";

/** The search for damage visits all containers, so the list is refreshed less often. */
const DAMAGE_REFRESH_MS = 15_000;
/** Maximum number of rows in the table of damaged keys. */
const KEYS_MAX = 200;

export function Verified({ disk, datanode }: { disk: DiskReport; datanode: DatanodeInfo }) {
  if (!disk.scrub || disk.is_failed) return null;
  const { completed, running, is_overdue } = disk.scrub;
  const percent = running && (100 * running.checked_bytes) / (running.total_bytes || 1);
  return (
    <span class={is_overdue || completed?.is_incomplete ? "warning" : ""}>
      {completed ? <Time at={new Date(completed.started_ms)} /> : "never"}
      {is_overdue && ", overdue"}
      {completed?.is_incomplete && ", index not verified"}
      {running &&
        datanode.liveness === "live" &&
        `, next scrub at ${Math.min(99, Math.floor(percent ?? 0))}%`}
    </span>
  );
}

export function Repaired({ disk }: { disk: DiskReport }) {
  const repairs = disk.scrub?.repairs;
  if (!repairs?.last_ms) return <span class="quiet">nothing</span>;
  return (
    <>
      {count(repairs.blocks, "block")}, {size(repairs.bytes)}, last{" "}
      <Time at={new Date(repairs.last_ms)} />
    </>
  );
}

export function StartScrub() {
  const [isRequested, setIsRequested] = useState(false);
  const [refusal, setRefusal] = useState<unknown>();
  const start = async () => {
    try {
      await admin("/api/v1/scrub", {});
      setIsRequested(true);
      setRefusal(undefined);
    } catch (error) {
      setRefusal(error);
    }
  };
  return (
    <>
      <Problem of={refusal} />
      <p class="row">
        <button onClick={start}>Start a scrub</button>
        <span class="quiet" role="status">
          {isRequested ? "Requested. " : "It reads and checks all data. "}
          In a terminal: <Command text="ferrozone admin scrub status" />
        </span>
      </p>
    </>
  );
}

/** Returns each named key with the class and the words of its state, the worst first. */
function statesOf(damage?: Damage | null): [KeyRef, string, string][] {
  const lists: [KeyRef[] | undefined, string, string][] = [
    [damage?.unreadable_keys, "bad", "lost: no replica has all of its data intact"],
    [damage?.unreachable?.keys, "bad", "unreachable: an offline replica may be intact"],
    [damage?.at_risk?.keys, "warning", "at risk: a replica is damaged or missing"],
  ];
  return lists.flatMap(([keys = [], kind, words]) =>
    keys.map((key): [KeyRef, string, string] => [key, kind, words]),
  );
}

export function namesKeys(damage?: Damage | null): boolean {
  return statesOf(damage).length > 0;
}

export function DamagedKeys({ status }: { status: ClusterStatus }) {
  const hasAny = namesKeys(status.damage);
  const { value, problem } = useFresh<Damage>("/api/v1/damage", hasAny ? DAMAGE_REFRESH_MS : 0);
  if (!hasAny) return null;

  const states = statesOf(value ?? status.damage);
  return (
    <>
      <h2 id="damage">Damaged objects</h2>
      <p class="quiet">
        {states.length > KEYS_MAX && `These are the first ${KEYS_MAX}. `}
        In a terminal: <Command text="ferrozone admin damage" />
      </p>
      {!isDenied(problem) && <Problem of={problem} />}
      <div class="wide" tabIndex={0} role="region" aria-label="Damaged objects">
        <table>
          <thead>
            <tr>
              <th>Bucket</th>
              <th>Key</th>
              <th>State</th>
            </tr>
          </thead>
          <tbody>
            {states.slice(0, KEYS_MAX).map(([{ bucket, key }, kind, words]) => (
              <tr key={`${bucket}/${key}`}>
                <td>
                  <Name of={bucket ?? "?"} />
                </td>
                <td class="key">
                  <Name of={key ?? "?"} />
                </td>
                <td class={kind}>{words}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </>
  );
}
