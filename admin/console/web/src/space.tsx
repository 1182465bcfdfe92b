// What takes the space: by bucket from the server's counters, and inside a bucket by a scan.

import { Database } from "lucide-preact";
import { isDenied, list, listVersions, usage } from "./api";
import { type CountedBucket, useBuckets } from "./buckets";
import { Name, Problem, Size } from "./components";
import { count, size } from "./format";
import { EntryIcon } from "./icons";
import { type Route, address, placeOf } from "./route";
import { ScanStatus, pagesOf, useScan } from "./scan";
import { BucketHead, useLoaded } from "./setting";
import { type SpaceNode, type Totals, add, emptyNode, largest, rest } from "./space-tree";
import { Treemap } from "./treemap";

/** Buckets that the page Space and the overview name. The others are added up. */
const BUCKETS_SHOWN = { page: 50, overview: 5 };

/** A line of the table and a tile of the treemap. */
type Share = Totals & {
  name: string;
  href?: string;
  node?: SpaceNode;
  children?: Share[];
  snapshotBytes?: number;
};

export function Space({ place: { bucket, prefix = "" } }: { place: Route }) {
  return (
    <div class="page">
      {bucket ? (
        <OfFolder key={`${bucket}/${prefix}`} bucket={bucket} prefix={prefix} />
      ) : (
        <OfBuckets />
      )}
    </div>
  );
}

function withRest(whole: Totals, shown: Share[]): Share[] {
  const others = rest(whole, shown);
  return others.bytes > 0 ? [...shown, { ...others, name: "Everything else" }] : shown;
}

function sharesOfBuckets(all: CountedBucket[], shown: number, page: string) {
  const whole = { bytes: 0, objects: 0, oldBytes: 0 };
  const shares: Share[] = [];
  for (const { name, usage } of all) {
    if (!usage || usage.snapshotOf) continue;
    const { objects, oldBytes, snapshotBytes } = usage;
    const bytes = usage.bytes + oldBytes + snapshotBytes;
    shares.push({
      name,
      objects,
      oldBytes,
      snapshotBytes,
      bytes,
      href: address({ page, bucket: name }),
    });
    whole.bytes += bytes;
    whole.objects += objects;
    whole.oldBytes += oldBytes;
  }
  shares.sort((a, b) => b.bytes - a.bytes);
  return { whole, shares: withRest(whole, shares.slice(0, shown)) };
}

function OfBuckets() {
  const { all, isCounted, problem } = useBuckets();
  const { whole, shares } = sharesOfBuckets(all ?? [], BUCKETS_SHOWN.page, "space");
  const unknown = all?.filter(({ usage }) => !usage).length ?? 0;
  return (
    <>
      <h1>{isCounted ? `Your buckets hold ${size(whole.bytes)}.` : "Space"}</h1>
      <p class="quiet">
        {!isCounted && !problem ? "Loading" : "Open a bucket to see which folders take its space."}{" "}
        {isCounted && unknown > 0 && (
          <span class="warning">The size of {count(unknown, "bucket")} is unknown.</span>
        )}
      </p>
      <Problem of={problem} />
      {whole.bytes > 0 && <Treemap tiles={shares} />}
      <Shares of={shares} whole={whole} />
    </>
  );
}

/** The part of the overview that names the largest buckets. */
export function LargestBuckets() {
  const { all, isCounted } = useBuckets();
  const { whole, shares } = sharesOfBuckets(all ?? [], BUCKETS_SHOWN.overview, "objects");
  if (!isCounted || whole.bytes === 0) return null;
  return (
    <>
      <h2 class="row">
        Largest buckets <span class="grow" />
        <a href="#/space">Space usage</a>
      </h2>
      <Shares of={shares} whole={whole} />
    </>
  );
}

type Measured = { root: SpaceNode; hasVersions: boolean };

