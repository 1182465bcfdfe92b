// Finds objects by any part of their names. S3 can only list by prefix, so this is a scan.

import { Search as SearchIcon } from "lucide-preact";
import { useEffect, useRef } from "preact/hooks";
import { type Entry, isDenied, list, listVersions } from "./api";
import { count, joined } from "./format";
import { type Scan, ScanStatus, pagesOf, useScan } from "./scan";

/** A search ends after this many matches, which limits its memory. */
const MATCHES_MAX = 5000;
/** A search begins when typing has paused for this long. */
const TYPING_MS = 200;

export type Match = Entry & { bucket: string };
type Found = { matches: Match[]; isFull: boolean; denied: string[] };
type Query = { buckets: string[]; prefix: string; text: string; isDeleted?: boolean };

/** Returns whether a name contains all words of a text, in any case. */
export function matcher(text: string): (name: string) => boolean {
  const plain = (text: string) => text.normalize().toLowerCase();
  const words = plain(text).split(/\s+/);
  return (name) => {
    const whole = plain(name);
    return words.every((word) => whole.includes(word));
  };
}

async function* search({ buckets, prefix, text, isDeleted }: Query, found: Found) {
  const isMatch = matcher(text);
  for (const bucket of buckets) {
    const known = new Set<string>();
    const add = (entries: Entry[]) => {
      const added = entries
        .filter((entry) => !isDeleted || (entry.isDeleted && entry.isLatest))
        .filter(({ key }) => isMatch(key.slice(prefix.length)) && !known.has(key));
      for (const { key } of added) known.add(key);
      const all = [...found.matches, ...added.map((entry) => ({ ...entry, bucket }))];
      found.isFull ||= all.length > MATCHES_MAX;
      if (added.length > 0) found.matches = all.slice(0, MATCHES_MAX);
    };

    try {
      // Names that begin with the text cost one request, however large the bucket is.
      if (!isDeleted) add((await list(bucket, prefix + text)).entries);
      yield 0;

      const pages = pagesOf((after) =>
        isDeleted
          ? listVersions(bucket, prefix, undefined, after)
          : list(bucket, prefix, after, ""),
      );
      for await (const entries of pages) {
        add(entries);
        yield entries.length;
        if (found.isFull) return;
      }
    } catch (error) {
      if (!isDenied(error) || buckets.length === 1) throw error;
      found.denied.push(bucket);
    }
  }
}

/** Searches while there is a text. A new `revision` searches again. */
export function useSearch(query: Query, revision = 0) {
  const begin = () => {
    if (!query.text.trim()) return;
    const result: Found = { matches: [], isFull: false, denied: [] };
    return { result, steps: search(query, result) };
  };
  return useScan(begin, [JSON.stringify(query), revision], TYPING_MS);
}

export function SearchStatus({ scan, total }: { scan: Scan<Found>; total?: number }) {
  const { matches, isFull, denied } = scan.result;
  const found = isFull
    ? `Only the first ${count(matches.length, "match", "matches")} are shown. Type more of the name.`
    : `${count(matches.length, "match", "matches")}.`;
  const some = denied.length > 3 ? count(denied.length, "bucket") : joined(denied);
  const skipped = denied.length > 0 ? ` You may not list ${some}.` : "";
  return <ScanStatus scan={scan} found={found + skipped} total={total} />;
}

type FieldProps = { label: string; text: string; onInput: (text: string) => void };

/** The field of a search. The key `/` leads into it. */
export function SearchField({ label, text, onInput }: FieldProps) {
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => {
    const focus = (event: KeyboardEvent) => {
      if (event.key !== "/" || (event.target as Element).matches("input, textarea")) return;
      event.preventDefault();
      field.current?.focus();
    };
    addEventListener("keydown", focus);
    return () => removeEventListener("keydown", focus);
  }, []);
  return (
    <span class="search">
      <SearchIcon />
      <input
        ref={field}
        type="search"
        aria-label={label}
        placeholder={label}
        spellcheck={false}
        value={text}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
    </span>
  );
}
