// Ctrl-K: goes to a page, a setting, a bucket or a folder by a few letters of its name.

import { Search as SearchIcon } from "lucide-preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { buckets, list } from "./api";
import { Name } from "./components";
import { type Route, go, placeOf } from "./route";
import { matcher } from "./search";

/** `terms` are other words by which it is found. */
type PaletteItem = { name: string; kind: string; place: Route; terms?: string };
const SHOWN = 12;

/** What each bucket has: its name, page, id and other terms. */
const SETTINGS: [string, string, string?, string?][] = [
  ["Settings", "bucket", undefined, "delete bucket, connect a client"],
  ["Versioning", "bucket", "versions", "versions"],
  ["Snapshots", "snapshots", undefined, "rollback, restore, diff"],
  ["Snapshot schedule", "bucket", "snapshots", "trash"],
  ["Object Lock", "bucket", "lock", "retention, legal hold, worm"],
  ["Lifecycle rules", "bucket", "lifecycle", "expiration, expiry, ilm"],
  ["Encryption", "bucket", "encryption", "sse, kms"],
  ["Quota", "bucket", "quota", "limit"],
  ["Replicas", "bucket", "copies", "replication"],
  ["Event notifications", "bucket", "notifications"],
  ["Bucket replication", "bucket", "replication"],
  ["Website", "bucket", "website", "static hosting"],
  ["CORS", "bucket", "cors", "cross-origin"],
  ["Access log", "bucket", "log", "logging"],
  ["Tags", "bucket", "tags", "tagging"],
  ["Incomplete multipart uploads", "bucket", "uploads"],
  ["Bucket policy", "access", "policy"],
  ["Public access", "access", "public", "anonymous, block"],
  ["Object ownership", "access", "owners"],
  ["Grants (ACL)", "access", "grants"],
];
const OPERATOR_SETTINGS = ["quota", "copies"];

/** Parts of pages. Each is offered to those who have its page. */
const PARTS: [string, Route, string?][] = [
  ["Create bucket", { page: "objects" }, "new"],
  ["Space usage", { page: "space" }, "treemap, usage, size"],
  ["Health", { page: "overview" }, "status, problems"],
  ["New key for an app", { page: "keys", setting: "new" }, "create access key, service account"],
  ["New user", { page: "users", setting: "new" }, "create"],
  ["New group", { page: "groups", setting: "new" }, "create"],
  ["New policy", { page: "policies", setting: "new" }, "create"],
  ["Datanodes", { page: "advanced", section: "datanodes" }, "drain, maintenance, scrub"],
  ["Disks", { page: "nodes" }, "drives, machines, rebuild"],
  ["Erasure coding", { page: "advanced", section: "coding" }, "parity, shards, raw space"],
  ["Containers", { page: "advanced", section: "containers" }, "repair"],
  ["Metadata", { page: "advanced", section: "metadata" }, "raft, om, scm"],
  ["Workers", { page: "advanced", section: "workers" }, "pause"],
  ["Latest requests", { page: "activity" }, "errors, latency, trace"],
];

type Props = {
  pages: { path: string; name: string }[];
  /** What is open: names are looked up here first. */
  place: Route;
  isOperator: boolean;
};

/** Returns the settings of a bucket. */
function settingsOf(bucket: string, isOperator: boolean): PaletteItem[] {
  const settings = SETTINGS.filter(
    ([, , id]) => isOperator || !OPERATOR_SETTINGS.includes(id ?? ""),
  );
  return [
    ...settings.map(([name, page, setting, terms]) => ({
      name,
      terms,
      place: { page, bucket, setting },
    })),
    {
      name: "Deleted objects",
      terms: "restore, undelete",
      place: { page: "objects", bucket, deleted: "yes" },
    },
  ].map((item) => ({ ...item, name: `${item.name} of ${bucket}`, kind: "setting" }));
}

