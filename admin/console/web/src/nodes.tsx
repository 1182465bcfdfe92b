// The page Nodes: one row for each machine, with its disks as tiles that show state and fill level.

import { useState } from "preact/hooks";
import type { ClusterStatus, DatanodeInfo, NodeInfo, RebuildProgress } from "./admin-api";
import { Command, Name, Problem, Size, Time } from "./components";
import { byName, count, duration, size, visible } from "./format";
import { Problems } from "./problems";
import { type Route, address } from "./route";
import { Repaired, Verified } from "./scrub";
import { useStatus } from "./status";

/** A longer list gets a filter. */
const FILTER_FROM_NODES = 8;

type Tone = "good" | "warning" | "bad" | "quiet";

/** A data disk, or a directory that its node does not use. */
type Disk = {
  /** The name that `ferrozone disk list` shows. */
  name: string;
  state: string;
  tone: Tone;
  /** Why its node does not use it. */
  reason?: string;
  datanode?: DatanodeInfo;
};

const NODE_STATES: Record<string, string> = {
  draining: "Draining",
  drained: "Drained",
  entering_maintenance: "Entering maintenance",
  maintenance: "In maintenance",
};

const DISK_STATES: Record<string, string> = {
  decommissioning: "Draining",
  decommissioned: "Drained",
  entering_maintenance: "Entering maintenance",
  maintenance: "In maintenance",
};

/** The mark on a tile, so that colour is not the only signal. */
const MARKS: Record<Tone, string> = { good: "", warning: "!", bad: "✕", quiet: "–" };

/** Returns whether a node or disk in this state may be switched off. */
function isExpectedAway(state: string): boolean {
  return ["maintenance", "drained", "decommissioned"].includes(state);
}

/** Returns the problem whose cause is this node or disk. */
function problemOf({ problems }: ClusterStatus, name: string) {
  return problems.find(({ subject }) => subject === name);
}

function nodeState(node: NodeInfo, status: ClusterStatus): [string, Tone] {
  const planned = NODE_STATES[node.state];
  if (problemOf(status, node.name)?.code === "link_down") return ["Link down", "warning"];
  if (node.liveness !== "live")
    return [planned ? `${planned}, down` : "Down", isExpectedAway(node.state) ? "quiet" : "bad"];
  return planned ? [planned, "quiet"] : ["Online", "good"];
}

function diskState(datanode: DatanodeInfo, status: ClusterStatus): [string, Tone] {
  const [report] = datanode.disks;
  const planned = DISK_STATES[datanode.operational];
  const all = status.problems.flatMap((problem) => [problem, ...(problem.consequences ?? [])]);
  const has = (code: string) => all.some((it) => it.code === code && it.subject === datanode.node);

  if (report?.is_failed) return ["Failed", "bad"];
  if (datanode.liveness !== "live" && !isExpectedAway(datanode.operational))
    return ["Offline", "bad"];
  if (planned) return [planned, "quiet"];
  if (has("disk_failing")) return ["Failing", "warning"];
  if (has("disk_slow")) return ["Slow", "warning"];
  if (has("disk_nearly_full")) return ["Nearly full", "warning"];
  const isTarget = status.repair?.copies.some(({ target }) => target === datanode.datanode.id);
  return [isTarget ? "Receiving data" : "Online", "good"];
}

function disksOf(node: NodeInfo, status: ClusterStatus, all: Map<string, DatanodeInfo>): Disk[] {
  const disks = node.datanodes.flatMap((id): Disk[] => {
    const datanode = all.get(id);
    if (!datanode) return [];
    const [state, tone] = diskState(datanode, status);
    return [{ name: datanode.node || id, state, tone, datanode }];
  });

  // The disks of a single server have no node in their names.
  const isOwn = (path: string) => !node.address || path.startsWith(`${node.name}:`);
  for (const { path, why } of status.disk_set?.unused.filter((it) => isOwn(it.path)) ?? []) {
    const known = disks.find(({ name }) => name === path);
    const failed: Disk = { name: path, state: "Failed", tone: "bad", reason: why };
    if (known) Object.assign(known, failed);
    else disks.push(failed);
  }
  return disks.sort((a, b) => byName(a.name, b.name));
}

/** Returns the used and the total bytes of a disk that works. */
function spaceOf({ datanode, state }: Disk): [number, number] {
  const report = state === "Failed" ? undefined : datanode?.disks[0];
  return report ? [report.capacity_bytes - report.available_bytes, report.capacity_bytes] : [0, 0];
}

