// The cluster's erasure code: how data is stored, what may fail, and the progress of a conversion.

import type { CodingInfo, Replication } from "./admin-api";
import { Command, Size } from "./components";
import { count } from "./format";

/** The numbers of data shards and of all shards of a code. */
export type Code = { name: string; data: number; shards: number };

/** Returns the code that a name such as `rs-4-2` stands for, or nothing for plain replicas. */
export function codeOf(name?: string | null): Code | undefined {
  const found = name?.match(/^rs-(\d+)-(\d+)$/);
  if (!found) return undefined;
  return { name: found[0], data: Number(found[1]), shards: Number(found[1]) + Number(found[2]) };
}

/** `3 replicas`, `rs-4-2`. */
function storedAs(replication: Replication): string {
  return codeOf(replication)?.name ?? count(replication === "Three" ? 3 : 1, "replica");
}

/** Says how much is still to be converted, and why coding waits. Nothing if all is done. */
export function Conversion({ of: coding }: { of: CodingInfo }) {
  const { code, hold, stored, waiting_bytes, waiting_containers, converting_containers } = coding;
  const done = stored.find(({ replication }) => replication === code)?.data_bytes ?? 0;
  return (
    <>
      {hold && <p class="warning">Erasure coding is on hold: {hold}.</p>}
      {waiting_containers > 0 && (
        <p class="row">
          <span>
            {count(waiting_containers, "container")} with <Size bytes={waiting_bytes} /> to convert
            to {code}, {converting_containers} of them now.
          </span>
          <progress max={done + waiting_bytes || 1} value={done} aria-label="Converted data" />
        </p>
      )}
    </>
  );
}

function choiceText({ choice, code: name, recommended_code }: CodingInfo): string {
  const code = codeOf(name);
  if (choice === "off") return "Erasure coding is off. Existing erasure-coded data is unchanged.";
  if (!code && recommended_code) {
    return `New data keeps its replicas. The code ${recommended_code} would save space, but cannot be undone.`;
  }
  if (!code) return "New data keeps its replicas, because there are too few disks or nodes.";
  const chosen = choice === "auto" ? ", chosen automatically" : "";
  return `The code is ${code.name}${chosen}: any ${code.data} of ${code.shards} shards are enough to read.`;
}

/** The section of the page Advanced. */
export function Coding({ of: coding }: { of: CodingInfo }) {
  return (
    <>
      <h2 id="coding">Erasure coding</h2>
      <p>
        {choiceText(coding)} <Size bytes={coding.raw_free_bytes} /> of{" "}
        <Size bytes={coding.raw_bytes} /> raw space is free.
      </p>
      <Conversion of={coding} />
      {coding.stored.length > 0 && (
        <div class="wide" tabIndex={0} role="region" aria-label="Stored data">
          <table>
            <thead>
              <tr>
                <th>Stored as</th>
                <th class="number extra">Containers</th>
                <th class="number">Data</th>
                <th class="number">Raw space</th>
                <th class="number">Bytes per byte</th>
                <th class="number">Disk failures tolerated</th>
                <th class="number">Node failures tolerated</th>
              </tr>
            </thead>
            <tbody>
              {coding.stored.map((stored) => (
                <tr key={stored.replication}>
                  <td>{storedAs(stored.replication)}</td>
                  <td class="number extra">{stored.containers.toLocaleString("en")}</td>
                  <td class="number">
                    <Size bytes={stored.data_bytes} />
                  </td>
                  <td class="number">
                    <Size bytes={stored.raw_bytes} />
                  </td>
                  <td class="number">
                    {stored.data_bytes > 0 && (stored.raw_bytes / stored.data_bytes).toFixed(2)}
                  </td>
                  <td class="number">{stored.disk_losses}</td>
                  <td class="number">{stored.node_losses}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      <p class="quiet">
        In a terminal: <Command text="ferrozone admin coding status" />
      </p>
    </>
  );
}
