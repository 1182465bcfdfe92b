// What is wrong with the cluster, and what to do about it.

import type { ClusterStatus } from "./admin-api";
import { Name } from "./components";

export function Problems({ of: { problems } }: { of: ClusterStatus }) {
  if (problems.length === 0) return null;
  return (
    <ul class="problems">
      {problems.map(({ severity, what, action }) => (
        <li key={what}>
          <strong class={severity === "critical" ? "bad" : "warning"}>
            {severity === "critical" ? "Critical" : "Warning"}
          </strong>
          : <Name of={what} />
          <br />
          <span class="quiet">
            What to do: <Name of={action} />
          </span>
        </li>
      ))}
    </ul>
  );
}
