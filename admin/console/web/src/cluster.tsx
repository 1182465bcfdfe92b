// The nodes and what they do, and the few things an operator does with them. The admin API refuses
// what would lose data.

import { useEffect, useState } from "preact/hooks";
import type {
  DatanodeInfo,
  DiskReport,
  Drive,
  RebuildProgress,
  GroupInfo,
  OmGroupStatus,
  RepairInfo,
} from "./admin-api";
import { admin } from "./api";
import { Coding } from "./coding";
import { count, duration, size } from "./format";
import { Command, Confirm, Name, Problem, Size, Time } from "./components";
import { OmGroups, silentGroups } from "./om-groups";
import { Problems } from "./problems";
import { DamagedKeys, namesKeys, Repaired, StartScrub, Verified } from "./scrub";
import { failures, isWorking, stateOf, useStatus } from "./status";
import { Targets } from "./targets";
import { Workers } from "./workers";

/** What each state means for people. */
const STATES: Record<string, string> = {
  decommissioning: "being emptied",
  decommissioned: "can be switched off",
  entering_maintenance: "preparing to be away",
  maintenance: "may be away",
};

function operationalState({ operational, node }: DatanodeInfo, groups?: OmGroupStatus[]) {
  const held = groups?.find(({ members }) => members.includes(node.split(":")[0]!));
  return held && operational === "decommissioned"
    ? `emptied, but OM group ${held.id} still uses its node`
    : (STATES[operational] ?? operational);
}

/** Says how much a disk has written and read in the last few seconds. */
function load({ write_rate: written = 0, read_rate: read = 0 }: DiskReport) {
  return written || read ? `writes ${size(written)}/s, reads ${size(read)}/s` : "idle";
}

