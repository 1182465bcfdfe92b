// Who has used the store in the last minute, and what requests wait for.

import { useState } from "preact/hooks";
import type { Bottlenecks, Caller, TopCallers } from "./admin-api";
import { isDenied } from "./api";
import { Name, Problem, Size } from "./components";
import { Advice } from "./problems";
import { address } from "./route";
import { useFresh } from "./status";

const REFRESH_MS = 5000;
const ROWS = 5;
const MEASURES = {
  requests: ({ traffic }: Caller) => traffic.requests,
  bytes: ({ traffic }: Caller) => traffic.bytes_in + traffic.bytes_out,
  errors: ({ traffic }: Caller) => traffic.errors,
};

export function Bottleneck() {
  const { value } = useFresh<Bottlenecks>("/api/v1/bottlenecks", 2 * REFRESH_MS);
  return value?.found.map(({ what, action }) => (
    <p>
      <strong class="warning">Bottleneck</strong>: <Name of={what} />
      <br />
      <Advice text={action} />
    </p>
  ));
}

export function Callers() {
  const { value, problem } = useFresh<TopCallers>("/api/v1/callers", REFRESH_MS);
  const [by, setBy] = useState<keyof typeof MEASURES>("requests");
  if (problem && !isDenied(problem)) return <Problem of={problem} />;
  if (!value?.callers.access_keys.length) return null;

  const { access_keys, buckets, addresses } = value.callers;
  const lists = { "Access key": access_keys, Bucket: buckets, Address: addresses };
  return (
    <section aria-label="Top callers">
      <h2>Top callers of the last minute</h2>
      <label class="row">
        Ranked by
        <select
          name="ranking"
          value={by}
          onChange={(event) => setBy(event.currentTarget.value as typeof by)}
        >
          {Object.keys(MEASURES).map((name) => (
            <option>{name}</option>
          ))}
        </select>
      </label>
      <div class="callers">
        {Object.entries(lists).map(([title, callers]) => (
          <table>
            <thead>
              <tr>
                <th>{title}</th>
                <th class="number">Requests</th>
                <th class="number">Bytes</th>
                <th class="number">Errors</th>
              </tr>
            </thead>
            <tbody>
              {[...callers]
                .sort((one, other) => MEASURES[by](other) - MEASURES[by](one))
                .slice(0, ROWS)
                .map((caller) => (
                  <tr key={caller.name}>
                    <td class="key">
                      {caller.name ? (
                        <a href={address({ page: "activity", text: caller.name })}>
                          <Name of={caller.name} />
                        </a>
                      ) : (
                        "unsigned"
                      )}{" "}
                      <span class="quiet" title={caller.principal ?? undefined}>
                        {caller.principal?.split(/[:/]/).pop()}
                      </span>
                    </td>
                    <td class="number">{caller.traffic.requests.toLocaleString("en")}</td>
                    <td class="number">
                      <Size bytes={MEASURES.bytes(caller)} />
                    </td>
                    <td class="number">{caller.traffic.errors.toLocaleString("en")}</td>
                  </tr>
                ))}
            </tbody>
          </table>
        ))}
      </div>
    </section>
  );
}
