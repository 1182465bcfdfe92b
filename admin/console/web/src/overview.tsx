// Is the store healthy? One sentence, then what it rests on.

import { CircleAlert, CircleCheck, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Activity, ClusterStatus } from "./admin-api";
import { summary } from "./activity";
import type { Account } from "./api";
import { Charts, charts, useHistory } from "./charts";
import { Conversion, codeOf } from "./coding";
import { ago, count, size } from "./format";
import { Command, Copy, Name, Problem, Size, Time } from "./components";
import { silentGroups } from "./om-groups";
import { Problems } from "./problems";
import { LargestBuckets } from "./space";
import { failures, isWorking, stateOf, useStatus } from "./status";

/** The size of each bucket costs a request, so the overview leaves more to the page Space. */
const BUCKETS_MAX = 200;
/** A shorter time says too little about how fast the disks fill up. */
const TREND_MS_MIN = 6 * 3_600_000;
const DAY_MS = 24 * 3_600_000;

export function Overview({ user }: { user: Account }) {
  const { status, asOf, problem } = useStatus();
  const hour = useHistory("hour");
  const day = useHistory("day");
  if (!status)
    return <>{problem ? <Problem of={problem} /> : <p class="quiet">Asking the cluster</p>}</>;

  const { om, datanodes, problems, repair, coding, tolerance, disks } = status;
  const { raw_bytes: capacity, raw_free_bytes: free } = disks;
  const explained = coding?.stored.reduce((sum, stored) => sum + stored.raw_bytes, 0);
  const foreign = capacity - free - (explained ?? Infinity);
  const code = codeOf(coding?.code);
  const worst = problems[0]?.severity;
  return (
    <div class="page">
      <h1>
        {problem ? (
          <span class="bad">No answer from the server.</span>
        ) : (
          <>
            <span class={worst === "critical" ? "bad" : worst ? "warning" : "good"}>
              {worst === "critical" ? <CircleAlert /> : worst ? <TriangleAlert /> : <CircleCheck />}
              {verdict(status)}
            </span>{" "}
            {silentGroups(status.om_groups)} {failures(disks)}{" "}
            {tolerance && `${tolerance.sentence}; ${size(tolerance.usable_free_bytes)} usable.`}
          </>
        )}
      </h1>
      <p class="quiet">
        As of <Time at={asOf} />. In a terminal: <Command text="ferrozone status" />
      </p>
      <Problem of={problem} />
      <Problems of={status} />
      <div class="figures">
        {om && (
          <Figure name="Used" href="#/space" value={<Size bytes={om.bytes} />}>
            {om.deletion_bytes > 0 ? (
              <>
                and <Size bytes={om.deletion_bytes} /> deleted, not yet free
              </>
            ) : (
              "by objects"
            )}
            {om.snapshot_bytes > 0 && (
              <div>
                and <Size bytes={om.snapshot_bytes} /> only in snapshots
              </div>
            )}
          </Figure>
        )}
        {tolerance && (
          <Figure
            name="Usable"
            href="#/cluster?section=disks"
            value={<Size bytes={tolerance.usable_free_bytes} />}
          >
            free for objects, of <Size bytes={tolerance.usable_bytes} />
          </Figure>
        )}
        <Figure name="Free" href="#/cluster?section=disks" value={<Size bytes={free} />}>
          of <Size bytes={capacity} /> raw space
          <progress max={capacity || 1} value={capacity - free} aria-label="Used space" />
        </Figure>
        {om && <Figure name="Objects" href="#/objects" value={om.keys.toLocaleString("en")} />}
        {om && <Figure name="Buckets" href="#/objects" value={om.buckets.toLocaleString("en")} />}
        <Figure name="Disks" href="#/cluster?section=disks" value={disks.count}>
          {disks.failed > 0 ? (
            <span class="bad">{disks.failed} failed</span>
          ) : (
            `on ${count(datanodes.length, "datanode")}`
          )}
        </Figure>
        {code && (
          <Figure name="Erasure code" href="#/cluster?section=coding" value={code.name}>
            {code.data} data and {code.shards - code.data} parity shards
          </Figure>
        )}
      </div>
      {status.summary && <p>{status.summary}</p>}
      {coding && <Conversion of={coding} />}
      <p class="quiet">
        <Trend day={day.value} />{" "}
        {foreign > capacity / 10 && (
          <>
            Other files on these disks take <Size bytes={foreign} />.
          </>
        )}
      </p>
      {user.is_operator && om?.keys === 0 && <FirstSteps url={user.s3_url} />}
      {om && om.buckets <= BUCKETS_MAX && <LargestBuckets />}
      {hour.value && <LastHour hour={hour.value} />}
      <h2>{count(datanodes.length, "datanode")}</h2>
      <table>
        <thead>
          <tr>
            <th>Name</th>
            <th>State</th>
            <th class="number extra">Containers</th>
            <th class="number">Disks</th>
            <th class="number">Free</th>
          </tr>
        </thead>
        <tbody>
          {datanodes.map((datanode) => (
            <tr key={datanode.datanode.id}>
              <td>
                <Name of={datanode.node || datanode.datanode.id} />
              </td>
              <td class={isWorking(datanode) ? "good" : "bad"}>{stateOf(datanode)}</td>
              <td class="number extra">{datanode.containers}</td>
              <td class="number">
                {datanode.disks.length}
                {datanode.disks.some((disk) => disk.is_failed) && (
                  <span class="bad">
                    {" "}
                    (failed: {datanode.disks.filter((disk) => disk.is_failed).length})
                  </span>
                )}
              </td>
              <td class="number">
                <Size
                  bytes={datanode.disks.reduce(
                    (sum, disk) => sum + (disk.is_failed ? 0 : disk.available_bytes),
                    0,
                  )}
                />
              </td>
            </tr>
          ))}
        </tbody>
      </table>
      {!!repair?.copies.length && <p>{count(repair.copies.length, "container")} being copied.</p>}
    </div>
  );
}

