// The list of uploads at the bottom of each page.

import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { count, size, visible } from "./format";
import { Confirm, Name } from "./components";
import {
  type Upload,
  cancel,
  clear,
  isOpen,
  pause,
  replace,
  resume,
  uploads,
  watch,
} from "./uploads";

/**
 * Uploads that are shown one by one. Of more, those that failed and those under way are shown
 * first.
 */
const SHOWN = 50;
const RANK = { failed: 0, exists: 0, sending: 1, paused: 2, waiting: 3, cancelled: 4, done: 5 };

export function Uploads() {
  const [, update] = useState(0);
  useLayoutEffect(() => watch(() => update((number) => number + 1)), []);
  useEffect(() => {
    const ask = (event: BeforeUnloadEvent) => {
      if (uploads.some(isOpen)) event.preventDefault();
    };
    addEventListener("beforeunload", ask);
    return () => removeEventListener("beforeunload", ask);
  }, []);
  if (uploads.length === 0) return null;
  const open = uploads.filter(isOpen);
  const failed = uploads.filter((upload) => upload.state === "failed").length;
  const total = uploads.reduce((sum, upload) => sum + upload.file.size, 0);
  const sent = uploads.reduce((sum, upload) => sum + upload.sent, 0);
  const done = uploads.filter((upload) => upload.state === "done").length;
  const verdict =
    open.length > 0 ? `Uploading ${count(open.length, "file")}` : `Uploaded ${count(done, "file")}`;
  const shown = [...uploads]
    .sort((a, b) => RANK[a.state] - RANK[b.state] || a.id - b.id)
    .slice(0, SHOWN);
  return (
    <section class="uploads" aria-label="Uploads">
      <p class="row">
        <strong role="status">
          {verdict}
          {failed > 0 && `, ${failed} failed`}
        </strong>
        <progress max={total || 1} value={total ? sent : done} aria-label="All uploads" />
        <span class="quiet">
          {size(sent)} of {size(total)}
        </span>
        <span class="grow" />
        {open.length > 0 ? (
          <button class="plain" onClick={() => open.forEach(cancel)}>
            Cancel all
          </button>
        ) : (
          <button class="plain" onClick={clear}>
            Close
          </button>
        )}
      </p>
      <ul>
        {shown.map((upload) => (
          <li key={upload.id} class="row">
            <span class="key grow clip">
              <Name of={`${upload.bucket}/${upload.key}`} />
            </span>
            <State of={upload} />
          </li>
        ))}
      </ul>
      <ReplaceQuestion />
    </section>
  );
}

/** Asks once for all files whose keys exist, when the other files have been tried. */
function ReplaceQuestion() {
  const existing = uploads.filter(({ state }) => state === "exists");
  const isBusy = uploads.some(({ state }) => state === "waiting" || state === "sending");
  if (existing.length === 0 || isBusy) return null;
  const what = existing.length === 1 ? visible(existing[0]!.key) : count(existing.length, "object");
  return (
    <Confirm
      title={`Replace ${what} permanently`}
      verb={`Replace ${count(existing.length, "object")}`}
      onYes={() => existing.forEach(replace)}
      onNo={() => existing.filter(({ state }) => state === "exists").forEach(cancel)}
    >
      <p>
        {existing.length === 1
          ? "An object with this name exists"
          : "Objects with these names exist"}
        . Unless the bucket has versioning, the old content cannot be restored.
      </p>
      {existing.length > 1 && (
        <ul class="long" tabIndex={0}>
          {existing.slice(0, SHOWN).map(({ bucket, key }) => (
            <li class="key">
              <Name of={`${bucket}/${key}`} />
            </li>
          ))}
        </ul>
      )}
    </Confirm>
  );
}

function State({ of: upload }: { of: Upload }) {
  switch (upload.state) {
    case "failed":
    case "cancelled":
      return (
        <>
          <span class={upload.state === "failed" ? "bad" : "quiet"}>
            {upload.state === "failed" ? upload.problem : "Cancelled"}
          </span>
          <button class="plain" onClick={() => resume(upload)}>
            Try again
          </button>
        </>
      );
    case "exists":
      return <span class="warning">An object with this name exists</span>;
    case "done":
      return <span class="good">Stored</span>;
    default:
      return (
        <>
          <progress max={upload.file.size || 1} value={upload.sent} aria-label={upload.key} />
          <button
            class="plain"
            onClick={() => (upload.state === "paused" ? resume : pause)(upload)}
          >
            {upload.state === "paused" ? "Resume" : "Pause"}
          </button>
          <button class="plain" onClick={() => cancel(upload)}>
            Cancel
          </button>
        </>
      );
  }
}
