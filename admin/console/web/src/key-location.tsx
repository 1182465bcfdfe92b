// "Where is it?": from a key to its blocks, containers, datanodes and disks, with the health of
// each replica, and one sentence about what may fail. Only operators may see this.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { BlockLocation, KeyLocation, ReplicaInfo } from "./admin-api";
import { Failure, admin } from "./api";
import { byName, count, joined, size, quoted } from "./format";
import { Command, Name, Problem, Size } from "./components";
import type { Route } from "./route";
import { BucketHead } from "./setting";
import { liveness } from "./status";

/** Boxes in a column. The table below the drawing has everything. */
const BOXES_MAX = 24;
/**
 * Pages of blocks that are read. Each has at least a thousand blocks or so, which is more than one
 * wants to see.
 */
const PAGES_MAX = 20;
/** The four columns fill a window up to this width in pixels. */
const WIDTH_PX_MAX = 1160;
/** In a narrower one, such as that of a phone, names take two lines. */
const WIDTH_PX_MIN = 640;
const GAP_PX = 12;
const LINE_PX_MAX = 16;
/** The width of a line that carries nothing. */
const BROKEN_PX = 2;

/** Consecutive blocks in the same container. */
type BlockRun = {
  start: number;
  length: number;
  blocks: number;
  container: number;
  replicas: ReplicaInfo[];
};

/** Says why a replica cannot be read, or nothing if it can. */
export function trouble(replica: ReplicaInfo): string {
  if (replica.is_unhealthy) return "damaged";
  if (replica.state !== "valid") return replica.state;
  return replica.liveness === "live" ? "" : liveness(replica.liveness);
}

function nameOf(replica: ReplicaInfo): string {
  return replica.node || replica.datanode.slice(0, 8);
}

function runsOf(blocks: BlockLocation[]): BlockRun[] {
  const runs: BlockRun[] = [];
  for (const { start, length, container, replicas } of blocks) {
    const last = runs[runs.length - 1];
    if (last?.container === container) {
      last.length += length;
      last.blocks += 1;
    } else {
      runs.push({
        start,
        length,
        blocks: 1,
        container,
        replicas: replicas.sort((a, b) => byName(nameOf(a), nameOf(b))),
      });
    }
  }
  return runs;
}

/** Says whether the object can be read, and what may fail before it cannot. */
export function verdict(runs: BlockRun[]): { isReadable: boolean; text: string } {
  const good = runs.map((run) => [
    ...new Set(run.replicas.filter((replica) => !trouble(replica)).map(nameOf)),
  ]);
  const fewest = good.reduce(
    (least, names) => (names.length < least.length ? names : least),
    good[0] ?? [],
  );
  if (runs.length === 0) return { isReadable: true, text: "Empty, so there is nothing to lose." };
  // Damage is known by container, so it may be in other keys or in other chunks on each replica.
  const answers = (replica: ReplicaInfo) => !trouble({ ...replica, is_unhealthy: false });
  if (fewest.length === 0 && runs.every((run) => run.replicas.some(answers)))
    return {
      isReadable: false,
      text: "A container with a part of it has no intact replica. The page Cluster names the keys that are affected.",
    };
  if (fewest.length === 0)
    return { isReadable: false, text: "Not readable now: no datanode with a part of it answers." };
  if (fewest.length === 1)
    return { isReadable: true, text: `Readable, but not without datanode ${fewest[0]}.` };
  const areSame = good.every((names) => names.join() === fewest.join());
  const number =
    fewest.length === 2 ? "one" : fewest.length === 3 ? "two" : String(fewest.length - 1);
  return {
    isReadable: true,
    text: `Readable. Any ${number} of ${areSame ? `datanodes ${joined(fewest)}` : "its datanodes"} may fail.`,
  };
}

