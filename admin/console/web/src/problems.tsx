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
  service_silent: ["nodes", "getting-started/cluster#restore-a-lost-quorum"],
  check_failed: ["metadata", "guides/operations#diagnose-a-problem"],
  no_leader: ["metadata", "getting-started/cluster#restore-a-lost-quorum"],
  voter_silent: ["metadata", "getting-started/cluster#replace-a-node"],
  voter_behind: ["metadata", "guides/monitoring#find-performance-bottlenecks"],
  learner_silent: ["metadata", "getting-started/cluster#replace-a-node"],
  voter_full: ["nodes", "guides/disks#expand-storage-capacity"],
  two_voters: ["metadata", "getting-started/cluster#create-the-cluster"],
  voters_share_node: ["metadata", "getting-started/cluster#create-the-cluster"],
  state_unprotected: ["metadata", "guides/operations#corrupt-metadata-database"],
  state_check_failed: ["metadata", "guides/operations#corrupt-metadata-database"],
  snapshot_failing: ["metadata", "reference/hardware#free-space-for-metadata-rebuilds"],
  metadata_needs_ssd: ["metadata", "reference/hardware#memory-and-metadata-disks"],
  om_group_nearly_full: ["metadata", "reference/hardware#billions-of-objects"],
  om_group_not_founded: ["metadata", "guides/om-groups#add-a-group"],
  om_group_unlisted: ["metadata", "guides/om-groups#back-up-and-recover-groups"],
  clock_jumped: ["metadata", "guides/operations#confirm-the-time-after-a-clock-jump"],
  clock_behind: ["metadata", "guides/operations#confirm-the-time-after-a-clock-jump"],
  datanode_silent: ["nodes", "guides/operations#restart-a-node"],
  datanode_stale: ["nodes", "guides/operations#restart-a-node"],
  node_down: ["nodes", "getting-started/cluster#replace-a-node"],
  node_duplicate: ["nodes", "getting-started/cluster#move-a-disk-to-another-node"],
  datanode_dead: ["nodes", "getting-started/cluster#replace-a-node"],
  datanode_unknown: ["nodes", "guides/operations#restart-a-node"],
  too_few_datanodes: ["nodes", "guides/operations#restart-a-node"],
  disk_failed: ["nodes", "guides/operations#replace-a-disk"],
  disk_failing: ["nodes", "guides/operations#handle-slow-disks-read-errors-and-network-faults"],
  disk_slow: ["nodes", "guides/operations#handle-slow-disks-read-errors-and-network-faults"],
  link_down: ["nodes", "guides/operations#handle-slow-disks-read-errors-and-network-faults"],
  disk_unused: ["nodes", "guides/disks#replace-a-failed-disk"],
  shared_device: ["nodes", "guides/disks#protect-against-unmounted-disks"],
  disk_nearly_full: ["nodes", "guides/disks#expand-storage-capacity"],
  store_full: ["nodes", "guides/disks#expand-storage-capacity"],
  scrub_overdue: ["nodes", "guides/operations#scrub-disks-to-detect-bit-rot"],
  containers_missing: ["containers", "guides/operations#repair-corrupt-or-lost-objects"],
  containers_damaged: ["containers", "guides/operations#repair-corrupt-or-lost-objects"],
  containers_beyond_repair: ["containers", "guides/operations#repair-corrupt-or-lost-objects"],
  containers_under_replicated: [
    "containers",
    "guides/monitoring#identify-a-failed-disk-by-serial-number",
  ],
  containers_misplaced: [
    "containers",
    "guides/operations#configure-failure-domains-and-rack-awareness",
  ],
  containers_unconfirmed: ["containers", "guides/operations#restart-a-node"],
  keys_unreadable: ["damage", "guides/operations#repair-corrupt-or-lost-objects"],
  keys_unreachable: ["damage", "guides/operations#repair-corrupt-or-lost-objects"],
  keys_at_risk: ["damage", "guides/operations#repair-corrupt-or-lost-objects"],
  key_rows_damaged: ["metadata", "guides/operations#repair-corrupt-or-lost-objects"],
  rows_damaged: ["metadata", "guides/operations#repair-corrupt-or-lost-objects"],
  worker_paused: ["workers", "guides/operations#pause-background-work"],
  pause_unknown: ["workers", "guides/operations#pause-background-work"],
  deletion_late: ["workers", "guides/operations#pause-background-work"],
  lifecycle_late: ["workers", "reference/hardware#background-scans"],
  metadata_lost: ["metadata", "guides/recovery#open-the-store-and-confirm-the-recovery"],
  metadata_rolled_back: ["metadata", "guides/recovery#recover-from-rolled-back-metadata"],
  store_closed: ["metadata", "guides/recovery#open-the-store-and-confirm-the-recovery"],
  restore_unconfirmed: ["metadata", "guides/recovery#open-the-store-and-confirm-the-recovery"],
  backup_failing: ["workers", "guides/backup#scheduled-backups"],
  backup_overdue: ["workers", "guides/backup#scheduled-backups"],
  upgrade_not_finalized: ["metadata", "guides/operations#upgrade-to-a-new-version"],
  target_failing: ["targets", "guides/events#when-a-target-fails"],
  target_behind: ["targets", "guides/events#when-a-target-fails"],
  changes_undelivered: ["targets", "guides/events#when-a-target-fails"],
  events_dropped: ["targets", "guides/events#when-a-target-fails"],
  upgrade_required: ["metadata", "guides/operations#upgrade-to-a-new-version"],
  key_rotation_unfinished: ["metadata", "guides/key-rotation"],
  access_log_failing: ["workers", "guides/operations#view-recent-requests-and-the-request-log"],
  vault_token_failing: ["workers", "guides/encryption#use-hashicorp-vault-or-openbao-as-the-kms"],
  abandoned_uploads: ["workers", "guides/lifecycle"],
  provisioning_conflict: ["metadata", "guides/provisioning#handle-errors-and-conflicts"],
  alerts_failing: ["targets", "guides/monitoring#send-alerts-to-ntfy-slack-or-mattermost"],
  certificate_expiring: ["nodes", "guides/tls#renew-a-certificate-without-a-restart"],
  certificate_invalid: ["nodes", "guides/tls#renew-a-certificate-without-a-restart"],
  certificate_reload_failed: ["nodes", "guides/tls#renew-a-certificate-without-a-restart"],
  unknown: ["datanodes", "reference/admin-codes#problems"],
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
