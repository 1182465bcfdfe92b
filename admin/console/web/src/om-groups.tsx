// The OM groups that share the buckets of a large cluster.

import type { OmGroupStatus } from "./admin-api";
import { Command, Name } from "./components";

/** Returns a sentence for each group that does not answer. */
export function silentGroups(groups: OmGroupStatus[] = []): string {
  const silent = groups.filter(({ is_founded, overview }) => is_founded && !overview);
  return silent.map(({ id }) => `OM group ${id} is not responding.`).join(" ");
}

function State({ is_founded, is_moving, overview, nodes }: OmGroupStatus) {
  if (!is_founded) return <td class="warning">being created on {nodes.join(", ")}</td>;
  if (!overview) return <td class="bad">not responding</td>;
  return <td class="good">{is_moving ? `moves to ${nodes.join(", ")}` : "answers"}</td>;
}

export function OmGroups({ of: groups }: { of: OmGroupStatus[] }) {
  const figure = (value?: number | null) =>
    value?.toLocaleString("en") ?? <span class="quiet">unknown</span>;
  return (
    <>
      <p class="quiet">
        Each bucket belongs to one OM group. In a terminal:{" "}
        <Command text="ferrozone admin om-group list" />
      </p>
      <div class="wide" tabIndex={0} role="region" aria-label="OM groups">
        <table>
          <thead>
            <tr>
              <th>OM group</th>
              <th>State</th>
              <th class="extra">Nodes</th>
              <th>New buckets</th>
              <th class="number extra">Buckets</th>
              <th class="number">Objects</th>
            </tr>
          </thead>
          <tbody>
            {groups.map((group) => (
              <tr key={group.id}>
                <td>{group.id}</td>
                <State {...group} />
                <td class="extra">
                  <Name of={group.members.join(", ")} />
                </td>
                <td>
                  {group.is_open ? "open" : "closed"}
                  {group.volumes.length > 0 && `, chosen for ${group.volumes.join(", ")}`}
                </td>
                <td class="number extra">{figure(group.buckets)}</td>
                <td class="number">{figure(group.keys)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </>
  );
}
