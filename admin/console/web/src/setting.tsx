// What all settings of a bucket share: reading and writing S3's documents, and a line that says how
// it is now and opens a form.

import { Camera, Files, History, LayoutDashboard, Settings, ShieldCheck } from "lucide-preact";
import { type ComponentChildren, createContext } from "preact";
import { useContext, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Failure, isDenied, s3, target, xml } from "./api";
import { Name, Problem } from "./components";
import { type Route, address, go } from "./route";

/** The condition under which a document is still as this page has read it, by its URL. */
const unchanged = new Map<string, Record<string, string>>();

/** Reads a document of a bucket's configuration. Undefined if it was never set. */
export async function readText(bucket: string, kind: string): Promise<string | undefined> {
  const url = target(bucket, "", { [kind]: "" });
  try {
    const response = await s3(url);
    const etag = response.headers.get("etag");
    unchanged.set(url, etag ? { "if-match": etag } : {});
    return await response.text();
  } catch (error) {
    if (!(error instanceof Failure) || error.status !== 404 || error.code === "NoSuchBucket")
      throw error;
    unchanged.set(url, { "if-none-match": "*" });
    return undefined;
  }
}

/** Like `readText`, for XML. */
export async function read(bucket: string, kind: string): Promise<Document | undefined> {
  const text = await readText(bucket, kind);
  return text === undefined ? undefined : xml(text);
}

/**
 * Writes a document of a bucket's configuration, or deletes it if there is none. Fails if it has
 * changed since this page read it, because that change would be undone.
 */
export async function write(bucket: string, kind: string, body?: string) {
  const url = target(bucket, "", { [kind]: "" });
  const method = body === undefined ? "DELETE" : "PUT";
  try {
    await s3(url, { method, body, headers: unchanged.get(url) });
  } catch (error) {
    if (!(error instanceof Failure) || error.status !== 412) throw error;
    throw new Error(
      "Nothing was saved, because this setting was changed elsewhere. Reload the page to see it.",
    );
  }
  unchanged.delete(url);
}

export type Tree = string | number | boolean | undefined | Tree[] | { [name: string]: Tree };

/** Writes XML. The names of an object become elements, and a list repeats its element. */
export function element(name: string, value: Tree): string {
  if (value === undefined) return "";
  if (Array.isArray(value)) return value.map((one) => element(name, one)).join("");
  const content =
    typeof value === "object"
      ? Object.entries(value).map((pair) => element(...pair))
      : [String(value).replace(/[&<>]/g, (character) => `&#${character.charCodeAt(0)};`)];
  return `<${name}>${content.join("")}</${name.split(" ")[0]}>`;
}

export type LoadState<T> = {
  value?: T;
  problem?: unknown;
  /** Reads it again and shows it. */
  reload: () => Promise<void>;
  /** Only reads it again. */
  load: () => Promise<T>;
};

/** Loads something when the page opens. */
export function useLoaded<T>(load: () => Promise<T>): LoadState<T> {
  const [state, setState] = useState<{ value?: T; problem?: unknown }>({});
  const reload = () =>
    load().then(
      (value) => setState({ value }),
      (problem) => setState({ problem }),
    );
  useEffect(() => void reload(), []);
  return { ...state, reload, load };
}

type HeadProps = {
  bucket: string;
  page: string;
  prefix?: string;
  deleted?: string;
  at?: string;
  snapshot?: string;
  to?: string;
  name?: string;
};

const TABS = [
  { path: "objects", name: "Objects", Icon: Files, hasFolders: true },
  { path: "past", name: "History", Icon: History, hasFolders: true },
  { path: "snapshots", name: "Snapshots", Icon: Camera, hasFolders: true },
  { path: "space", name: "Space", Icon: LayoutDashboard, hasFolders: true },
  { path: "bucket", name: "Settings", Icon: Settings },
  { path: "access", name: "Access", Icon: ShieldCheck },
];

