// The background workers of all nodes, and the buttons that pause and resume them.

import { useState } from "preact/hooks";
import type { WorkerInfo, WorkerList } from "./admin-api";
import { admin } from "./api";
import { Command, Name, Problem, Time } from "./components";
import { useFresh } from "./status";

const REFRESH_MS = 2000;

export function Workers({ mayChange, onChange }: { mayChange: boolean; onChange: () => void }) {
  const { value, problem, refresh } = useFresh<WorkerList>("/api/v1/workers", REFRESH_MS);
  const [refusal, setRefusal] = useState<unknown>();
  const [showsAll, setShowsAll] = useState(false);

  const setPaused = async (name: string, is_paused: boolean) => {
    try {
      await admin(`/api/v1/workers/${encodeURIComponent(name)}/paused`, { is_paused }, "PUT");
      setRefusal(undefined);
      refresh();
      onChange();
    } catch (error) {
      setRefusal(error);
    }
  };

  const isShown = (worker: WorkerInfo) => showsAll || !worker.essential || worker.last_error;
  return (
    <>
      <h2 id="workers">Workers</h2>
      <p class="quiet">
        A pause applies to all nodes and survives restarts. In a terminal:{" "}
        <Command text="ferrozone admin workers list" />
      </p>
      <Problem of={problem} />
      <Problem of={refusal} />
      {value && !problem && (
        <div class="wide" tabIndex={0} role="region" aria-label="Workers">
          <table>
            <thead>
              <tr>
                <th>Worker</th>
                <th>Node</th>
                <th>State</th>
                <th class="number extra">Done</th>
                <th class="number extra">Backlog</th>
                <th class="number extra">Rate limit</th>
                <th class="extra">Last turn</th>
                <th class="actions" />
              </tr>
            </thead>
            <tbody>
              {value.workers.filter(isShown).map((worker) => (
                <Row
                  key={`${worker.name} ${worker.node}`}
                  worker={worker}
                  isPaused={value.paused.includes(worker.name)}
                  setPaused={mayChange ? setPaused : undefined}
                />
              ))}
            </tbody>
          </table>
        </div>
      )}
      <p>
        <button onClick={() => setShowsAll(!showsAll)}>
          {showsAll ? "Hide essential workers" : "Show essential workers"}
        </button>
      </p>
    </>
  );
}

function Row(props: {
  worker: WorkerInfo;
  isPaused: boolean;
  /** Undefined if the user may not pause workers. */
  setPaused?: (name: string, isPaused: boolean) => void;
}) {
  const { worker, isPaused, setPaused } = props;
  const verb = isPaused ? "Resume" : "Pause";
  const needsAttention = isPaused || worker.last_error || worker.state === "unknown";
  return (
    <tr>
      <td>{worker.name}</td>
      <td>
        <Name of={worker.node} />
      </td>
      <td class={needsAttention ? "warning" : ""}>
        {worker.state === "unknown" ? "unknown: the node is not responding" : worker.state}
        {worker.last_error && `, last turn failed: ${worker.last_error}`}
      </td>
      <td class="number extra">
        {worker.done.toLocaleString("en")} {worker.unit}
      </td>
      <td class="number extra">{worker.backlog?.toLocaleString("en")}</td>
      <td class="number extra">
        {worker.rate_limit && `${worker.rate_limit.toLocaleString("en")}/s`}
      </td>
      <td class="extra">{worker.last_turn_ms && <Time at={new Date(worker.last_turn_ms)} />}</td>
      <td class="number actions">
        {worker.essential ? (
          <span class="quiet" title={`It cannot be paused, because ${worker.essential}.`}>
            essential
          </span>
        ) : (
          setPaused && (
            <button
              class="plain"
              aria-label={`${verb} ${worker.name}`}
              onClick={() => setPaused(worker.name, !isPaused)}
            >
              {verb}
            </button>
          )
        )}
      </td>
    </tr>
  );
}
