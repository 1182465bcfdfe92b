// Is the store healthy? One sentence, then what it rests on.

import { CircleAlert, CircleCheck, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Activity, ClusterStatus, OmOverview, Tolerance } from "./admin-api";
import { summary } from "./activity";
import type { Account } from "./api";
import { Charts, charts, useHistory } from "./charts";
import { Conversion, codeOf } from "./coding";
import { ago, count, size } from "./format";
import { Command, Copy, Name, Problem, Size, Time } from "./components";
import { Rebuild } from "./nodes";
import { silentGroups } from "./om-groups";
import { Problems } from "./problems";
import { LargestBuckets } from "./space";
import { useStatus } from "./status";

/** The size of each bucket costs a request, so the overview leaves more to the page Space. */
const BUCKETS_MAX = 200;
/** A shorter time says too little about how fast the disks fill up. */
const TREND_MS_MIN = 6 * 3_600_000;
const DAY_MS = 24 * 3_600_000;

export function Overview({ user }: { user: Account }) {
  const { status, asOf, problem } = useStatus();
  const hour = useHistory("hour");
  const day = useHistory("day");
  if (!status) return <>{problem ? <Problem of={problem} /> : <p class="quiet">Loading</p>}</>;

  const { om, problems, repair, coding, tolerance, disks } = status;
  const nodes = status.nodes?.filter(({ state }) => state !== "removed") ?? [];
  const down = nodes.filter(({ liveness }) => liveness !== "live").length;
  const code = codeOf(coding?.code);
  const worst = problems[0]?.severity;
  return (
    <div class="page">
      <h1>
        {problem ? (
          <span class="bad">The server is not responding.</span>
        ) : (
          <>
            <span class={worst === "critical" ? "bad" : worst ? "warning" : "good"}>
              {worst === "critical" ? <CircleAlert /> : worst ? <TriangleAlert /> : <CircleCheck />}
              {verdict(status)}
            </span>{" "}
            {silentGroups(status.om_groups)} {tolerance && `${tolerance.sentence}.`}
          </>
        )}
      </h1>
      <p class="quiet">
        As of <Time at={asOf} />. In a terminal: <Command text="ferrozone status" />
      </p>
      <Problem of={problem} />
      <Problems of={status} />
      {repair?.rebuild && <Rebuild {...repair.rebuild} />}
      {tolerance && om && <Capacity of={tolerance} om={om} day={day.value} />}
      <div class="figures">
        {om && <Figure name="Objects" href="#/objects" value={om.keys.toLocaleString("en")} />}
        {om && <Figure name="Buckets" href="#/objects" value={om.buckets.toLocaleString("en")} />}
        {nodes.length > 0 && (
          <Figure name="Nodes" href="#/nodes" value={nodes.length}>
            {down > 0 ? <span class="bad">{down} down</span> : "online"}
          </Figure>
        )}
        {disks.count > 0 && (
          <Figure name="Disks" href="#/nodes" value={disks.count}>
            {disks.failed > 0 && <span class="bad">{disks.failed} failed</span>}
          </Figure>
        )}
        {code && (
          <Figure name="Erasure code" href="#/advanced?section=coding" value={code.name}>
            {code.data} data and {code.shards - code.data} parity shards
          </Figure>
        )}
      </div>
      {coding && <Conversion of={coding} />}
      {user.is_operator && om?.keys === 0 && <FirstSteps url={user.s3_url} />}
      {om && om.buckets <= BUCKETS_MAX && <LargestBuckets />}
      {hour.value && <LastHour hour={hour.value} />}
    </div>
  );
}

/** The space that is left for objects, after replication or erasure coding. */
function Capacity({ of: tolerance, om, day }: { of: Tolerance; om: OmOverview; day?: Activity }) {
  const { usable_bytes: total, usable_free_bytes: free } = tolerance;
  const parts = [
    `Objects use ${size(om.bytes)}`,
    om.snapshot_bytes > 0 && `snapshots ${size(om.snapshot_bytes)}`,
    om.deletion_bytes > 0 && `${size(om.deletion_bytes)} of deleted data is not freed yet`,
  ];
  return (
    <section class="capacity" aria-label="Capacity">
      <span>
        <strong>
          <Size bytes={free} />
        </strong>{" "}
        free of <Size bytes={total} />
      </span>
      <progress max={total || 1} value={total - free} aria-label="Used capacity" />
      <span class="quiet">
        {parts.filter(Boolean).join(", ")}. <Trend day={day} />{" "}
        <a href="#/space">Show what uses the space</a>
      </span>
    </section>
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
  if (problems[0]!.severity === "warning") return "Degraded.";
  if (om && repair?.missing === 0 && !damage) return "Critical.";
  const isReadable =
    om &&
    repair?.missing === 0 &&
    damage?.unreadable_keys.length === 0 &&
    !damage.unreachable?.keys.length &&
    !damage.rows.count;
  return isReadable ? "Some writes fail. All data can be read." : "Some data cannot be read.";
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
      Full in {left < 1 ? "less than a day" : `about ${count(Math.round(left), "day")}`} at the
      current rate.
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
          Create a bucket
          <Copy text="ferrozone mb s3://demo" />
        </li>
        <li>
          Upload a file, or drop it on <a href="#/objects">a bucket’s page</a>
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