/** If the open bucket is a read-only link: the bucket whose snapshot it shows. */
export const LinkSource = createContext<string | undefined>(undefined);

/** The path to a bucket, a folder in it or an object, and the tabs of the bucket. */
export function BucketHead({ bucket, page, prefix = "", name, ...view }: HeadProps) {
  const source = useContext(LinkSource);
  const tabs = TABS.filter(({ path }) => !source || ["objects", "bucket"].includes(path));
  const folders = prefix.split("/").slice(0, -1);
  const steps = folders.map((folder, index) => ({
    name: folder,
    prefix: `${folders.slice(0, index + 1).join("/")}/`,
    key: "",
  }));
  if (name) steps.push({ name, prefix, key: prefix + name });
  const browser = ["space", "past", "snapshots"].includes(page) ? page : "objects";
  return (
    <header class="head">
      <h1 class="path">
        <a href={address({ page: page === "space" ? page : "objects" })}>Buckets</a>
        <span class="quiet">/</span>
        <a href={address({ page: browser, bucket, ...view })}>{bucket}</a>
        {steps.map(({ name, prefix, key }) => (
          <>
            <span class="quiet">/</span>
            <a href={address({ page: browser, bucket, ...view, prefix, key })}>
              <Name of={name} />
            </a>
          </>
        ))}
      </h1>
      <div class="tabs">
        {tabs.map(({ path, name, Icon, hasFolders }) => (
          <a
            href={address({ page: path, bucket, prefix: (hasFolders && prefix) || undefined })}
            aria-current={path === page ? "page" : undefined}
          >
            <Icon />
            {name}
          </a>
        ))}
      </div>
      {source && (
        <p class="note">
          Read-only link to a snapshot of{" "}
          <a href={address({ page: "snapshots", bucket: source })}>{source}</a>. Its objects never
          change.
        </p>
      )}
    </header>
  );
}

type SettingProps = {
  place: Route;
  /** Its name in the address. */
  id: string;
  title: string;
  /** How it is now and what that means for people. Nothing until it is known. */
  now?: ComponentChildren;
  problem?: unknown;
  /** What the form does, such as `Add tags`. */
  verb?: string;
  /** The form. */
  children?: ComponentChildren;
  /** Stands in place of the form if the change needs none. */
  action?: ComponentChildren;
};

/** Gets the title of each setting that the user may not read. Such a setting has no line. */
export const OnDenied = createContext<(title: string) => void>(() => {});

/** A line for a setting. Its form has an address, so that links and Back work. */
export function Setting({ place, id, title, now, problem, verb, children, action }: SettingProps) {
  const isOpen = place.setting === id;
  const isHidden = now === undefined && isDenied(problem);
  const onDenied = useContext(OnDenied);
  useEffect(() => {
    if (isHidden) onDenied(title);
  }, [isHidden]);
  const line = useRef<HTMLElement>(null);
  useEffect(() => {
    if (isOpen) line.current?.scrollIntoView({ block: "nearest" });
  }, [isOpen]);
  if (isHidden) return null;

  return (
    <section ref={line} class={isOpen ? "setting open" : "setting"} aria-label={title}>
      <h2>{title}</h2>
      <div class="now">
        {now ?? (!problem && "…")}
        <Problem of={problem} />
      </div>
      {action}
      {now !== undefined && verb && (
        <a
          class="button plain"
          id={`open-${id}`}
          aria-expanded={isOpen}
          href={address({ ...place, setting: isOpen ? undefined : id })}
        >
          {isOpen ? "Close" : verb}
        </a>
      )}
      {isOpen && now !== undefined && <div class="form">{children}</div>}
    </section>
  );
}

type FormProps<T> = {
  place: Route;
  /** What the fields begin with. */
  loaded: LoadState<T>;
  /** Returns the part of it that the form changes. */
  part?: (value: T) => unknown;
  /** Stores what the fields say. If it fails, the form stays open and shows why. */
  onSave: (fields: FormData) => Promise<void>;
  /** Forgets what the person chose so far, if anything outside of the form knows it. */
  onForget?: () => void;
  verb?: string;
  children: ComponentChildren;
};

