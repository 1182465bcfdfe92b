// The state of the cluster, as the admin API tells it, kept up to date while a page shows it.

import { useEffect, useState } from "preact/hooks";
import type { ClusterStatus, DatanodeInfo, DiskTotals } from "./admin-api";
import { admin, isDenied } from "./api";
import { byName, count } from "./format";

const REFRESH_MS = 3000;

/** What people call the states of a datanode. */
const LIVENESS: Record<string, string> = {
  silent: "no answer",
  stale: "no answer",
  unknown: "not seen yet",
};

export function liveness(state: string): string {
  return LIVENESS[state] ?? state;
}

/** A datanode still sends heartbeats after its last disk has failed. */
export function isWorking({ liveness, disks }: DatanodeInfo): boolean {
  return liveness === "live" && disks.some((disk) => !disk.is_failed);
}

export function stateOf(datanode: DatanodeInfo): string {
  return datanode.liveness === "live" && !isWorking(datanode)
    ? "disk failed"
    : liveness(datanode.liveness);
}

/** `1 of 4 disks failed.`, or nothing if none has. */
export function failures(disks: DiskTotals): string {
  return disks.failed > 0 ? `${disks.failed} of ${count(disks.count, "disk")} failed.` : "";
}

export function useStatus() {
  const { value, ...rest } = useFresh<ClusterStatus>("/api/v1/status", REFRESH_MS);
  const name = ({ node, datanode }: DatanodeInfo) => node || datanode.id;
  const datanodes = value?.datanodes.sort((a, b) => byName(name(a), name(b))) ?? [];
  return { status: value && { ...value, datanodes }, ...rest };
}

/** Asks the admin API again and again, or not at all while `everyMs` is 0. A denial ends that. */
export function useFresh<T>(path: string, everyMs: number) {
  const [value, setValue] = useState<T>();
  const [asOf, setAsOf] = useState(new Date());
  const [problem, setProblem] = useState<unknown>();
  // Counts the changes after which the page must not wait for the next turn.
  const [changes, setChanges] = useState(0);
  useEffect(() => {
    let timer: number | undefined;
    let isOpen = true;
    const load = async () => {
      try {
        const now = await admin<T>(path);
        if (!isOpen) return;
        setValue(now);
        setAsOf(new Date());
        setProblem(undefined);
      } catch (error) {
        if (!isOpen) return;
        setProblem(error);
        if (isDenied(error)) return;
      }
      timer = setTimeout(load, everyMs);
    };
    if (everyMs) void load();
    return () => {
      isOpen = false;
      clearTimeout(timer);
    };
  }, [path, everyMs, changes]);
  return { value, asOf, problem, refresh: () => setChanges((number) => number + 1) };
}
