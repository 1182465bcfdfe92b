// Ctrl-K: goes to a page, a bucket or a folder by a few letters of its name.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { buckets, list } from "./api";
import { Name } from "./components";
import { type Route, go } from "./route";

type PaletteItem = { name: string; kind: string; place: Route };
const SHOWN = 12;

type Props = {
  pages: { path: string; name: string }[];
  /** What is open: names are looked up here first. */
  place: Route;
};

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
        Find <kbd>Ctrl K</kbd>
      </button>
      {isOpen && <Search {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function Search({ pages, place, onClose }: Props & { onClose: () => void }) {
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
      const folder = beginning.replace(/[^/]*$/, "");
      const goals = page.entries.slice(0, SHOWN).map(({ key, isFolder }) => ({
        name: `${bucket}/${key}`,
        kind: isFolder ? "folder" : "object",
        place: isFolder
          ? { page: "objects", bucket, prefix: key }
          : { page: "objects", bucket, prefix: folder, key },
      }));
      if (isCurrent) setBelow(goals);
    };
    list(bucket, beginning).then(show, () => {});
    return () => void (isCurrent = false);
  }, [text]);
  const goals = pages.map(({ path, name }) => ({ name, kind: "page", place: { page: path } }));
  const words = text.toLowerCase().split(/\s+/);
  const matching = [...goals, ...all].filter(({ name }) =>
    words.every((word) => name.toLowerCase().includes(word)),
  );
  const shown = [...matching, ...below].slice(0, SHOWN);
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
        aria-label="Page, bucket, or bucket/key"
        placeholder="Page, bucket, or bucket/key"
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
      {shown.length === 0 && (
        <p class="quiet">
          No page or bucket is named so. For an object, type its bucket first: photos/2026
        </p>
      )}
    </dialog>
  );
}
