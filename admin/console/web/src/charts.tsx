// What the gateways did over time, and small charts of it that share one time axis.

import { useState } from "preact/hooks";
import type { Activity, ActivityPeriod } from "./admin-api";
import { exact, size } from "./format";
import { useFresh } from "./status";

const HOUR_MS = 3_600_000;

/** The last hour, or the last day if the gateways have run for longer than an hour. */
export function useHistory(span: "hour" | "day") {
  return useFresh<Activity>(`/api/v1/activity?span=${span}`, span === "hour" ? 10_000 : 60_000);
}

export function isYoung(history: Activity): boolean {
  return history.now_ms - history.since_ms < HOUR_MS;
}

type Line = {
  name: string;
  tone?: "bad" | "warning";
  value: (period: ActivityPeriod) => number | null;
};
type Chart = {
  title: string;
  about?: string;
  lines: Line[];
  format: (value: number) => string;
  /** Returns the top of the y axis for the highest value. It and its half are round numbers. */
  top: (highest: number) => number;
};

/** Returns the first of 1, 2, 4, 6, 10, 20 ... that is at least `value`. */
function roundUp(value: number): number {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 4, 6, 10].find((step) => step * power >= value)!;
}

const perSecond = (value: number) => `${value.toFixed(value < 10 ? 1 : 0)}/s`;
/** `3.4 ms` from microseconds. */
export const duration = (us: number) =>
  us < 1_000_000
    ? `${(us / 1000).toFixed(us < 10_000 ? 1 : 0)} ms`
    : `${(us / 1_000_000).toFixed(1)} s`;

/** Charts of periods with this length. */
export function charts(period_ms: number): {
  [name in "requests" | "errors" | "latency" | "bytes"]: Chart;
} {
  const seconds = period_ms / 1000;
  return {
    requests: {
      title: "Requests",
      format: perSecond,
      top: (highest) => roundUp(Math.max(highest, 0.2)),
      lines: [{ name: "", value: ({ requests }) => requests / seconds }],
    },
    errors: {
      title: "Errors",
      format: (value) => value.toLocaleString("en"),
      top: (highest) => roundUp(Math.max(highest, 2)),
      lines: [
        { name: "client (4xx)", tone: "warning", value: ({ client_errors }) => client_errors },
        { name: "server (5xx)", tone: "bad", value: ({ server_errors }) => server_errors },
      ],
    },
    latency: {
      title: "Latency (p99)",
      about: "99 of 100 requests received their first byte within this time.",
      format: duration,
      top: (highest) => roundUp(Math.max(highest, 1000)),
      lines: ["read", "write"].map((kind) => ({
        name: kind,
        value: ({ latency }) => latency[kind]?.p99_us ?? null,
      })),
    },
    bytes: {
      title: "Data",
      format: (value) => `${size(value)}/s`,
      top: (highest) => 2 ** Math.ceil(Math.log2(Math.max(highest, 1024))),
      lines: [
        { name: "in", value: ({ bytes_in }) => bytes_in / seconds },
        { name: "out", value: ({ bytes_out }) => bytes_out / seconds },
      ],
    },
  };
}

/** Charts under or beside one another. Pointing at one shows the values of that time in all. */
export function Charts({
  of: shown,
  periods,
  beside,
}: {
  of: Chart[];
  periods: ActivityPeriod[];
  beside?: boolean;
}) {
  const [pointed, setPointed] = useState<number>();
  const point = (event: PointerEvent) => {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    const part = (event.clientX - box.left) / box.width;
    setPointed(Math.min(periods.length - 1, Math.max(0, Math.round(part * (periods.length - 1)))));
  };
  const index = pointed !== undefined && pointed < periods.length ? pointed : undefined;
  const last = periods.length - 1;
  const marks = (beside || last < 20 ? [0, 1] : [0, 0.25, 0.5, 0.75, 1]).map(
    (part) => periods[Math.round(part * last)]!.start_ms,
  );
  return (
    <div class={beside ? "charts beside" : "charts"} onPointerLeave={() => setPointed(undefined)}>
      {shown.map((chart) => (
        <figure key={chart.title}>
          <Drawing chart={chart} periods={periods} index={index} onPoint={point} />
          <div class="axis quiet">
            {index === undefined
              ? marks.map((time) => <span key={time}>{exact(new Date(time)).slice(11, 16)}</span>)
              : `From ${exact(new Date(periods[index]!.start_ms)).slice(11)}`}
          </div>
        </figure>
      ))}
      <details>
        <summary class="quiet">Show as a table</summary>
        <Table charts={shown} periods={periods} />
      </details>
    </div>
  );
}

