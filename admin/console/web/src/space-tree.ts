// Adds up the sizes of a listing by folder, in bounded memory.
//
// A listing is sorted, so a folder is complete when the next one begins. The tree can therefore
// keep the largest children of each folder with exact sizes, and add up the others.

import type { Entry } from "./api";

/** Levels of folders below the scanned one that are told apart. */
const DEPTH = 2;
/** Children that a folder keeps when it has twice as many. */
const CHILDREN_KEPT = 50;

export type Totals = { bytes: number; objects: number; oldBytes: number };
/** A folder or an object. `bytes` includes `oldBytes`, the size of older versions. */
export type SpaceNode = Totals & {
  key: string;
  isFolder: boolean;
  children: Map<string, SpaceNode>;
};

export function emptyNode(key: string, isFolder: boolean): SpaceNode {
  return { key, isFolder, bytes: 0, objects: 0, oldBytes: 0, children: new Map() };
}

/** Adds one version of an object to a folder and to the children on its path. */
export function add(node: SpaceNode, entry: Entry, depth = DEPTH) {
  node.bytes += entry.size;
  if (!entry.isLatest) node.oldBytes += entry.size;
  else if (!entry.isDeleted) node.objects += 1;
  if (depth === 0 || !node.isFolder) return;

  const slash = entry.key.indexOf("/", node.key.length);
  const key = slash < 0 ? entry.key : entry.key.slice(0, slash + 1);
  let child = node.children.get(key);
  if (!child) {
    if (node.children.size >= 2 * CHILDREN_KEPT)
      node.children = new Map(largest(node).map((kept) => [kept.key, kept]));
    child = emptyNode(key, slash >= 0);
    node.children.set(key, child);
  }
  add(child, entry, depth - 1);
}

/** Returns the largest children, the largest first. */
export function largest({ children }: SpaceNode): SpaceNode[] {
  return [...children.values()].sort((a, b) => b.bytes - a.bytes).slice(0, CHILDREN_KEPT);
}

/** Returns what a folder holds besides these of its children. */
export function rest(node: Totals, shown: Totals[]): Totals {
  const left = (part: keyof Totals) => shown.reduce((sum, child) => sum - child[part], node[part]);
  return { bytes: left("bytes"), objects: left("objects"), oldBytes: left("oldBytes") };
}
