// What is going on: the numbers of the last day, and the latest requests as they are answered.

import { useEffect, useState } from "preact/hooks";
import type { Activity as History, GatewayRequest, Requests } from "./admin-api";
import { isDenied } from "./api";
import { Bottleneck, Callers } from "./callers";
import { Charts, charts, duration, isYoung, useHistory } from "./charts";
import { count, exact } from "./format";
import { Name, Problem, Size } from "./components";
import { type Route, address } from "./route";
import { useFresh } from "./status";

const REFRESH_MS = 2000;
const SHOWN_MAX = 200;

export function Activity({ place }: { place: Route }) {
  const hour = useHistory("hour");
  const day = useHistory("day");
  const shown = hour.value && isYoung(hour.value) ? hour.value : day.value;
  if (!hour.value || !shown)
    return (
      <>{hour.problem ? <Problem of={hour.problem} /> : <p class="quiet">Loading requests</p>}</>
    );
  const { requests, errors, latency, bytes } = charts(shown.period_ms);
  return (
    <div class="page">
      <h1>{summary(hour.value)}</h1>
      <Problem of={hour.problem} />
      <Bottleneck />
      {hour.value.silent.map((gateway) => (
        <p class="problem" key={gateway}>
          No response from gateway <Name of={gateway} />. Its requests are missing here.
        </p>
      ))}
      <h2>
        {isYoung(hour.value)
          ? `Since the start at ${exact(new Date(hour.value.since_ms)).slice(11, 16)}`
          : "Last 24 hours"}
      </h2>
      {shown.total.requests > 0 && shown.periods.length > 1 ? (
        <Charts of={[requests, errors, latency, bytes]} periods={shown.periods} />
      ) : (
        <p class="quiet">
          Charts of requests, errors, latency and data appear here about 20 seconds after the first
          request.
        </p>
      )}
      <Callers />
      <Latest place={place} />
    </div>
  );
}

/** `1,204 requests in the last hour, no server error.` */
export function summary(hour: History): string {
  const { requests, server_errors } = hour.total;
  const time = isYoung(hour) ? "since the start" : "in the last hour";
  if (requests === 0) return `No requests ${time}.`;
  return `${count(requests, "request")} ${time}, ${server_errors ? count(server_errors, "server error") : "no server error"}.`;
}

function Latest({ place }: { place: Route }) {
  const [isPaused, setPaused] = useState(false);
  const { text = "", status = "", pages = "", request: open } = place;
  const query = new URLSearchParams({
    text,
    status,
    max: String(SHOWN_MAX),
    pages: String(pages !== ""),
  });
  // What one reads must not move away.
  const { value, problem } = useFresh<Requests>(
    `/api/v1/requests?${query}`,
    isPaused || open ? 0 : REFRESH_MS,
  );
  const [typed, setTyped] = useState(text);
  useEffect(() => setTyped(text), [text]);
  // Back leaves the page, and does not take back letter by letter.
  const filter = (changed: Partial<Route>) =>
    location.replace(address({ ...place, ...changed, request: undefined }));
  const requests = value?.requests ?? [];
  if (isDenied(problem)) {
    return (
      <>
        <h2>Latest requests</h2>
        <p class="quiet">
          They name objects and users. To see them, your policy must allow{" "}
          <code>admin:ListRequests</code>.
        </p>
      </>
    );
  }
  return (
    <>
      <h2>Latest requests</h2>
      <div class="row">
        <input
          type="search"
          placeholder="Bucket, key, user, address, error"
          aria-label="Show only requests with all these words"
          value={typed}
          onInput={({ currentTarget: { value } }) => {
            setTyped(value);
            filter({ text: value });
          }}
        />
        <select
          aria-label="Status"
          value={status}
          onChange={(event) => filter({ status: event.currentTarget.value })}
        >
          <option value="">Any status</option>
          <option value="4xx">Client errors (4xx)</option>
          <option value="403">Refused (403)</option>
          <option value="404">Not found (404)</option>
          <option value="5xx">Server errors (5xx)</option>
        </select>
        <label class="row" title="What this console reads to show its pages">
          <input
            type="checkbox"
            checked={pages !== ""}
            onChange={(event) => filter({ pages: event.currentTarget.checked ? "yes" : "" })}
          />
          Also those of this console
        </label>
        <button class="plain" aria-pressed={isPaused} onClick={() => setPaused(!isPaused)}>
          {isPaused ? "Go on" : "Pause"}
        </button>
      </div>
      <Problem of={problem} />
      <div class="wide">
        <table class="requests">
          <thead>
            <tr>
              <th>Time</th>
              <th>Status</th>
              <th>Request</th>
              <th>User</th>
              <th class="number">Took</th>
              <th class="number">In</th>
              <th class="number">Out</th>
            </tr>
          </thead>
          <tbody>
            {requests.map((request) => (
              <Row
                key={request.request_id}
                request={request}
                isOpen={request.request_id === open}
                place={place}
              />
            ))}
          </tbody>
        </table>
      </div>
      {value && requests.length === 0 && (
        <p class="quiet">
          {text || status
            ? "No recent request matches."
            : "No requests yet. They appear here as they complete."}
        </p>
      )}
    </>
  );
}

function Row({
  request,
  isOpen,
  place,
}: {
  request: GatewayRequest;
  isOpen: boolean;
  place: Route;
}) {
  const { request_id, answered_ms, status, error, method, operation, bucket, key } = request;
  const time = exact(new Date(answered_ms));
  return (
    <>
      <tr aria-selected={isOpen}>
        <td>
          <a
            href={address({ ...place, request: isOpen ? undefined : request_id })}
            title={time}
            aria-expanded={isOpen}
          >
            {time.slice(11)}
          </a>
        </td>
        <td class={status >= 500 ? "bad" : status >= 400 ? "warning" : ""}>{status}</td>
        <td class="clip">
          {operation ?? method}{" "}
          <span class="key">{bucket && <Name of={key ? `${bucket}/${key}` : bucket} />}</span>{" "}
          {error && <span class="quiet">{error}</span>}
        </td>
        <td>{request.user ? <Name of={request.user} /> : <span class="quiet">anonymous</span>}</td>
        <td class="number">{duration(request.took_us)}</td>
        <td class="number">{request.bytes_in > 0 && <Size bytes={request.bytes_in} />}</td>
        <td class="number">{request.bytes_out > 0 && <Size bytes={request.bytes_out} />}</td>
      </tr>
      {isOpen && (
        <tr aria-selected="true">
          <td colSpan={7}>
            <Details {...request} />
          </td>
        </tr>
      )}
    </>
  );
}

function Details({
  request_id,
  why,
  method,
  bucket,
  key,
  access_key,
  address: client,
  gateway,
}: GatewayRequest) {
  return (
    <dl>
      {why && <dt>Refused because</dt>}
      {why && (
        <dd>
          <Name of={why} />
        </dd>
      )}
      <dt>Request</dt>
      <dd class="key">
        {method} /<Name of={[bucket, key].filter(Boolean).join("/")} />
      </dd>
      <dt>Request id</dt>
      <dd class="key">{request_id}</dd>
      <dt>Access key</dt>
      <dd class="key">
        {access_key ? <Name of={access_key} /> : "none, or its signature was wrong"}
      </dd>
      <dt>Client</dt>
      <dd>{client ?? "unknown"}</dd>
      <dt>Answered by</dt>
      <dd>{gateway}</dd>
    </dl>
  );
}
