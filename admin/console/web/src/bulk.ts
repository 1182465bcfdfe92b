// Does the same with many objects, also with all that is in folders.

import { type Entry, list } from "./api";

/** Objects that a browser can count and work on in a time that people wait for. */
const OBJECTS_MAX = 100_000;
const AT_ONCE = 8;

/** Returns the given objects and all in the given folders. */
export async function gather(
  bucket: string,
  entries: Entry[],
  signal: AbortSignal,
): Promise<Entry[]> {
  const found = entries.filter(({ isFolder }) => !isFolder);
  for (const folder of entries.filter(({ isFolder }) => isFolder)) {
    for (let next: Record<string, string> | undefined = {}; next;) {
      const page = await list(bucket, folder.key, next, "");
      signal.throwIfAborted();
      found.push(...page.entries);
      next = page.next;
      if (found.length > OBJECTS_MAX)
        throw new Error(
          "These are more than 100,000 objects. The command line does this better: ferrozone rm, mv, sync.",
        );
    }
  }
  // A search can select an object and its folder.
  return [...new Map(found.map((entry) => [entry.key, entry])).values()];
}

/**
 * Calls `work` with each item, several at once. `report` hears how many are done. Goes on after a
 * failure and throws it at the end.
 */
export async function each<T>(
  items: T[],
  work: (item: T) => Promise<void>,
  signal: AbortSignal,
  report: (done: number) => void,
) {
  let next = 0;
  let done = 0;
  const failed: unknown[] = [];
  const worker = async () => {
    while (next < items.length && !signal.aborted) {
      const item = items[next++]!;
      try {
        await work(item);
      } catch (error) {
        failed.push(error);
      }
      report((done += 1));
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, worker));
  if (failed.length > 1)
    throw new Error(
      `${failed.length} of ${items.length} failed. The first: ${failed[0] instanceof Error ? failed[0].message : failed[0]}`,
    );
  if (failed.length === 1) throw failed[0];
}
