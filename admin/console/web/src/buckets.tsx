// The list of buckets with their objects, size and access, and the search through all of them.

import { Database, Globe, Link, Lock, Users } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Account, type Bucket, type Usage, buckets, usage } from "./api";
import { each } from "./bulk";
import { Command, Name, Problem, Rows, Size, Time } from "./components";
import { count, size } from "./format";
import { EntryIcon } from "./icons";
import { NewBucket } from "./new-bucket";
import { type Route, address, placeOf } from "./route";
import { letsEverybodyIn, rulesOf, sentences, verdict } from "./rules";
import { type Match, SearchField, SearchStatus, matcher, useSearch } from "./search";
import { useLoaded } from "./setting";
import { BY_NAME, SortHead, isByName, sorted } from "./sort";

/** The list is drawn again after the usage of this many buckets has arrived. */
const REDRAW_BUCKETS = 16;

/** A bucket with its usage, unless that is not known yet or the user may not list the bucket. */
export type CountedBucket = Bucket & { usage?: Usage };

/** Loads the buckets, and then the usage of each. The server keeps count, so nothing is scanned. */
export function useBuckets() {
  const { value, problem, reload } = useLoaded<CountedBucket[]>(buckets);
  const [progress, setProgress] = useState({ of: value, done: 0 });
  useEffect(() => {
    if (!value) return;
    const stop = new AbortController();
    const ask = async (bucket: CountedBucket) => {
      bucket.usage = await usage(bucket.name).catch(() => undefined);
    };
    void each(value, ask, stop.signal, (done) => {
      if (done % REDRAW_BUCKETS === 0 || done === value.length) setProgress({ of: value, done });
    });
    return () => stop.abort();
  }, [value]);
  const done = progress.of === value ? progress.done : 0;
  return { all: value, isCounted: done === value?.length, problem, reload };
}

const VALUES: Record<string, (bucket: CountedBucket) => string | number> = {
  name: ({ name }) => name,
  objects: ({ usage }) => usage?.objects ?? -1,
  size: ({ usage }) => usage?.bytes ?? -1,
  created: ({ created }) => created.getTime(),
};

export function Buckets({ place, user }: { place: Route; user: Account }) {
  const { all, isCounted, problem, reload } = useBuckets();
  const [order, setOrder] = useState(BY_NAME);
  const [text, setText] = useState(place.text ?? "");
  const names = all?.map(({ name }) => name) ?? [];
  const search = useSearch({ buckets: names, prefix: "", text: all ? text : "" });

  const isMatch = matcher(text);
  const shown = sorted(all ?? [], order, VALUES[order.column]!).filter(({ name }) => isMatch(name));
  const sum = (part: "objects" | "bytes") =>
    all!.reduce((sum, { usage }) => sum + (usage?.[part] ?? 0), 0);
  const hasTotals = isCounted && all?.length && all.every(({ usage }) => usage);
  const head = { order, onOrder: setOrder };
  return (
    <>
      <header class="row">
        <h1>
          {all ? count(all.length, "bucket") : "Buckets"}
          {!!hasTotals && (
            <span class="quiet">
              {" "}
              with {count(sum("objects"), "object")}, {size(sum("bytes"))}
            </span>
          )}
        </h1>
      </header>
      <div class="row tools">
        <SearchField label="Search all buckets" text={text} onInput={setText} />
        <span class="grow" />
        <NewBucket onCreated={reload} />
      </div>
      <Problem of={problem} />
      {search && <SearchStatus scan={search} total={hasTotals ? sum("objects") : undefined} />}
      {all && !isCounted && !isByName(order) && (
        <p class="note">Not all sizes are loaded yet, so the order is incomplete.</p>
      )}
      <Rows<CountedBucket | Match>
        items={[...shown, ...(search?.result.matches ?? [])]}
        columns={5}
        head={
          <tr>
            <SortHead column="name" title="Name" {...head} />
            <SortHead column="objects" title="Objects" class="number extra" {...head} />
            <SortHead column="size" title="Size" class="number" {...head} />
            <th class="access">Access</th>
            <SortHead column="created" title="Created" class="number extra" {...head} />
          </tr>
        }
        row={(item) =>
          "key" in item ? (
            <MatchRow key={`${item.bucket}/${item.key}`} of={item} />
          ) : (
            <BucketRow key={item.name} of={item} isCounted={isCounted} />
          )
        }
        empty={
          all && !search ? (
            <>
              {!user.is_operator && "Your account has no bucket that you may use. "}A bucket holds
              objects. Name one above, or run <Command text="ferrozone mb s3://demo" />
            </>
          ) : (
            !all && !problem && "Loading"
          )
        }
      />
    </>
  );
}

function BucketRow({ of: bucket, isCounted }: { of: CountedBucket; isCounted: boolean }) {
  const { name, usage, created } = bucket;
  const unknown = isCounted && (
    <span class="quiet" title="You may not list the whole bucket, or the server did not respond">
      unknown
    </span>
  );
  return (
    <tr>
      <td class="key">
        <a class="entry" href={address({ page: "objects", bucket: name })}>
          <Database class="kind folder-icon" />
          {name}
        </a>
      </td>
      {usage?.snapshotOf ? (
        <>
          <td class="extra" />
          <td />
          <td class="access">
            <a
              class="badge"
              href={address({ page: "snapshots", bucket: usage.snapshotOf })}
              title={`A link to a snapshot of ${usage.snapshotOf}`}
            >
              <Link />
              Read-only
            </a>
          </td>
        </>
      ) : (
        <>
          <td class="number extra">{usage ? usage.objects.toLocaleString("en") : unknown}</td>
          <td class="number">{usage ? <Size bytes={usage.bytes} /> : unknown}</td>
          <td class="access">
            <AccessBadge bucket={name} />
          </td>
        </>
      )}
      <td class="number extra">
        <Time at={created} />
      </td>
    </tr>
  );
}

function MatchRow({ of: match }: { of: Match }) {
  return (
    <tr>
      <td class="key">
        <a class="entry" href={address(placeOf(match.bucket, match))}>
          <EntryIcon of={match} />
          <Name of={`${match.bucket}/${match.key}`} />
        </a>
      </td>
      <td class="number extra" />
      <td class="number">{!match.isFolder && <Size bytes={match.size} />}</td>
      <td class="access" />
      <td class="number extra">{match.modified && <Time at={match.modified} />}</td>
    </tr>
  );
}

/** The rules are read for one bucket at a time, so that the browser has connections to spare. */
let lastRead: Promise<unknown> = Promise.resolve();

/** Says in a word whom the bucket's policy and grants let in, and leads to them. */
function AccessBadge({ bucket }: { bucket: string }) {
  const isShown = useRef(true);
  useEffect(() => () => void (isShown.current = false), []);
  const { value: rules, problem } = useLoaded(() => {
    const read = lastRead.then(() => (isShown.current ? rulesOf(bucket) : undefined));
    lastRead = read.catch(() => {});
    return read;
  });
  if (!rules) return problem ? <span class="quiet">unknown</span> : null;

  const all = sentences(bucket, rules);
  const allowed = all.filter(({ isDenial, ignored }) => !isDenial && !ignored);
  const isPublic = letsEverybodyIn(bucket, rules);
  const Icon = isPublic ? Globe : allowed.length > 0 ? Users : Lock;
  return (
    <a
      class={isPublic ? "badge warning" : "badge"}
      href={address({ page: "access", bucket })}
      title={verdict(all, rules.owner.name)}
    >
      <Icon />
      {isPublic ? "Public" : allowed.length > 0 ? "Shared" : "Private"}
    </a>
  );
}