type DrawingProps = {
  chart: Chart;
  periods: ActivityPeriod[];
  index?: number;
  onPoint: (event: PointerEvent) => void;
};

function Drawing({ chart, periods, index, onPoint }: DrawingProps) {
  const values = chart.lines.map((line) => periods.map(line.value));
  const top = chart.top(Math.max(0, ...values.flat().map(Number)));
  const width = Math.max(1, periods.length - 1);
  const label = (values: (number | null)[]) => {
    if (index !== undefined) return values[index] == null ? "none" : chart.format(values[index]);
    const known = values.filter((value) => value !== null);
    return known.some((value) => value > 0) ? `up to ${chart.format(Math.max(...known))}` : "none";
  };
  // Colours of states are for errors that happened.
  const look = (line: number) =>
    `line${line} ${values[line]!.some((value) => value) ? (chart.lines[line]!.tone ?? "") : ""}`;
  return (
    <>
      <figcaption>
        <span title={chart.about}>{chart.title}</span>{" "}
        {chart.lines.map(({ name }, line) => (
          <>
            <span key={name} class={`label ${look(line)}`}>
              {name} {label(values[line]!)}
            </span>{" "}
          </>
        ))}
      </figcaption>
      <div class="plot">
        <div class="y-axis quiet" aria-hidden="true">
          {[top, top / 2, 0].map((value) => (
            <span>{value ? chart.format(value) : 0}</span>
          ))}
        </div>
        <svg
          viewBox={`0 0 ${width} 100`}
          preserveAspectRatio="none"
          onPointerMove={onPoint}
          aria-hidden="true"
        >
          <path class="grid" d={`M0 0H${width}M0 50H${width}M0 100H${width}`} />
          {values.map((line, number) => (
            <path key={number} class={look(number)} d={path(line, top)} />
          ))}
          {index !== undefined && <path class="pointer" d={`M${index} 0V100`} />}
        </svg>
      </div>
    </>
  );
}

/** Draws the values that are there. A value between two missing ones is a short dash. */
function path(values: (number | null)[], top: number): string {
  let isDrawing = false;
  return values
    .map((value, index) => {
      if (value === null) {
        isDrawing = false;
        return "";
      }
      const point = `${index} ${(100 - (100 * value) / top).toFixed(1)}`;
      const step = isDrawing ? `L${point}` : `M${point}h0.5`;
      isDrawing = true;
      return step;
    })
    .join("");
}

function Table({ charts, periods }: { charts: Chart[]; periods: ActivityPeriod[] }) {
  const columns = charts.flatMap(({ title, lines, format }) =>
    lines.map((line) => ({ ...line, title, format })),
  );
  // A day has too many periods to read, and most of an idle server's are empty.
  const busy = periods.filter(({ requests }) => requests > 0);
  if (busy.length === 0) return <p class="quiet">No requests in this time.</p>;
  return (
    <div class="wide">
      <table>
        <thead>
          <tr>
            <th>From</th>
            {columns.map(({ title, name }) => (
              <th key={title + name} class="number">
                {title} {name}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {busy.reverse().map((period) => (
            <tr key={period.start_ms}>
              <td>{exact(new Date(period.start_ms))}</td>
              {columns.map(({ title, name, value, format }) => (
                <td key={title + name} class="number">
                  {value(period) === null ? "" : format(value(period)!)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
