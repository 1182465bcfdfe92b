// What is wrong with the cluster, where to see it, and what to do about it.

import { CircleAlert, TriangleAlert } from "lucide-preact";
import type { ClusterStatus, ProblemCode } from "./admin-api";
import { Command, Name } from "./components";
import { count, visible } from "./format";
import { address } from "./route";

/**
 * For each kind of problem: where to see what it affects (the page Nodes, or a section of the page
 * Advanced), and the part of the manual with its remedy.
 */
const TOPICS: Record<ProblemCode, [string, string]> = {
  service_silent: ["nodes", "cluster#when-no-node-leads"],
  check_failed: ["metadata", "operations#when-something-is-wrong"],
  no_leader: ["metadata", "cluster#when-no-node-leads"],
  voter_silent: ["metadata", "cluster#replace-a-machine"],
  voter_behind: ["metadata", "watching#why-is-it-slow"],
  learner_silent: ["metadata", "cluster#replace-a-machine"],
  voter_full: ["nodes", "disks#growing"],
  two_voters: ["metadata", "cluster#start-three-machines"],
  voters_share_node: ["metadata", "cluster#start-three-machines"],
  state_unprotected: ["metadata", "operations#a-damaged-state-file"],
  state_check_failed: ["metadata", "operations#a-damaged-state-file"],
  snapshot_failing: ["metadata", "sizing#snapshots-and-backups"],
  metadata_needs_ssd: ["metadata", "sizing#memory-and-metadata-disks"],
  om_group_nearly_full: ["metadata", "sizing#billions-of-objects"],
  om_group_not_founded: ["metadata", "om-groups#add-a-group"],
  om_group_unlisted: ["metadata", "om-groups#backups-and-recovery"],
  clock_jumped: ["metadata", "operations#a-clock-that-jumped"],
  clock_behind: ["metadata", "operations#a-clock-that-jumped"],
  datanode_silent: ["nodes", "operations#restart-a-node"],
  datanode_stale: ["nodes", "operations#restart-a-node"],
  node_down: ["nodes", "cluster#replace-a-machine"],
  node_duplicate: ["nodes", "cluster#service-a-machine"],
  datanode_dead: ["nodes", "cluster#replace-a-machine"],
  datanode_unknown: ["nodes", "operations#restart-a-node"],
  too_few_datanodes: ["nodes", "operations#restart-a-node"],
  disk_failed: ["nodes", "operations#replace-a-disk"],
  disk_failing: ["nodes", "operations#slow-and-failing-disks-and-links"],
  disk_slow: ["nodes", "operations#slow-and-failing-disks-and-links"],
  link_down: ["nodes", "operations#slow-and-failing-disks-and-links"],
  disk_unused: ["nodes", "disks#replacing-a-disk"],
  shared_device: ["nodes", "disks#when-the-disks-are-not-mounted"],
  disk_nearly_full: ["nodes", "disks#growing"],
  store_full: ["nodes", "disks#growing"],
  scrub_overdue: ["nodes", "operations#scrub"],
  containers_missing: ["containers", "operations#damage"],
  containers_damaged: ["containers", "operations#damage"],
  containers_beyond_repair: ["containers", "operations#damage"],
  containers_under_replicated: ["containers", "watching#which-disk-do-i-pull"],
  containers_misplaced: ["containers", "operations#failure-domains"],
  containers_unconfirmed: ["containers", "operations#restart-a-node"],
  keys_unreadable: ["damage", "operations#damage"],
  keys_unreachable: ["damage", "operations#damage"],
  keys_at_risk: ["damage", "operations#damage"],
  key_rows_damaged: ["metadata", "operations#damage"],
  rows_damaged: ["metadata", "operations#damage"],
  worker_paused: ["workers", "operations#pause-background-work"],
  pause_unknown: ["workers", "operations#pause-background-work"],
  deletion_late: ["workers", "operations#pause-background-work"],
  lifecycle_late: ["workers", "sizing#background-scans"],
  metadata_lost: ["metadata", "recovery#opening-and-confirming"],
  metadata_rolled_back: ["metadata", "recovery#the-metadata-went-back-in-time"],
  store_closed: ["metadata", "recovery#opening-and-confirming"],
  restore_unconfirmed: ["metadata", "recovery#opening-and-confirming"],
  backup_failing: ["workers", "backup#scheduled-backups"],
  backup_overdue: ["workers", "backup#scheduled-backups"],
  upgrade_not_finalized: ["metadata", "operations#upgrade-the-program"],
  target_failing: ["targets", "events#when-a-target-fails"],
  target_behind: ["targets", "events#when-a-target-fails"],
  changes_undelivered: ["targets", "events#when-a-target-fails"],
  events_dropped: ["targets", "events#when-a-target-fails"],
  upgrade_required: ["metadata", "operations#upgrade-the-program"],
  key_rotation_unfinished: ["metadata", "key-rotation"],
  access_log_failing: ["workers", "operations#requests-of-the-last-day"],
  alerts_failing: ["targets", "watching#tell-me-when-something-breaks"],
  unknown: ["datanodes", "admin-codes#problems"],
};

/** The problems for which the page Space shows what can be deleted. */
const LACK_OF_SPACE: ProblemCode[] = ["voter_full", "disk_nearly_full", "store_full"];

/** Splits advice into words and commands, which alternate. */
const COMMAND = /(ferrozone [a-z][^;]*?)(?=;|[,.] | \(|\.?$)/;

export function Advice({ text }: { text: string }) {
  return (
    <span class="quiet">
      Action:{" "}
      {visible(text)
        .split(COMMAND)
        .map((part, index) => (index % 2 ? <Command text={part} /> : part))}
    </span>
  );
}

type ProblemsProps = { of: ClusterStatus; isOnNodes?: boolean };

export function Problems({ of: { problems }, isOnNodes }: ProblemsProps) {
  if (problems.length === 0) return null;
  return (
    <ul class="problems">
      {problems.map(({ code, severity, what, impact, response, action, consequences }) => {
        const [section, manual] = TOPICS[code] ?? TOPICS.unknown;
        const place = section === "nodes" ? { page: "nodes" } : { page: "advanced", section };
        const isCritical = severity === "critical";
        return (
          <li key={what}>
            {isCritical ? <CircleAlert class="bad" /> : <TriangleAlert class="warning" />}
            <div class="grow">
              <strong class={isCritical ? "bad" : "warning"}>
                {isCritical ? "Critical" : "Warning"}
              </strong>
              : <Name of={what} />
              <br />
              {(impact || response) && (
                <>
                  {visible(`${impact} ${response}`.trim())}
                  <br />
                </>
              )}
              <Advice text={action} />
              {!!consequences?.length && (
                <details class="quiet">
                  <summary>{count(consequences.length, "consequence")}</summary>
                  {consequences.map((it) => (
                    <div>
                      <Name of={it.what} />
                    </div>
                  ))}
                </details>
              )}
            </div>
            <span class="row">
              {!(isOnNodes && section === "nodes") && (
                <a class="button plain" href={address(place)}>
                  Show {section}
                </a>
              )}
              {LACK_OF_SPACE.includes(code) && (
                <a class="button plain" href="#/space">
                  Show space
                </a>
              )}
              <a class="button plain" href={`docs/${manual}`} target="_blank">
                How to fix it
              </a>
            </span>
          </li>
        );
      })}
    </ul>
  );
}