async function* measure(bucket: string, measured: Measured): AsyncGenerator<number> {
  const { root, hasVersions } = measured;
  const pages = pagesOf((after) =>
    hasVersions
      ? listVersions(bucket, root.key, undefined, after)
      : list(bucket, root.key, after, ""),
  );
  try {
    for await (const entries of pages) {
      const before = root.objects;
      for (const entry of entries) add(root, entry);
      yield root.objects - before;
    }
  } catch (error) {
    if (!isDenied(error) || !hasVersions || root.children.size > 0) throw error;
    measured.hasVersions = false;
    yield* measure(bucket, measured);
  }
}

function sharesOfFolder(bucket: string, folder: SpaceNode): Share[] {
  if (folder.children.size === 0) return [];
  const shares = largest(folder).map((node) => ({
    ...node,
    node,
    name: node.key.slice(folder.key.length) || node.key,
    href: address({ ...placeOf(bucket, node), page: node.isFolder ? "space" : "objects" }),
    children: sharesOfFolder(bucket, node),
  }));
  return withRest(
    folder,
    shares.filter(({ bytes }) => bytes > 0),
  );
}

function OfFolder({ bucket, prefix }: { bucket: string; prefix: string }) {
  const total = useLoaded(async () => (prefix ? undefined : usage(bucket))).value;
  const scan = useScan(() => {
    const result = { root: emptyNode(prefix, true), hasVersions: true };
    return { result, steps: measure(bucket, result) };
  }, [])!;

  const { root, hasVersions } = scan.result;
  const shares = sharesOfFolder(bucket, root);
  const old = root.oldBytes > 0 ? `, of which ${size(root.oldBytes)} are older versions` : "";
  const hidden = hasVersions ? "" : " You may not list older versions, so they are not counted.";
  return (
    <>
      <BucketHead bucket={bucket} page="space" prefix={prefix} />
      <ScanStatus
        scan={scan}
        found={`${size(root.bytes)}${old}.${hidden}`}
        total={total?.objects}
      />
      {!!total?.snapshotBytes && (
        <p>
          Only <a href={address({ page: "snapshots", bucket })}>snapshots</a> hold another{" "}
          <Size bytes={total.snapshotBytes} />.
        </p>
      )}
      {root.bytes > 0 && <Treemap tiles={shares} />}
      <Shares of={shares} whole={root} />
    </>
  );
}

function Shares({ of: shares, whole }: { of: Share[]; whole: Totals }) {
  if (shares.length === 0) return null;
  const hasOld = whole.oldBytes > 0;
  const hasSnapshots = shares.some(({ snapshotBytes }) => snapshotBytes);
  return (
    <table class="shares">
      <thead>
        <tr>
          <th>Name</th>
          <th class="share">Share</th>
          <th class="number extra">Objects</th>
          {hasOld && <th class="number extra">Older versions</th>}
          {hasSnapshots && <th class="number extra">Snapshots</th>}
          <th class="number">Size</th>
        </tr>
      </thead>
      <tbody>
        {shares.map(({ name, href, node, bytes, objects, oldBytes, snapshotBytes }) => (
          <tr key={href}>
            <td class={href ? "key clip" : "quiet"}>
              {href ? (
                <a class="entry" href={href}>
                  {node ? <EntryIcon of={node} /> : <Database class="kind folder-icon" />}
                  <Name of={name} />
                </a>
              ) : (
                name
              )}
            </td>
            <td class="share">
              <span>
                <progress max={whole.bytes || 1} value={bytes} aria-hidden="true" />
                <span>{Math.round((100 * bytes) / (whole.bytes || 1))}%</span>
              </span>
            </td>
            <td class="number extra">{objects.toLocaleString("en")}</td>
            {hasOld && <td class="number extra">{oldBytes > 0 && <Size bytes={oldBytes} />}</td>}
            {hasSnapshots && (
              <td class="number extra">{!!snapshotBytes && <Size bytes={snapshotBytes} />}</td>
            )}
            <td class="number">
              <Size bytes={bytes} />
            </td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}