export function Where({ place }: { place: Route }) {
  const { bucket = "", key = "" } = place;
  const [blocks, setBlocks] = useState<BlockLocation[]>();
  const [isCut, setCut] = useState(false);
  const [problem, setProblem] = useState<unknown>();
  useEffect(() => {
    const load = async () => {
      const all: BlockLocation[] = [];
      let from: number | null = 0;
      for (let page = 0; from !== null && page < PAGES_MAX; page += 1) {
        const query = new URLSearchParams({ bucket, key, from: String(from) });
        const found: KeyLocation = await admin(`/api/v1/where?${query}`);
        all.push(...found.blocks);
        from = found.next_from;
      }
      setCut(from !== null);
      setBlocks(all);
    };
    load().catch((error) => {
      const isForbidden = error instanceof Failure && [401, 403].includes(error.status);
      setProblem(isForbidden ? "Only the root user may see where objects are." : error);
    });
  }, [bucket, key]);
  const runs = useMemo(() => runsOf(blocks ?? []), [blocks]);
  const { isReadable, text } = verdict(runs);
  const folder = key.slice(0, key.lastIndexOf("/") + 1);
  return (
    <div class="page">
      <BucketHead bucket={bucket} page="where" prefix={folder} name={key.slice(folder.length)} />
      <Problem of={problem} />
      {!blocks && !problem && <p class="quiet">Asking the cluster</p>}
      {blocks && !problem && (
        <>
          <p class={isReadable ? "verdict" : "verdict bad"}>{text}</p>
          <p class="quiet long">
            In a terminal:{" "}
            <Command text={`ferrozone admin where ${quoted(`s3://${bucket}/${key}`)}`} />
          </p>
          {isCut && (
            <p>
              This object has very many blocks. Only the first {count(blocks.length, "block")} are
              shown.
            </p>
          )}
          {runs.length > 0 && <Drawing name={key} runs={runs} />}
          <Table runs={runs} />
        </>
      )}
    </div>
  );
}

/** `reason` says why what the box holds cannot be read. */
type Box = {
  id: string;
  column: number;
  title: string;
  detail: string;
  row: number;
  reason?: string;
};
type Line = { from: string; to: string; bytes: number; isBroken: boolean };

/** Makes the boxes and lines of the drawing. */
function graph(name: string, runs: BlockRun[]) {
  const boxes = new Map<string, Box>();
  const rows = [0, 0, 0, 0];
  const lines = new Map<string, Line>();
  const box = (id: string, column: number, title: string, detail: string, reason?: string) => {
    if (!boxes.has(id)) boxes.set(id, { id, column, title, detail, reason, row: rows[column]!++ });
  };
  const line = (from: string, to: string, bytes: number, isBroken = false) => {
    const known = lines.get(`${from} ${to}`);
    if (known) known.bytes += bytes;
    else lines.set(`${from} ${to}`, { from, to, bytes, isBroken });
  };
  const total = runs.reduce((sum, run) => sum + run.length, 0);
  box("key", 0, name.split("/").pop() || name, size(total));
  for (const [index, run] of runs.slice(0, BOXES_MAX).entries()) {
    const [block, container] = [`block ${index}`, `container ${run.container}`];
    box(block, 1, count(run.blocks, "block"), `${size(run.length)} from ${size(run.start)}`);
    box(container, 2, `Container ${run.container}`, count(run.replicas.length, "replica"));
    line("key", block, run.length);
    line(block, container, run.length);
    for (const replica of run.replicas) {
      const disk = `disk ${replica.datanode} ${replica.disk}`;
      box(
        disk,
        3,
        nameOf(replica),
        replica.disk.split("/").pop() || "disk not known",
        trouble(replica),
      );
      line(container, disk, run.length, trouble(replica) !== "");
    }
  }
  return {
    boxes: [...boxes.values()],
    lines: [...lines.values()],
    total,
    height: Math.max(...rows),
  };
}

function Drawing({ name, runs }: { name: string; runs: BlockRun[] }) {
  const [lit, setLit] = useState("");
  const { boxes, lines, total, height } = useMemo(() => graph(name, runs), [name, runs]);
  const path = useMemo(() => pathOf(lit, lines), [lit, lines]);
  const area = useRef<HTMLDivElement>(null);
  const [space, setSpace] = useState(0);
  useEffect(() => {
    const observer = new ResizeObserver(() => setSpace(area.current!.clientWidth));
    observer.observe(area.current!);
    return () => observer.disconnect();
  }, []);
  const isNarrow = space < WIDTH_PX_MIN;
  const width = Math.max(0, Math.min(space - 2, WIDTH_PX_MAX));
  const box = isNarrow ? { width: width / 4.9, height: 66 } : { width: width / 5.8, height: 40 };
  const column = (width - box.width) / 3;
  const step = box.height + GAP_PX;
  const counts = [0, 1, 2, 3].map((column) => boxes.filter((box) => box.column === column).length);
  const at = new Map(
    boxes.map((box) => {
      // Each column stands in the middle.
      const top = ((height - counts[box.column]!) * step) / 2 + box.row * step;
      return [box.id, { x: box.column * column, y: top }];
    }),
  );
  const isDim = (id: string) => lit !== "" && !path.has(id);
  return (
    <div ref={area} class={isNarrow ? "drawing narrow" : "drawing"}>
      <svg
        viewBox={`-1 -1 ${width + 2} ${height * step}`}
        width={width + 2}
        height={height * step}
        aria-hidden="true"
        onMouseLeave={() => setLit("")}
      >
        {lines.map((line) => {
          const [from, to] = [at.get(line.from)!, at.get(line.to)!];
          const [x1, y1, x2, y2] = [
            from.x + box.width,
            from.y + box.height / 2,
            to.x,
            to.y + box.height / 2,
          ];
          const middle = (x1 + x2) / 2;
          return (
            <g
              class={`line ${line.isBroken ? "broken" : ""} ${isDim(line.from) || isDim(line.to) ? "dim" : ""}`}
            >
              <path
                d={`M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}`}
                stroke-width={
                  line.isBroken
                    ? BROKEN_PX
                    : Math.max(BROKEN_PX, (line.bytes / total) * LINE_PX_MAX)
                }
              />
            </g>
          );
        })}
        {boxes.map(({ id, title, detail, reason }) => (
          <g
            class={`box ${isDim(id) ? "dim" : ""}`}
            transform={`translate(${at.get(id)!.x} ${at.get(id)!.y})`}
            onMouseEnter={() => setLit(id)}
          >
            <rect width={box.width} height={box.height} rx="6" />
            <foreignObject width={box.width} height={box.height}>
              <div class="clip">
                <Name of={title} />
              </div>
              <div class="clip quiet">
                <Name of={detail} />
                {reason && <span class="bad">, {reason}</span>}
              </div>
            </foreignObject>
          </g>
        ))}
      </svg>
      {runs.length > BOXES_MAX && (
        <p class="quiet">
          The drawing shows the first {BOXES_MAX} of {runs.length} parts.
        </p>
      )}
    </div>
  );
}

/** Returns all boxes on the way through one of them, in both directions. */
function pathOf(id: string, lines: Line[]): Set<string> {
  const found = new Set([id]);
  const follow = (start: string, from: "from" | "to", to: "from" | "to") => {
    const pending = [start];
    for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
      for (const line of lines) {
        if (line[from] === next && !found.has(line[to])) {
          found.add(line[to]);
          pending.push(line[to]);
        }
      }
    }
  };
  follow(id, "from", "to");
  follow(id, "to", "from");
  return found;
}

function Table({ runs }: { runs: BlockRun[] }) {
  return (
    <div class="wide" tabIndex={0} role="region" aria-label="Replicas">
      <table class="replicas">
        <thead>
          <tr>
            <th class="number extra">From byte</th>
            <th class="number">Length</th>
            <th class="number">Container</th>
            <th>Datanode</th>
            <th>Replica</th>
            <th class="extra">Disk</th>
          </tr>
        </thead>
        <tbody>
          {runs.slice(0, 1000).flatMap((run) =>
            run.replicas.map((replica, index) => (
              <tr key={`${run.start} ${replica.datanode}`}>
                <td class="number extra">{index === 0 && run.start.toLocaleString("en")}</td>
                <td class="number">{index === 0 && <Size bytes={run.length} />}</td>
                <td class="number">{index === 0 && run.container}</td>
                <td>
                  <Name of={nameOf(replica)} />
                </td>
                <td class={trouble(replica) ? "bad" : "good"}>{trouble(replica) || "good"}</td>
                <td class="key extra">
                  <Name of={replica.disk} />
                </td>
              </tr>
            )),
          )}
        </tbody>
      </table>
    </div>
  );
}
