// A choice of programs, and the settings with which the chosen one uses a bucket.

import { useState } from "preact/hooks";
import { CLIENTS, type ClientTarget } from "./clients";
import { Copy } from "./components";

export function ClientSettings({ of: target }: { of: ClientTarget }) {
  const [client, setClient] = useState(CLIENTS[0]!);
  // The examples quote nothing, so a prefix with other characters could become a command.
  const prefix = /^[\w./=-]*$/.test(target.prefix) ? target.prefix : "PREFIX/";
  return (
    <>
      <p>
        <select
          aria-label="Program"
          value={client.name}
          onChange={(event) => setClient(CLIENTS[event.currentTarget.selectedIndex]!)}
        >
          {CLIENTS.map(({ name }) => (
            <option value={name}>{name}</option>
          ))}
        </select>
      </p>
      <Copy text={client.text({ ...target, prefix })} />
    </>
  );
}
