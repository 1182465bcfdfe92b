// The targets of events and replication, with the lag and the last error of each bucket.

import type { SubscriptionStatus, TargetInfo } from "./admin-api";
import { Command, Name } from "./components";
import { duration } from "./format";

/** Returns whether a target gets the problems of the store, and no events. */
export function getsAlerts({ format }: TargetInfo["settings"]): boolean {
  return format === "ntfy" || format === "slack";
}

export function state(status: SubscriptionStatus) {
  const { last_error, is_comparing, pending, failures, dropped, was_reached } = status;
  if (last_error) return "Failing";
  if (is_comparing) return "Comparing all objects";
  if (pending > 0) return "Sending";
  if (failures + dropped > 0) return "Incomplete";
  return was_reached ? "Up to date" : "Not tried yet";
}

/** The section of the page Advanced. */
export function Targets({ of: targets }: { of: TargetInfo[] }) {
  return (
    <>
      <h2 id="targets">Targets</h2>
      <p class="quiet">
        They get alerts, or the events and the replicas of buckets. In a terminal:{" "}
        <Command text="ferrozone admin target list" />
      </p>
      <div class="wide" tabIndex={0} role="region" aria-label="Targets">
        <table>
          <thead>
            <tr>
              <th>Target</th>
              <th class="extra">Kind</th>
              <th>Bucket</th>
              <th>State</th>
              <th class="number extra">Waiting</th>
              <th class="number">Lag</th>
              <th class="number extra">Failed</th>
              <th class="number extra">Dropped</th>
              <th>Last error</th>
            </tr>
          </thead>
          <tbody>
            {targets.flatMap(({ name, settings, subscriptions }) =>
              (subscriptions.length > 0 ? subscriptions : [undefined]).map((bucket) => (
                <tr key={`${name} ${bucket?.id}`}>
                  <td>
                    <Name of={name} />
                  </td>
                  <td class="extra">{settings.kind}</td>
                  <td>{bucket?.bucket}</td>
                  <td>
                    {bucket ? state(bucket) : getsAlerts(settings) ? "Gets alerts" : "Not used"}
                  </td>
                  <td class="number extra">{bucket?.pending.toLocaleString("en")}</td>
                  <td class="number">{bucket && duration(bucket.lag_ms)}</td>
                  <td class="number extra">{bucket?.failures.toLocaleString("en")}</td>
                  <td class="number extra">{bucket?.dropped.toLocaleString("en")}</td>
                  <td>{bucket?.last_error && <Name of={bucket.last_error} />}</td>
                </tr>
              )),
            )}
          </tbody>
        </table>
      </div>
    </>
  );
}
