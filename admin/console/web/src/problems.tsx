// What is wrong with the cluster, where to see it, and what to do about it.

import { CircleAlert, TriangleAlert } from "lucide-preact";
import type { ClusterStatus } from "./admin-api";
import { Command, Name } from "./components";
import { visible } from "./format";
import { address } from "./route";

/**
 * By the words of a problem: the section of the page Cluster that shows what it affects, and the
 * part of the manual with its remedy. The first that fits counts, and the last fits all.
 */
const TOPICS: [RegExp, string, string][] = [
  [/^(more than )?(\d+ )?keys? /, "damage", "operations#damage"],
  [/^(the metadata of|besides keys)/, "metadata", "operations#damage"],
  [/paused|^freed blocks/, "workers", "operations#pause-background-work"],
  [/^the clock/, "metadata", "operations#a-clock-that-jumped"],
  [/\bfull\b/, "disks", "disks#growing"],
  [/verified/, "disks", "operations#scrub"],
  [/^disk .* is not in use|one device/, "disks", "disks#replacing-a-disk"],
  [/^disk /, "disks", "operations#replace-a-disk"],
  [/^datanode .* dead/, "datanodes", "operations#replace-a-lost-datanode"],
  [/^datanode |^writes wait/, "datanodes", "operations#restart-a-node"],
  [/misplaced/, "containers", "operations#failure-domains"],
  [/^\d+ container/, "containers", "operations#when-something-is-wrong"],
  [/restore|^metadata was lost/, "metadata", "backup#confirming-a-restore"],
  [/backup/, "workers", "backup#scheduled-backups"],
  [/state file/, "metadata", "operations#a-damaged-state-file"],
  [/two voters|voters at/, "metadata", "operations#from-one-to-three"],
  [/^(om|scm)\b/, "metadata", "operations#replace-a-lost-meta-node"],
  [/^/, "datanodes", "operations#when-something-is-wrong"],
];

/** Splits advice into words and commands, which alternate. */
const COMMAND = /(ferrozone [a-z][^,;]*?)(?=[,;]|\. |\.?$)/;

export function Problems({ of: { problems } }: { of: ClusterStatus }) {
  if (problems.length === 0) return null;
  return (
    <ul class="problems">
      {problems.map(({ severity, what, action }) => {
        const [, section, manual] = TOPICS.find(([words]) => words.test(what))!;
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
              <span class="quiet">
                What to do:{" "}
                {visible(action)
                  .split(COMMAND)
                  .map((part, index) => (index % 2 ? <Command text={part} /> : part))}
              </span>
            </div>
            <span class="row">
              <a class="button plain" href={address({ page: "cluster", section })}>
                Show {section}
              </a>
              {/\bfull\b/.test(what) && (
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
