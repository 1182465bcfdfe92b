// Turns values into what people read: names, sizes, times.

/** Characters that are invisible or change the direction of the text around them. */
const HIDDEN = /[\u0000-\u001f\u007f-\u009f\u200b-\u200f\u2028-\u202e\u2060-\u2069\ufeff]/g;

/** A name as text that shows every character of it. */
export function visible(name: string): string {
  return name.replace(
    HIDDEN,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/** Like `visible`, for a text of several lines. */
export function lines(text: string): string {
  // Every second part is white space, which stays as it is.
  return text
    .split(/([\n\r\t]+)/)
    .map((part, index) => (index % 2 ? part : visible(part)))
    .join("");
}

/** A word for a shell, with nothing hidden in it. */
export function quoted(text: string): string {
  return /^[\w./:=-]+$/.test(text) ? text : `'${visible(text).replaceAll("'", "'\\''")}'`;
}

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

/** `1.4 GiB`. */
export function size(bytes: number): string {
  let unit = 0;
  let value = bytes;
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024;
    unit += 1;
  }
  const digits = unit > 0 && value < 10 ? 1 : 0;
  return `${value.toFixed(digits)} ${UNITS[unit]}`;
}

/** `1,204 objects`, `1 object`. */
export function count(number: number, noun: string, plural = `${noun}s`): string {
  return `${number.toLocaleString("en")} ${number === 1 ? noun : plural}`;
}

export type Changes = Record<"changed" | "deleted" | "added", number>;

/** `2 changed, 1 deleted`, or for one object `changed`. */
export function since(sums: Changes, isFolder: boolean): string {
  return (["changed", "deleted", "added"] as const)
    .filter((change) => sums[change] > 0)
    .map((change) => (isFolder ? `${sums[change].toLocaleString("en")} ${change}` : change))
    .join(", ");
}

/** `a, b and c`. */
export function joined(items: string[], last = "and"): string {
  return items.length < 2
    ? (items[0] ?? "")
    : `${items.slice(0, -1).join(", ")} ${last} ${items.at(-1)}`;
}

/** Sorts names as people do: `node2` before `node10`. */
export function byName(one: string, other: string): number {
  return one.localeCompare(other, "en", { numeric: true });
}

const STEPS: [number, (value: number) => string][] = [
  [60, (value) => `${value} s`],
  [60, (value) => `${value} min`],
  [24, (value) => `${value} h`],
  [30, (value) => count(value, "day")],
  [12, (value) => count(value, "month")],
  [Infinity, (value) => count(value, "year")],
];

/** `5 min ago`. */
export function ago(time: Date, now = Date.now()): string {
  let value = Math.max(0, now - time.getTime()) / 1000;
  if (value < 5) return "just now";
  for (const [length, words] of STEPS) {
    if (value < length) return `${words(Math.floor(value))} ago`;
    value /= length;
  }
  return "";
}

/** `2026-12-01 10:00:05`, in the time zone of the browser. */
export function exact(time: Date): string {
  const two = (number: number) => String(number).padStart(2, "0");
  const day = [time.getFullYear(), two(time.getMonth() + 1), two(time.getDate())].join("-");
  return `${day} ${[time.getHours(), time.getMinutes(), time.getSeconds()].map(two).join(":")}`;
}

/** `45 s`, `3 min`, `5 h`. */
export function duration(ms: number): string {
  const seconds = Math.floor(ms / 1000);
  if (seconds < 100) return `${seconds} s`;
  return seconds < 6000 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
}

/** A time as a field of the type `datetime-local` has it. */
export function localInput(time: Date): string {
  return new Date(time.getTime() - 60_000 * time.getTimezoneOffset()).toISOString().slice(0, 19);
}