type FigureProps = {
  name: string;
  href: string;
  value: ComponentChildren;
  children?: ComponentChildren;
};

/** A main number, which leads to its details. */
function Figure({ name, href, value, children }: FigureProps) {
  return (
    <a href={href}>
      <span class="quiet">{name}</span>
      <strong>{value}</strong>
      <span class="quiet">{children}</span>
    </a>
  );
}

/** One sentence for the state of the store. */
function verdict({ problems, om, repair, damage }: ClusterStatus): string {
  if (problems.length === 0) return "Healthy.";
  if (problems[0]!.severity === "warning") return "Works, but needs care.";
  if (om && repair?.missing === 0 && !damage) return "Needs care now.";
  const isReadable =
    om &&
    repair?.missing === 0 &&
    damage?.unreadable_keys.length === 0 &&
    !damage.unreachable?.keys.length &&
    !damage.rows.count;
  return isReadable
    ? "Not everything can be written. All data can be read."
    : "Some data cannot be read.";
}

/**
 * Says when the disks are full if they go on filling up as today. Nothing if that is far away or
 * not known.
 */
function Trend({ day }: { day?: Activity }) {
  const known = day?.periods.filter(({ used_bytes }) => used_bytes !== null) ?? [];
  const [first, last] = [known[0], known.at(-1)];
  if (!first || !last || last.start_ms - first.start_ms < TREND_MS_MIN) return null;
  const days = (last.start_ms - first.start_ms) / DAY_MS;
  const growth = (last.used_bytes! - first.used_bytes!) / days;
  const left = growth > 0 ? (last.capacity_bytes! - last.used_bytes!) / growth : Infinity;
  if (left > 365) return null;
  return (
    <span class={left < 14 ? "warning" : ""}>
      Full in {left < 1 ? "less than a day" : `about ${count(Math.round(left), "day")}`} if it goes
      on as today.
    </span>
  );
}

/** Small charts, and what happened lately. */
function LastHour({ hour }: { hour: Activity }) {
  const { requests, errors, latency } = charts(hour.period_ms);
  const { client_errors, server_errors } = hour.total;
  return (
    <>
      <h2>Recent activity</h2>
      <p>
        {summary(hour)}{" "}
        {server_errors > 0 && <a href="#/activity?status=5xx">Show server errors</a>}{" "}
        {client_errors > 0 && (
          <a href="#/activity?status=4xx">Show {count(client_errors, "client error")}</a>
        )}
      </p>
      {hour.total.requests > 0 && hour.periods.length > 1 && (
        <Charts of={[requests, errors, latency]} periods={hour.periods} beside />
      )}
      <p class="quiet">
        {hour.gateways.map(({ name, since_ms }) => (
          <span key={name}>
            <Name of={name === "this server" ? "The server" : `Gateway ${name}`} /> started{" "}
            {ago(new Date(since_ms))}.{" "}
          </span>
        ))}
      </p>
    </>
  );
}

function FirstSteps({ url }: { url: string }) {
  return (
    <>
      <h2>First steps</h2>
      <ol class="steps">
        <li>
          Make a bucket
          <Copy text="ferrozone mb s3://demo" />
        </li>
        <li>
          Store a file, or drop it on <a href="#/objects">a bucket’s page</a>
          <Copy text="ferrozone cp README.md s3://demo/" />
        </li>
        <li>
          Use any other S3 client at <code>{url}</code>
          <Copy text={'eval "$(ferrozone env)"'} />
        </li>
        <li>
          Give an app <a href="#/keys?setting=new">a key for one bucket</a>
        </li>
      </ol>
    </>
  );
}