/**
 * A form for a setting. Before it saves, it reads the setting again, and asks if somebody else has
 * changed it.
 */
export function Form<T>(props: FormProps<T>) {
  const [round, setRound] = useState(0);
  return <OpenForm key={round} {...props} onNext={() => setRound(round + 1)} />;
}

/** Returns a value that may contain parts of documents as text, to compare it. */
function compared(value: unknown): string | undefined {
  return JSON.stringify(value, (_, part) =>
    part instanceof Node ? new XMLSerializer().serializeToString(part) : part,
  );
}

/** The form until it closes or loads the new state. */
function OpenForm<T>({
  place,
  loaded,
  part = (value) => value,
  onSave,
  onForget,
  onNext,
  verb = "Save",
  children,
}: FormProps<T> & { onNext: () => void }) {
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState<unknown>();
  const [isOutdated, setOutdated] = useState(false);
  /** What the person knows to be stored. */
  const known = useRef(compared(part(loaded.value!)));
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => {
    form.current?.querySelector<HTMLElement>("input, select, textarea, button")?.focus();
    return onForget;
  }, []);
  const close = () => {
    go({ ...place, setting: undefined });
    document.getElementById(`open-${place.setting}`)?.focus();
  };
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    setBusy(true);
    setProblem(undefined);
    try {
      const stored = compared(part(await loaded.load()));
      if (stored === known.current) {
        await onSave(new FormData(form.current!));
        await loaded.reload();
        return close();
      }
      known.current = stored;
      setOutdated(true);
    } catch (error) {
      setProblem(error);
    }
    setBusy(false);
  };
  const restart = async () => {
    await loaded.reload();
    onForget?.();
    onNext();
  };
  return (
    <form
      ref={form}
      onSubmit={submit}
      onKeyDown={(event) =>
        event.key === "Escape" && !(event.target instanceof HTMLTextAreaElement) && close()
      }
    >
      {children}
      {isOutdated && (
        <p class="warning" role="alert">
          This setting has changed since you opened it. Saving replaces that change. Loading the new
          state drops what you entered here.
        </p>
      )}
      <Problem of={problem} />
      <p class="row">
        <button disabled={isBusy}>
          {isBusy ? "Saving" : isOutdated ? `${verb} anyway` : verb}
        </button>
        {isOutdated && (
          <button type="button" class="plain" onClick={restart}>
            Load the new state
          </button>
        )}
        <button type="button" class="plain" onClick={close}>
          Cancel
        </button>
      </p>
    </form>
  );
}

/** A field with its name above it, and what it is for below. */
export function Field({
  name,
  about,
  children,
}: {
  name: string;
  about?: ComponentChildren;
  children: ComponentChildren;
}) {
  return (
    <label class="field">
      <span>{name}</span>
      {children}
      {about && <span class="quiet">{about}</span>}
    </label>
  );
}

/**
 * A field that offers texts by their values. It begins with `chosen` and then belongs to the
 * person.
 */
export function Choice({
  name,
  label,
  options,
  chosen,
}: {
  name: string;
  label?: string;
  options: Record<string, string>;
  chosen?: string;
}) {
  return (
    <select name={name} aria-label={label}>
      {Object.entries(options).map(([value, text]) => (
        <option value={value} selected={value === chosen}>
          {text}
        </option>
      ))}
    </select>
  );
}

/** The text of a field without space around it. */
export function text(fields: FormData, name: string): string {
  return String(fields.get(name) ?? "").trim();
}

/** The words of a field, whatever separates them. */
export function words(fields: FormData, name: string): string[] {
  return text(fields, name)
    .split(/[\s,]+/)
    .filter(Boolean);
}
