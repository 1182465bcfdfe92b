// "Where is it?": from a key to its blocks, containers, datanodes and disks, with the health of
// each replica or shard, and one sentence about its fault tolerance. Only operators may see this.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { BlockLocation, KeyLocation, ReplicaInfo } from "./admin-api";
import { Failure, admin } from "./api";
import { type Code, codeOf } from "./coding";
import { byName, count, joined, size, quoted } from "./format";
import { Command, Name, Problem, Size } from "./components";
import type { Route } from "./route";
import { BucketHead } from "./setting";
import { liveness, useStatus } from "./status";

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
const PARITY_OFFSET_PX = 7;
/** The width of a line that carries nothing. */
const BROKEN_PX = 2;
const NUMBERS = ["", "one", "two", "three", "four", "five", "six"];

/** Consecutive blocks in the same container. */
type BlockRun = {
  start: number;
  length: number;
  blocks: number;
  container: number;
  replicas: ReplicaInfo[];
  /** The container's erasure code, if its replicas are shards. */
  code?: Code;
  /** What each shard holds of these blocks. Empty for plain replicas. */
  pieces: Pieces[];
};

/** The numbers of data and parity pieces. Which kind a shard holds differs from block to block. */
type Pieces = { data: number; parity: number };

/** A replica or a shard. `replica` is absent for a shard that no datanode has. */
type Holder = { replica?: ReplicaInfo; shard?: number; pieces?: Pieces; reason: string };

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
  for (const { start, length, container, local, replicas, code: name } of blocks) {
    const code = codeOf(name);
    let run = runs.at(-1);
    // A container may be converted between two pages of blocks.
    if (run?.container !== container || run.code?.name !== code?.name) {
      replicas.sort((a, b) => byName(nameOf(a), nameOf(b)));
      const pieces = Array.from({ length: code?.shards ?? 0 }, () => ({ data: 0, parity: 0 }));
      run = { start, length: 0, blocks: 0, container, replicas, code, pieces };
      runs.push(run);
    }

    run.length += length;
    run.blocks += 1;
    for (let piece = 0; code && piece < code.shards; piece += 1)
      run.pieces[(piece + local) % code.shards]![piece < code.data ? "data" : "parity"] += 1;
  }
  return runs;
}

/** Returns the replicas of a run, or all its shards in their order. */
function holdersOf({ code, replicas, pieces }: BlockRun): Holder[] {
  if (!code) return replicas.map((replica) => ({ replica, reason: trouble(replica) }));
  return pieces.flatMap((pieces, shard): Holder[] => {
    const found = replicas.filter((replica) => replica.shard === shard);
    if (found.length === 0) return [{ shard, pieces, reason: "lost" }];
    return found.map((replica) => ({ replica, shard, pieces, reason: trouble(replica) }));
  });
}

/** `data`, `parity`, `2 data, 1 parity`. */
function piecesText({ data, parity }: Pieces): string {
  if (data && parity) return `${data} data, ${parity} parity`;
  return data ? "data" : "parity";
}

/** Returns the datanodes with a usable replica, and how many of them the run can do without. */
function redundancy({ code, replicas }: BlockRun, isUsable: (replica: ReplicaInfo) => boolean) {
  const usable = replicas.filter(isUsable);
  // Two copies of a shard count once.
  const distinct = new Set(usable.map((replica) => replica.shard ?? nameOf(replica))).size;
  return { code, names: [...new Set(usable.map(nameOf))], spare: distinct - (code?.data ?? 1) };
}

/**
 * Says whether the object can be read, and how many failures it tolerates. The metadata survives
 * the loss of `voters`, if that is known.
 */
