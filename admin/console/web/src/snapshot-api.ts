// Ferrozone's requests for snapshots. They go to S3's port, but their answers are JSON.

import { Failure, s3, target } from "./api";

export type Snapshot = {
  name: string;
  created: string;
  kind: "manual" | "scheduled" | "rollback";
  links: string[];
};
export type Schedule = { every_seconds: number; keep: number };
/** The snapshots are sorted with the oldest first. */
export type SnapshotList = { snapshots: Snapshot[]; schedule: Schedule | null; held_bytes: number };
export type Difference = {
  key: string;
  change: "added" | "deleted" | "modified";
  old: { size_bytes: number } | null;
};
type Query = Record<string, string | undefined>;

/** The schedule that forms propose. */
export const DAILY: Schedule = { every_seconds: 86_400, keep: 7 };

async function get<T>(bucket: string, query: Query): Promise<T> {
  return (await s3(target(bucket, "", { snapshots: "", ...query }))).json();
}

export function snapshotAction(bucket: string, action: string, query: Query = {}, key = "") {
  return s3(target(bucket, key, { snapshots: "", action, ...query }), { method: "POST" });
}

export function listSnapshots(bucket: string): Promise<SnapshotList> {
  return get(bucket, {});
}

/** Returns the snapshots that the user may read below a prefix, and whether any were skipped. */
export async function readableSnapshots(bucket: string, prefix: string) {
  try {
    const { snapshots } = await listSnapshots(bucket);
    const snapshotName = snapshots.at(-1)?.name;
    if (snapshotName) await get(bucket, { action: "diff", snapshotName, prefix, "max-keys": "1" });
    return { snapshots, areSkipped: false };
  } catch (error) {
    if (!(error instanceof Failure && error.status === 403)) throw error;
    const head = await s3(target(bucket), { method: "HEAD" }).catch(() => undefined);
    return { snapshots: [], areSkipped: head?.headers.has("x-ferrozone-has-snapshots") ?? true };
  }
}

export async function setSchedule(bucket: string, { every_seconds, keep }: Schedule) {
  await snapshotAction(bucket, "schedule", { every: String(every_seconds), keep: String(keep) });
}

/** Yields pages of the differences from a snapshot to the snapshot `to`, or to the present. */
export async function* diff(bucket: string, prefix: string, snapshotName: string, to?: string) {
  const query: Query = { action: "diff", snapshotName, to, prefix };
  do {
    const page = await get<{ changes: Difference[]; next: string | null }>(bucket, query);
    yield page.changes;
    query["start-after"] = page.next ?? undefined;
  } while (query["start-after"] !== undefined);
}