export function Palette(props: Props) {
  const [isOpen, setOpen] = useState(false);
  useLayoutEffect(() => {
    const press = (event: KeyboardEvent) => {
      if (event.key.toLowerCase() !== "k" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      setOpen(true);
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, []);
  return (
    <>
      <button class="plain find" onClick={() => setOpen(true)}>
        <SearchIcon />
        <span class="grow clip">Find a page, setting or object</span> <kbd>Ctrl K</kbd>
      </button>
      {isOpen && <Search {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function Search({ pages, place, isOperator, onClose }: Props & { onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [text, setText] = useState("");
  const [all, setAll] = useState<PaletteItem[]>([]);
  const [below, setBelow] = useState<PaletteItem[]>([]);
  const [chosen, setChosen] = useState(0);
  useLayoutEffect(() => {
    dialog.current?.showModal();
    buckets().then(
      (found) =>
        setAll(
          found.map(({ name }) => ({
            name,
            kind: "bucket",
            place: { page: "objects", bucket: name },
          })),
        ),
      // Whoever may not list buckets can still type their names.
      () => {},
    );
  }, []);
  useLayoutEffect(() => {
    setBelow([]);
    const [first = "", ...rest] = text.replace(/^s3:\/\//, "").split("/");
    // With a slash, the text names a bucket and the beginning of a key. Otherwise it may be a key
    // beside what is open.
    const [bucket, beginning] =
      rest.length > 0 ? [first, rest.join("/")] : [place.bucket, (place.prefix ?? "") + first];
    if (!text || !bucket) return;
    let isCurrent = true;
    const show = (page: Awaited<ReturnType<typeof list>>) => {
      const goals = page.entries.slice(0, SHOWN).map((entry) => ({
        name: `${bucket}/${entry.key}`,
        kind: entry.isFolder ? "folder" : "object",
        place: placeOf(bucket, entry),
      }));
      if (isCurrent) setBelow(goals);
    };
    list(bucket, beginning).then(show, () => {});
    return () => void (isCurrent = false);
  }, [text]);
  const goals = useMemo((): PaletteItem[] => {
    const parts = PARTS.filter(([, { page }]) => pages.some(({ path }) => path === page));
    // The settings of the open bucket come first.
    const names = new Set([place.bucket ?? [], ...all.map(({ name }) => name)].flat());
    return [
      ...pages.map(({ path, name }) => ({ name, kind: "page", place: { page: path } })),
      ...all,
      ...parts.map(([name, place, terms]) => ({ name, kind: "page", place, terms })),
      ...[...names].flatMap((bucket) => settingsOf(bucket, isOperator)),
    ];
  }, [all]);
  const isMatch = matcher(text);
  // The name of a bucket alone does not ask for all of its settings.
  const matching = goals.filter(
    ({ name, terms = "", kind, place }) =>
      isMatch(`${name} ${terms}`) && !(kind === "setting" && isMatch(place.bucket!)),
  );
  const shown = [...matching, ...below].slice(0, SHOWN);
  if (text.trim())
    shown.push({
      name: `Search all buckets for “${text}”`,
      kind: "search",
      place: { page: "objects", text },
    });
  const current = Math.min(chosen, shown.length - 1);
  const open = (goal?: PaletteItem) => {
    if (!goal) return;
    onClose();
    go(goal.place);
  };
  const press = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) setChosen((current + step + shown.length) % (shown.length || 1));
    else if (event.key === "Enter") open(shown[current]);
    else return;
    event.preventDefault();
  };
  return (
    <dialog ref={dialog} class="palette" onClose={onClose} aria-label="Find">
      <input
        autofocus
        role="combobox"
        aria-expanded="true"
        aria-controls="goals"
        aria-activedescendant={`goal${current}`}
        aria-label="Page, setting, bucket or object"
        placeholder="Page, setting, bucket or object"
        spellcheck={false}
        value={text}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setChosen(0);
        }}
        onKeyDown={press}
      />
      <ul id="goals" role="listbox" aria-label="Found">
        {shown.map((goal, index) => (
          <li
            id={`goal${index}`}
            role="option"
            aria-selected={index === current}
            onClick={() => open(goal)}
          >
            <span class="grow clip">
              <Name of={goal.name} />
            </span>
            <span class="quiet">{goal.kind}</span>
          </li>
        ))}
      </ul>
    </dialog>
  );
}