export function verdict(runs: BlockRun[], voters?: number): { isReadable: boolean; text: string } {
  if (runs.length === 0)
    return { isReadable: true, text: "This object is empty, so it has no blocks." };
  const all = runs.map((run) => redundancy(run, (replica) => !trouble(replica)));
  const { code, names, spare } = all.reduce((worst, it) => (it.spare < worst.spare ? it : worst));

  if (spare < 0) {
    // Damage is known by container, so it may be in other keys or in other chunks on each replica.
    const answers = (replica: ReplicaInfo) => !trouble({ ...replica, is_unhealthy: false });
    const silent = runs.find((run) => redundancy(run, answers).spare < 0);
    const text = !silent
      ? "Part of this object is in a container with " +
        (code ? "too few intact shards" : "no intact replica") +
        ". The Advanced page lists the affected objects."
      : silent.code
        ? `Unavailable: part of this object has fewer than the ${silent.code.data} shards it needs.`
        : "Unavailable: all replicas of part of this object are offline.";
    return { isReadable: false, text };
  }

  if (spare === 0)
    return {
      isReadable: true,
      text: code
        ? `Readable, with no redundancy: it needs all of ${joined(names)}.`
        : `Readable, with no redundancy: its only available replica is on ${names[0]}.`,
    };
  const areSame = all.every((it) => it.names.join() === names.join());
  const any = `${NUMBERS[spare] ?? spare} of ${areSame ? joined(names) : "its disks"}`;
  if (voters !== undefined && voters >= spare)
    return { isReadable: true, text: `Readable. Tolerates the failure of any ${any}.` };
  const limit =
    voters === undefined
      ? ""
      : `, but the metadata tolerates ${voters === 0 ? "no failure" : `only ${NUMBERS[voters] ?? voters}`}`;
  return {
    isReadable: true,
    text: `Readable. Its data tolerates the failure of any ${any}${limit}.`,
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
  const { status } = useStatus();
  const { isReadable, text } = verdict(runs, status?.tolerance?.voters);
  const folder = key.slice(0, key.lastIndexOf("/") + 1);
  return (
    <div class="page">
      <BucketHead bucket={bucket} page="where" prefix={folder} name={key.slice(folder.length)} />
      <Problem of={problem} />
      {!blocks && !problem && <p class="quiet">Loading the location</p>}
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
  /** The pieces on a disk that holds shards. */
  pieces?: Pieces;
};
type LineKind = "data" | "parity" | "broken";
type Line = { from: string; to: string; bytes: number; kind: LineKind };

/** Makes the boxes and lines of the drawing. */
function graph(name: string, runs: BlockRun[]) {
  const boxes = new Map<string, Box>();
  const rows = [0, 0, 0, 0];
  const lines = new Map<string, Line>();
  const box = (id: string, column: number, title: string, detail: string, reason?: string) => {
    if (!boxes.has(id)) boxes.set(id, { id, column, title, detail, reason, row: rows[column]!++ });
  };
  const line = (from: string, to: string, bytes: number, kind: LineKind = "data") => {
    const known = lines.get(`${from} ${to} ${kind}`);
    if (known) known.bytes += bytes;
    else if (bytes > 0) lines.set(`${from} ${to} ${kind}`, { from, to, bytes, kind });
  };
  const total = runs.reduce((sum, run) => sum + run.length, 0);
  box("key", 0, name.split("/").pop() || name, size(total));
  for (const [index, run] of runs.slice(0, BOXES_MAX).entries()) {
    const [block, container] = [`block ${index}`, `container ${run.container}`];
    const storedAs = run.code
      ? `${run.code.name}, ${run.code.shards} shards`
      : count(run.replicas.length, "replica");
    box(block, 1, count(run.blocks, "block"), `${size(run.length)} from ${size(run.start)}`);
    box(container, 2, `Container ${run.container}`, storedAs);
    line("key", block, run.length);
    line(block, container, run.length);
    for (const { replica, shard, pieces, reason } of holdersOf(run)) {
      const disk = replica ? `disk ${replica.datanode} ${replica.disk}` : `${container} ${shard}`;
      // On a node with several disks, a datanode is named NODE:PATH.
      const [node, path] = replica ? nameOf(replica).split(/:(?=\/)/) : [];
      const detail = path ?? (replica?.disk.split("/").pop() || "unknown disk");
      box(disk, 3, node ?? `Shard ${shard}`, detail, reason);
      if (!pieces) {
        line(container, disk, run.length, reason ? "broken" : "data");
        continue;
      }

      const held = (boxes.get(disk)!.pieces ??= { data: 0, parity: 0 });
      const pieceBytes = run.length / run.blocks / run.code!.data;
      for (const kind of ["data", "parity"] as const) {
        held[kind] += pieces[kind];
        line(container, disk, pieces[kind] * pieceBytes, reason ? "broken" : kind);
      }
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
    const element = area.current!;
    const observer = new ResizeObserver(() => setSpace(element.clientWidth));
    observer.observe(element);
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
          // Parity runs beside the data of the same disk.
          const y = box.height / 2 + (line.kind === "parity" ? PARITY_OFFSET_PX : 0);
          const [x1, y1, x2, y2] = [from.x + box.width, from.y + y, to.x, to.y + y];
          const middle = (x1 + x2) / 2;
          return (
            <g class={`line ${line.kind} ${isDim(line.from) || isDim(line.to) ? "dim" : ""}`}>
              <path
                d={`M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}`}
                stroke-width={
                  line.kind === "broken"
                    ? BROKEN_PX
                    : Math.max(BROKEN_PX, (line.bytes / total) * LINE_PX_MAX)
                }
              />
            </g>
          );
        })}
        {boxes.map(({ id, title, detail, reason, pieces }) => (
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
                <Name of={pieces ? piecesText(pieces) : detail} />
                {reason && <span class="bad">, {reason}</span>}
              </div>
            </foreignObject>
          </g>
        ))}
      </svg>
      {boxes.some(({ pieces }) => pieces) && (
        <p class="quiet">
          Each shard holds one piece of every block. Solid lines carry data pieces, dotted lines
          carry parity, and red dashes lead to what cannot be read.
        </p>
      )}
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
  const hasShards = runs.some(({ code }) => code);
  return (
    <div class="wide" tabIndex={0} role="region" aria-label="Replicas">
      <table class="replicas">
        <thead>
          <tr>
            <th class="number extra">From byte</th>
            <th class="number">Length</th>
            <th class="number">Container</th>
            {hasShards && <th>Shard</th>}
            <th>Datanode</th>
            <th>{hasShards ? "State" : "Replica"}</th>
            <th class="extra">Disk</th>
          </tr>
        </thead>
        <tbody>
          {runs.slice(0, 1000).flatMap((run) =>
            holdersOf(run).map(({ replica, shard, pieces, reason }, index) => (
              <tr key={`${run.start} ${index}`}>
                <td class="number extra">{index === 0 && run.start.toLocaleString("en")}</td>
                <td class="number">{index === 0 && <Size bytes={run.length} />}</td>
                <td class="number">{index === 0 && run.container}</td>
                {hasShards && <td>{pieces ? `${shard}: ${piecesText(pieces)}` : "replica"}</td>}
                <td>{replica ? <Name of={nameOf(replica)} /> : "none"}</td>
                <td class={reason ? "bad" : "good"}>{reason || "good"}</td>
                <td class="key extra">{replica && <Name of={replica.disk} />}</td>
              </tr>
            )),
          )}
        </tbody>
      </table>
    </div>
  );
}