export function Nodes({ place }: { place: Route }) {
  const { status, asOf, problem } = useStatus();
  const [filter, setFilter] = useState("");
  if (!status) return <>{problem ? <Problem of={problem} /> : <p class="quiet">Loading</p>}</>;

  const datanodes = new Map(status.datanodes.map((it) => [it.datanode.id, it]));
  const nodes = (status.nodes ?? [])
    .filter(({ state }) => state !== "removed")
    .map((node) => {
      const [disks, [state, tone]] = [disksOf(node, status, datanodes), nodeState(node, status)];
      const isWell = [tone, ...disks.map((disk) => disk.tone)].every((it) => it === "good");
      return { node, disks, state, tone, isWell };
    })
    .sort((a, b) => Number(a.isWell) - Number(b.isWell) || byName(a.node.name, b.node.name));
  const online = nodes.filter(({ node }) => node.liveness === "live").length;
  const disks = nodes.flatMap((it) => it.disks);
  const working = disks.filter((it) => it.state !== "Failed" && it.datanode?.liveness === "live");
  const shown = nodes.filter(({ node }) => node.name.toLowerCase().includes(filter.toLowerCase()));

  return (
    <div class="page">
      <h1 class={status.problems.length > 0 && nodes.some((it) => !it.isWell) ? "warning" : ""}>
        {nodes.length === 0
          ? "The list of nodes is unavailable."
          : `${online} of ${count(nodes.length, "node")} and ${working.length} of ${count(disks.length, "disk")} online.`}
      </h1>
      <p class="quiet">
        As of <Time at={asOf} />. In a terminal: <Command text="ferrozone node list" />
      </p>
      <Problem of={problem} />
      <Problems of={status} isOnNodes />
      {status.repair?.rebuild && <Rebuild {...status.repair.rebuild} />}
      {nodes.length >= FILTER_FROM_NODES && (
        <p>
          <input
            type="search"
            aria-label="Filter nodes"
            placeholder="Filter nodes"
            value={filter}
            onInput={(event) => setFilter(event.currentTarget.value)}
          />
        </p>
      )}
      <ul class="nodes" aria-label="Nodes">
        {shown.map(({ node, disks, state, tone }) => {
          const [used, total] = disks
            .map(spaceOf)
            .reduce((sum, it) => [sum[0] + it[0], sum[1] + it[1]], [0, 0]);
          const open = disks.find(({ name }) => name === place.name);
          return (
            <li key={node.id ?? node.name}>
              <div class="machine">
                <strong class="clip">
                  <Name of={node.name} />
                </strong>
                <span>
                  <span class={tone}>{state}</span> <span class="quiet">{age(node, asOf)}</span>
                </span>
              </div>
              <div class="bays">
                {disks.map((disk) => (
                  <Tile key={disk.name} disk={disk} isOpen={disk === open} />
                ))}
                {disks.length === 0 && <span class="quiet">No data disks</span>}
              </div>
              <div class="facts quiet">
                <span>{total > 0 && `${size(used)} of ${size(total)} used`}</span>
                <span>{node.version && `Version ${node.version}`}</span>
              </div>
              {open && <Details disk={open} status={status} />}
            </li>
          );
        })}
      </ul>
    </div>
  );
}

/** Says how long a node has been up, or when it was last seen. */
function age({ liveness, started_ms, silent_ms }: NodeInfo, now: Date): string {
  if (liveness !== "live")
    return typeof silent_ms === "number" ? `last seen ${duration(silent_ms)} ago` : "";
  return started_ms ? `for ${duration(Math.max(0, now.getTime() - started_ms))}` : "";
}

function Tile({ disk, isOpen }: { disk: Disk; isOpen: boolean }) {
  const [used, total] = spaceOf(disk);
  const percent = Math.round((100 * used) / (total || 1));
  const label = visible(`${disk.name}: ${disk.state}${total ? `, ${percent}% full` : ""}`);
  return (
    <a
      class={`bay ${disk.tone}`}
      href={address({ page: "nodes", name: isOpen ? undefined : disk.name })}
      title={label}
      aria-label={label}
      aria-current={isOpen || undefined}
    >
      <span class="level" aria-hidden="true">
        <span style={{ height: `${percent}%` }} />
      </span>
      <span aria-hidden="true">{MARKS[disk.tone] || `${percent}%`}</span>
    </a>
  );
}

function Details({ disk, status }: { disk: Disk; status: ClusterStatus }) {
  const { datanode, name } = disk;
  const [report, [used, total]] = [datanode?.disks[0], spaceOf(disk)];
  const drive = status.drives?.[name];
  const isWorking = datanode?.liveness === "live" && total > 0;
  return (
    <dl class="disk">
      <dt>Disk</dt>
      <dd class="key">
        <Name of={name.includes("/") ? name : (report?.path ?? name)} />
      </dd>
      <dt>State</dt>
      <dd>
        <span class={disk.tone}>{disk.state}</span> {disk.reason && <Name of={disk.reason} />}
      </dd>
      {drive?.device && (
        <>
          <dt>Drive</dt>
          <dd>
            <Name
              of={[drive.device, drive.model, drive.serial && `serial number ${drive.serial}`]
                .filter(Boolean)
                .join(", ")}
            />
          </dd>
        </>
      )}
      {total > 0 && (
        <>
          <dt>Space</dt>
          <dd>
            <Size bytes={used} /> of <Size bytes={total} /> used
          </dd>
        </>
      )}
      {isWorking && report && (
        <>
          <dt>Throughput</dt>
          <dd>
            {size(report.read_rate ?? 0)}/s read, {size(report.write_rate ?? 0)}/s written
          </dd>
          <dt>Last scrub</dt>
          <dd>
            <Verified disk={report} datanode={datanode} />
          </dd>
          <dt>Repaired</dt>
          <dd>
            <Repaired disk={report} />
          </dd>
        </>
      )}
    </dl>
  );
}

export function Rebuild({ done, total, left_ms }: RebuildProgress) {
  return (
    <p class="row">
      Rebuild
      <progress aria-label="Rebuild" max={total} value={done} />
      {Math.floor((100 * done) / (total || 1))}% done
      {typeof left_ms === "number" && `, about ${duration(left_ms)} left`}
    </p>
  );
}
