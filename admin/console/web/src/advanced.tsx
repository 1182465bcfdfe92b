// The page Advanced: datanodes, containers, Raft groups and background jobs. The admin API rejects
// changes that would lose data.

import { useEffect, useState } from "preact/hooks";
import type { DatanodeInfo, GroupInfo, OmGroupStatus, RepairInfo } from "./admin-api";
import { admin } from "./api";
import { Coding } from "./coding";
import { count, size } from "./format";
import { Command, Confirm, Name, Problem, Size, Time } from "./components";
import { Rebuild } from "./nodes";
import { OmGroups, silentGroups } from "./om-groups";
import { Problems } from "./problems";
import { DamagedKeys, namesKeys, Repaired, StartScrub, Verified } from "./scrub";
import { failures, isWorking, stateOf, useStatus } from "./status";
import { Targets } from "./targets";
import { Workers } from "./workers";

/** What each state means for people. */
const STATES: Record<string, string> = {
  decommissioning: "draining",
  decommissioned: "drained",
  entering_maintenance: "entering maintenance",
  maintenance: "in maintenance",
};

function operationalState({ operational, node }: DatanodeInfo, groups?: OmGroupStatus[]) {
  const held = groups?.find(({ members }) => members.includes(node.split(":")[0]!));
  return held && operational === "decommissioned"
    ? `drained, but OM group ${held.id} still uses its node`
    : (STATES[operational] ?? operational);
}

export function Advanced({ section, mayChange }: { section?: string; mayChange: boolean }) {
  const { status, asOf, problem, refresh } = useStatus();
  const [refusal, setRefusal] = useState<unknown>();
  const [doomed, setDoomed] = useState<DatanodeInfo>();
  useEffect(() => {
    if (section) document.getElementById(section)?.scrollIntoView();
  }, [section, !status]);
  if (!status) return <>{problem ? <Problem of={problem} /> : <p class="quiet">Loading</p>}</>;

  const { datanodes, repair, scm, om_groups: groups } = status;
  const silent = datanodes.filter(({ liveness }) => liveness !== "live").length;
  const silence =
    silent > 0 &&
    `${silent} of ${count(datanodes.length, "datanode")} ${silent === 1 ? "is" : "are"} not responding.`;
  // Without SCM, nothing is known of the datanodes.
  const headline = [
    failures(status.disks),
    silence,
    !scm && "SCM is not responding.",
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
      <h1 class={headline ? "warning" : ""}>{headline || "All datanodes are online."}</h1>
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
                title="Containers that must be copied before it can be removed"
              >
                To copy first
              </th>
              <th>Last scrub</th>
              <th class="extra">Repaired</th>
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
                  {datanode.disks.map(
                    ({ unreclaimed_bytes: bytes }) =>
                      typeof bytes === "number" &&
                      `, no hole punching: deleted data occupies ${size(bytes)}`,
                  )}
                </td>
                <td class="number extra">{datanode.containers}</td>
                <td class="number extra">{datanode.containers_needing_it}</td>
                <td>
                  {datanode.disks.map((disk) => (
                    <Verified disk={disk} datanode={datanode} />
                  ))}
                </td>
                <td class="extra">
                  {datanode.disks.map((disk) => (
                    <Repaired disk={disk} />
                  ))}
                </td>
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
                          title="Allow it to be offline without rebuilding its data"
                          onClick={() => act(datanode, "maintenance")}
                        >
                          Maintenance
                        </button>
                        <button
                          class="plain"
                          title="Move its data to other disks so that it can be removed"
                          onClick={() => act(datanode, "decommission")}
                        >
                          Drain
                        </button>
                      </>
                    )}
                  {mayChange && datanode.operational !== "in_service" && (
                    <button class="plain" onClick={() => act(datanode, "recommission")}>
                      Return to service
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
      {status.summary && <p>{status.summary}</p>}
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
            <th>Service</th>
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
          <p>This is rejected if it holds the only copy of any data.</p>
        </Confirm>
      )}
    </div>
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
      <td>{`${group === "scm" ? "Placement" : "Object metadata"} (${group})`}</td>
      <td>
        <Name of={member.node || "this server"} />
      </td>
      <td>{is_leader ? "Leader" : role === "voter" ? "Follower" : "Learner"}</td>
      <td class={is_active === false ? "bad" : is_behind ? "warning" : is_active ? "good" : ""}>
        {is_active === false
          ? "Not responding"
          : is_behind
            ? "Lagging"
            : is_active
              ? "Online"
              : "Unknown"}
      </td>
    </tr>
  ));
}