export function Cluster({ section, mayChange }: { section?: string; mayChange: boolean }) {
  const { status, asOf, problem, refresh } = useStatus();
  const [refusal, setRefusal] = useState<unknown>();
  const [doomed, setDoomed] = useState<DatanodeInfo>();
  useEffect(() => {
    if (section) document.getElementById(section)?.scrollIntoView();
  }, [section, !status]);
  if (!status)
    return <>{problem ? <Problem of={problem} /> : <p class="quiet">Asking the cluster</p>}</>;

  const { datanodes, repair, scm, om_groups: groups } = status;
  const silent = datanodes.filter(({ liveness }) => liveness !== "live").length;
  const silence =
    silent > 0 &&
    `${silent} of ${count(datanodes.length, "datanode")} ${silent === 1 ? "does" : "do"} not answer.`;
  // Without SCM, nothing is known of the datanodes.
  const headline = [
    failures(status.disks),
    silence,
    !scm && "SCM does not answer.",
    silentGroups(groups),
  ]
    .filter(Boolean)
    .join(" ");
  const hasRacks = datanodes.some(({ rack }) => rack);
  const act = async (datanode: DatanodeInfo, action: string) => {
    setDoomed(undefined);
    try {
      await admin(`/api/v1/datanodes/${datanode.datanode.id}/${action}`, {});
      setRefusal(undefined);
      refresh();
    } catch (error) {
      setRefusal(error);
    }
  };
  return (
    <div class="page">
      <h1 class={headline ? "warning" : ""}>{headline || "All datanodes answer."}</h1>
      <p class="quiet">
        As of <Time at={asOf} />. In a terminal: <Command text="ferrozone disk list" />
      </p>
      {!mayChange && (
        <p class="quiet">
          The buttons that change the cluster are shown to users with the policy admin-full.
        </p>
      )}
      <Problem of={problem} />
      <Problem of={refusal} />
      <Problems of={status} />
      <DamagedKeys status={status} />
      <h2 id="datanodes">Datanodes</h2>
      <div class="wide" tabIndex={0} role="region" aria-label="Datanodes">
        <table class="datanodes">
          <thead>
            <tr>
              <th>Name</th>
              {hasRacks && <th class="extra">Rack</th>}
              <th>State</th>
              <th class="number extra">Containers</th>
              <th
                class="number extra"
                title="Containers that must be copied elsewhere before it can go"
              >
                To copy first
              </th>
              <th class="number">Free</th>
              <th class="actions" />
            </tr>
          </thead>
          <tbody>
            {datanodes.map((datanode) => (
              <tr key={datanode.datanode.id}>
                <td>
                  <Name of={datanode.node || datanode.datanode.id} />
                </td>
                {hasRacks && (
                  <td class="extra">
                    <Name of={datanode.rack} />
                  </td>
                )}
                <td>
                  <span class={isWorking(datanode) ? "good" : "bad"}>{stateOf(datanode)}</span>
                  {datanode.operational !== "in_service" &&
                    `, ${operationalState(datanode, groups)}`}
                </td>
                <td class="number extra">{datanode.containers}</td>
                <td class="number extra">{datanode.containers_needing_it}</td>
                <td class="number">
                  <Size
                    bytes={datanode.disks.reduce(
                      (sum, disk) => sum + (disk.is_failed ? 0 : disk.available_bytes),
                      0,
                    )}
                  />
                </td>
                <td class="number actions">
                  {mayChange &&
                    datanode.operational === "in_service" &&
                    datanode.liveness === "live" && (
                      <>
                        <button
                          class="plain"
                          title="Let it be away for a while, and copy nothing meanwhile"
                          onClick={() => act(datanode, "maintenance")}
                        >
                          Maintenance
                        </button>
                        <button
                          class="plain"
                          title="Copy what it has elsewhere, so that it can go"
                          onClick={() => act(datanode, "decommission")}
                        >
                          Decommission
                        </button>
                      </>
                    )}
                  {mayChange && datanode.operational !== "in_service" && (
                    <button class="plain" onClick={() => act(datanode, "recommission")}>
                      Recommission
                    </button>
                  )}
                  {mayChange &&
                    (datanode.liveness === "dead" || datanode.operational === "decommissioned") && (
                      <button class="plain" onClick={() => setDoomed(datanode)}>
                        Remove
                      </button>
                    )}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      <h2 id="disks">Disks</h2>
      {status.summary && <p>{status.summary}</p>}
      <div class="wide" tabIndex={0} role="region" aria-label="Disks">
        <table>
          <thead>
            <tr>
              <th>Datanode</th>
              <th>Disk</th>
              <th>State</th>
              <th class="extra">Load</th>
              <th>Verified</th>
              <th class="extra">Repaired</th>
              <th class="number">Free</th>
              <th class="number">Size</th>
            </tr>
          </thead>
          <tbody>
            {datanodes.flatMap((datanode) =>
              datanode.disks.map((disk) => (
                <tr key={`${datanode.datanode.id} ${disk.path}`}>
                  <td>
                    <Name of={datanode.node || datanode.datanode.id} />
                  </td>
                  <td class="key">
                    <Name of={disk.path} />
                    <DriveName of={status.drives?.[datanode.node]} />
                  </td>
                  <td class={disk.is_failed ? "bad" : ""}>
                    {disk.is_failed
                      ? status.disk_set
                        ? "failed: replace it"
                        : "failed: replace it, then restart the datanode"
                      : datanode.liveness === "live"
                        ? "works"
                        : "not known"}
                    {typeof disk.unreclaimed_bytes === "number" &&
                      `, cannot punch holes: deleted data takes ${size(disk.unreclaimed_bytes)}`}
                  </td>
                  <td class="extra">
                    {datanode.liveness === "live" && !disk.is_failed && load(disk)}
                  </td>
                  <td>
                    <Verified disk={disk} datanode={datanode} />
                  </td>
                  <td class="extra">
                    <Repaired disk={disk} />
                  </td>
                  <td class="number">{!disk.is_failed && <Size bytes={disk.available_bytes} />}</td>
                  <td class="number">
                    <Size bytes={disk.capacity_bytes} />
                  </td>
                </tr>
              )),
            )}
          </tbody>
        </table>
      </div>
      {mayChange && <StartScrub />}
      {status.coding && <Coding of={status.coding} />}
      {!!status.targets?.length && <Targets of={status.targets} />}
      <h2 id="containers">Containers</h2>
      {scm && (
        <p>
          {scm.open} open, {scm.closing + scm.closed} full.{" "}
          {repair && <Repair {...repair} isDamaged={!status.damage || namesKeys(status.damage)} />}
        </p>
      )}
      {repair?.rebuild && <Rebuild {...repair.rebuild} />}
      {repair?.copies.map((copy) => (
        <p key={copy.container} class="row">
          Copying container {copy.container}
          <progress
            max={2 * copy.total_bytes || 1}
            value={copy.received_bytes}
            aria-label={`Container ${copy.container}`}
          />
        </p>
      ))}
      <h2 id="metadata">Metadata</h2>
      {groups && (
        <>
          <OmGroups of={groups} />
          <h2>Voters</h2>
        </>
      )}
      <table>
        <thead>
          <tr>
            <th>Keeps</th>
            <th>Node</th>
            <th>Role</th>
            <th>State</th>
          </tr>
        </thead>
        <tbody>
          {[...(groups?.map(({ raft }) => raft) ?? [status.om_group]), status.scm_group].flatMap(
            (group) => (group ? members(group) : []),
          )}
        </tbody>
      </table>
      <Workers mayChange={mayChange} onChange={refresh} />
      {doomed && (
        <Confirm
          title={`Remove datanode ${doomed.node || doomed.datanode.id}`}
          verb="Remove"
          onYes={() => act(doomed, "forget")}
          onNo={() => setDoomed(undefined)}
        >
          <p>The cluster forgets it and its replicas. This is refused if data is nowhere else.</p>
        </Confirm>
      )}
    </div>
  );
}

function DriveName({ of: drive }: { of?: Drive }) {
  if (!drive?.device) return null;
  const { device, model, serial, mount_point } = drive;
  const parts = [device, model, serial && `serial number ${serial}`, `mounted at ${mount_point}`];
  return (
    <div class="quiet">
      <Name of={parts.filter(Boolean).join(", ")} />
    </div>
  );
}

function Rebuild({ done, total, left_ms }: RebuildProgress) {
  return (
    <p class="row">
      Rebuild
      <progress aria-label="Rebuild" max={total} value={done} />
      {done} of {count(total, "container")}
      {typeof left_ms === "number" && `, about ${duration(left_ms)} left`}
    </p>
  );
}

function Repair(repair: RepairInfo & { isDamaged: boolean }) {
  const unconfirmed = repair.redundancy?.unconfirmed ?? 0;
  const parts = [
    repair.missing > 0 && `${repair.missing} cannot be read`,
    repair.under_replicated > 0 && `${repair.under_replicated} with too few replicas or shards`,
    repair.unhealthy > 0 && `${repair.unhealthy} with a damaged replica`,
    unconfirmed > 0 && `${unconfirmed} with a replica that is not reported`,
  ].filter(Boolean);
  if (parts.length === 0) return repair.isDamaged ? null : <>All have their replicas.</>;
  return <span class={repair.missing > 0 ? "bad" : "warning"}>{parts.join(", ")}.</span>;
}

function members({ group, members }: GroupInfo) {
  return members.map(({ member, role, is_leader, is_active, is_behind }) => (
    <tr key={`${group} ${member.raft_id}`}>
      <td>{`${group === "scm" ? "places" : "names"} (${group})`}</td>
      <td>
        <Name of={member.node || "this server"} />
      </td>
      <td>{is_leader ? "leads" : role === "voter" ? "follows" : "learns"}</td>
      <td class={is_active === false ? "bad" : is_behind ? "warning" : is_active ? "good" : ""}>
        {is_active === false
          ? "does not answer"
          : is_behind
            ? "does not keep up"
            : is_active
              ? "answers"
              : "not known"}
      </td>
    </tr>
  ));
}
