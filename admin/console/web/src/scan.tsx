// A scan reads the listing of a bucket page by page, for what S3 cannot answer by itself. It keeps
// only its result, shows its progress, and can be stopped and continued.

import { useEffect, useMemo, useState } from "preact/hooks";
import type { Entry, Page } from "./api";
import { Problem } from "./components";
import { count } from "./format";

/** The page is drawn this often during a scan. */
const REDRAW_MS = 200;

/** The work of a scan. Each step changes `result` and yields how many entries it has read. */
export type Scanner<T> = { result: T; steps: AsyncGenerator<number> };

export class Scan<T> {
  state: "running" | "stopped" | "done" | "failed" = "running";
  seen = 0;
  problem: unknown;
  private isBusy = false;

  constructor(
    private readonly scanner: Scanner<T>,
    private readonly onChange: () => void,
  ) {}

  get result(): T {
    return this.scanner.result;
  }

  stop() {
    if (this.state === "running") this.state = "stopped";
    this.onChange();
  }

  async run() {
    this.state = "running";
    this.onChange();
    // A step from before a stop may still be under way. Its loop then goes on.
    if (this.isBusy) return;

    this.isBusy = true;
    const timer = setInterval(this.onChange, REDRAW_MS);
    try {
      while (this.state === "running") {
        const step = await this.scanner.steps.next();
        if (step.done) this.state = "done";
        else this.seen += step.value;
      }
    } catch (error) {
      this.problem = error;
      this.state = "failed";
    }
    clearInterval(timer);
    this.isBusy = false;
    this.onChange();
  }
}

/** Runs the scan that `begin` returns, anew whenever `inputs` change, until the page closes. */
export function useScan<T>(begin: () => Scanner<T> | undefined, inputs: unknown[], delayMs = 0) {
  const [, redraw] = useState(0);
  const scan = useMemo(() => {
    const scanner = begin();
    return scanner && new Scan(scanner, () => redraw((number) => number + 1));
  }, inputs);
  useEffect(() => {
    const timer = setTimeout(() => scan?.state === "running" && scan.run(), delayMs);
    return () => {
      clearTimeout(timer);
      scan?.stop();
    };
  }, [scan]);
  return scan;
}

/** Yields the entries of each page of a listing. */
export async function* pagesOf(
  read: (after: Record<string, string>) => Promise<Page>,
): AsyncGenerator<Entry[]> {
  for (let after: Page["next"] = {}; after;) {
    const page: Page = await read(after);
    yield page.entries;
    after = page.next;
  }
}

type StatusProps = {
  scan: Scan<unknown>;
  /** What was found so far, as a sentence. */
  found: string;
  /** How many objects there are, if that is known. */
  total?: number;
};

/** Says how far a scan is, and that its result is incomplete unless it is done. */
export function ScanStatus({ scan, found, total }: StatusProps) {
  const { state, seen } = scan;
  const isKnown = total !== undefined && total >= seen;
  const read = isKnown
    ? `${seen.toLocaleString("en")} of ${count(total, "object")}`
    : count(seen, "object");
  return (
    <>
      <p class="row note scan">
        <span role="status">
          {found} {state === "running" && <span class="quiet">Scanning: {read} so far.</span>}
          {state === "done" && <span class="quiet">Scanned {count(seen, "object")}.</span>}
          {(state === "stopped" || state === "failed") && (
            <span class="warning">Stopped after {read}, so this is incomplete.</span>
          )}
        </span>
        <span class="grow" />
        {state === "running" && (
          <>
            {isKnown && <progress max={total || 1} value={seen} aria-label="Scan" />}
            <button class="plain" onClick={() => scan.stop()}>
              Stop
            </button>
          </>
        )}
        {state === "stopped" && (
          <button class="plain" onClick={() => scan.run()}>
            Continue
          </button>
        )}
      </p>
      <Problem of={scan.problem} />
    </>
  );
}
