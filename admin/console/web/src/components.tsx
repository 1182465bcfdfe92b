// Small parts that several pages use.

import { Check, Copy as CopyIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Failure } from "./api";
import { ago, exact, size, visible } from "./format";

/** What went wrong, until something else replaces it. */
export function Problem({ of: problem, onRetry }: { of: unknown; onRetry?: () => void }) {
  if (!problem) return null;
  const text = problem instanceof Error ? problem.message : String(problem);
  const { requestId, code } = problem instanceof Failure ? problem : { requestId: "", code: "" };
  return (
    <p class="problem" role="alert">
      {text} {requestId && <span class="quiet">Request {requestId}</span>}{" "}
      {/* The codes of S3, and only those, begin with a capital letter. */}
      {/^[A-Z]/.test(code) && (
        <a href={`docs/errors/${encodeURIComponent(code)}`} target="_blank">
          What to do
        </a>
      )}
      {onRetry && (
        <button class="plain" onClick={onRetry}>
          Try again
        </button>
      )}
    </p>
  );
}

export function Size({ bytes }: { bytes: number }) {
  return <span title={`${bytes.toLocaleString("en")} bytes`}>{size(bytes)}</span>;
}

export function Time({ at }: { at: Date }) {
  return (
    <time title={exact(at)} dateTime={at.toISOString()}>
      {ago(at)}
    </time>
  );
}

/** A name that somebody else chose: nothing in it can change the text around it. */
export function Name({ of: name }: { of: string }) {
  const shown = visible(name).replace(/^ +| +$/g, (spaces) => "␣".repeat(spaces.length));
  return <bdi class="name">{shown}</bdi>;
}

export function Copy({ text, label = "Text to copy" }: { text: string; label?: string }) {
  const [isCopied, setCopied] = useState(false);
  useEffect(() => setCopied(false), [text]);
  const field = useRef<HTMLTextAreaElement>(null);
  const copy = () => {
    // The clipboard's API is missing where the console is served without TLS.
    field.current?.select();
    document.execCommand("copy");
    setCopied(true);
  };
  return (
    <span class="copy">
      <textarea
        ref={field}
        readOnly
        rows={text.split("\n").length}
        wrap="off"
        value={text}
        aria-label={label}
      />
      <button class="plain" onClick={copy}>
        {isCopied ? <Check /> : <CopyIcon />}
        {isCopied ? "Copied" : "Copy"}
      </button>
    </span>
  );
}

/** A command inside a sentence, with a button that copies it. */
export function Command({ text }: { text: string }) {
  const [copied, setCopied] = useState("");
  const code = useRef<HTMLElement>(null);
  const copy = () => {
    getSelection()?.selectAllChildren(code.current!);
    document.execCommand("copy");
    setCopied(text);
  };
  return (
    <span class="command">
      <code ref={code}>{text}</code>
      <button type="button" class="icon" aria-label="Copy the command" title="Copy" onClick={copy}>
        {copied === text ? <Check /> : <CopyIcon />}
      </button>
    </span>
  );
}

type ModalProps = {
  title: string;
  class?: string;
  onClose: () => void;
  children: ComponentChildren;
};

/** A dialog over the page. Esc closes it. */
export function Modal({ title, class: look, onClose, children }: ModalProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} class={look} onClose={onClose} aria-label={title}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

type ConfirmProps = {
  title: string;
  verb: string;
  /** Whether nothing is lost by it. */
  isHarmless?: boolean;
  onYes: () => void;
  onNo: () => void;
  children?: ComponentChildren;
};

/** Asks before something goes for good. The button repeats what it does. */
export function Confirm(props: ConfirmProps) {
  return (
    <Modal title={props.title} onClose={props.onNo}>
      {props.children}
      <p class="row end">
        <button class="plain" onClick={props.onNo}>
          {props.isHarmless ? "Cancel" : "Keep"}
        </button>
        <button class={props.isHarmless ? "" : "danger"} onClick={props.onYes}>
          {props.verb}
        </button>
      </p>
    </Modal>
  );
}

/**
 * The height of a row. Browsers can show 33 million pixels, which is a million rows of this height.
 */
const ROW_PX = 32;
/** Rows above and below the visible ones, so that fast scrolling shows no gap. */
const MARGIN = 12;

type RowsProps<T> = {
  items: T[];
  head: ComponentChildren;
  columns: number;
  row: (item: T, index: number) => ComponentChildren;
  /** Called when the end comes near. */
  onEnd?: () => void;
  empty: ComponentChildren;
  /** Whether rows have twice the usual height. */
  isTall?: boolean;
};

/** A table of any length. Only the visible rows are in the page. */
export function Rows<T>({ items, head, columns, row, onEnd, empty, isTall }: RowsProps<T>) {
  const rowPx = isTall ? 2 * ROW_PX : ROW_PX;
  const box = useRef<HTMLDivElement>(null);
  const [view, setView] = useState({ top: 0, height: 800 });
  const look = () => {
    // The list may be gone before its last event.
    if (!box.current) return;
    const { scrollTop, clientHeight } = box.current;
    setView({ top: Math.floor(scrollTop / ROW_PX) * ROW_PX, height: clientHeight });
  };
  useEffect(() => {
    look();
    const observer = new ResizeObserver(look);
    observer.observe(box.current!);
    return () => observer.disconnect();
  }, []);
  const top = Math.min(items.length, Math.floor(view.top / rowPx));
  const first = Math.max(0, top - MARGIN);
  const last = Math.min(items.length, top + Math.ceil(view.height / rowPx) + MARGIN);
  useEffect(() => {
    if (last + 200 >= items.length) onEnd?.();
  }, [last, items.length, onEnd]);
  const space = (rows: number) =>
    rows > 0 && (
      <tr class="space" aria-hidden="true" style={{ height: `${rows * rowPx}px` }}>
        <td colSpan={columns} />
      </tr>
    );
  return (
    <div class={isTall ? "rows tall" : "rows"} ref={box} onScroll={look}>
      <table aria-rowcount={items.length + 1}>
        <thead>{head}</thead>
        <tbody onKeyDown={move}>
          {space(first)}
          {items.slice(first, last).map((item, index) => row(item, first + index))}
          {space(items.length - last)}
        </tbody>
      </table>
      {items.length === 0 && empty && <div class="empty">{empty}</div>}
    </div>
  );
}

/** Moves the focus to the link of the next row by an arrow key. */
function move(event: KeyboardEvent) {
  const step = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
  const row = (event.target as Element).closest("tr");
  if (!step || !row) return;
  const next = row[step as "nextElementSibling"]?.querySelector("a");
  if (!next) return;
  event.preventDefault();
  next.focus();
}
