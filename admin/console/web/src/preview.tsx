// Shows an object where the browser can do so without running anything of it: pictures, sound,
// films, PDF, and the beginning of texts and tables.

import { Gunzip } from "fflate";
import { Maximize2, X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { s3, s3Url, sessionHeaders, target, ticketUrl } from "./api";
import { rowsOf } from "./csv";
import { mediaType } from "./file-types";
import { count, lines, visible } from "./format";
import { Grid, Markdown } from "./markdown";
import { Modal, Problem } from "./components";
import type { ParquetRequest, ParquetTable } from "./parquet-worker";

/** The part of a text that is shown. */
const TEXT_BYTES = 256 * 2 ** 10;
const ROWS = 200;
/** What must be read whole to be shown may not be longer, also after it is decompressed. */
const WHOLE_BYTES_MAX = 64 * 2 ** 20;
/** Compressed bytes that are decompressed at once. They can grow a thousandfold. */
const GZIP_STEP_BYTES = 4096;
/** Maximum bytes of input without output. The inflater rescans an endless header at each step. */
const GZIP_IDLE_BYTES_MAX = 256 << 10;
const NOT_GZIP = "No preview: the object is not valid gzip.";
const PARQUET_TIMEOUT_MS = 60_000;
/** Asks for the stored bytes. The browser cannot decode a range, and decodes without any limit. */
const AS_STORED = { "response-content-encoding": "identity" };
const TEXT_TYPE =
  /^(text\/|application\/(json|xml|yaml|toml|javascript|x-ndjson|x-sh))|\+(json|xml)/;
const TEXT_NAME =
  /\.(txt|md|json|ndjson|csv|tsv|log|ya?ml|toml|xml|html?|css|[jt]sx?|py|rs|go|java|c|h|sh|sql|ini|conf)$/i;

type Props = { bucket: string; name: string; type: string; encoding: string; size: number };

function Picture({ url, name }: { url: string; name: string }) {
  const [isBroken, setBroken] = useState(false);
  if (isBroken) return <p class="quiet">No preview: the browser cannot read this picture.</p>;
  return (
    <img
      class="preview"
      src={url}
      alt={`Preview of ${visible(name)}`}
      onError={() => setBroken(true)}
    />
  );
}

async function media(props: Props, type: string) {
  const { bucket, name } = props;
  if (isGzip(props)) return <Picture url={await dataUrl(await whole(props), type)} name={name} />;

  const url = await ticketUrl(
    target(bucket, name, { ...AS_STORED, "response-content-type": type }),
  );
  if (type.startsWith("video/"))
    return <video class="preview" src={url} controls preload="metadata" />;
  if (type.startsWith("audio/"))
    return <audio class="preview" src={url} controls preload="metadata" />;
  // A scripted picture is as harmless as any other in this place.
  return <Picture url={url} name={name} />;
}

/** Unlike a blob's URL, this one does not have the console's origin if it is opened in a tab. */
function dataUrl(bytes: Blob, type: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(reader.result as string);
    reader.onerror = () => reject(reader.error);
    reader.readAsDataURL(new Blob([bytes], { type }));
  });
}

function isGzip({ name, encoding }: Props): boolean {
  return /gzip/i.test(encoding) || /\.gz$/i.test(name);
}

/** Returns the name that says what the decompressed content is. */
function contentName({ name }: Props): string {
  return name.replace(/\.gz$/i, "");
}

/** Returns the function that makes an object's preview, if it can have one. */
function loaderOf(props: Props) {
  const { type, size, encoding } = props;
  const name = contentName(props);
  if (size === 0 || /\b(br|zstd|deflate|compress)\b/i.test(encoding)) return;

  const kind = /^(image|video|audio)\/[\w.+-]+/.exec(type)?.[0] ?? mediaType(name);
  if (kind && (kind.startsWith("image/") || !isGzip(props))) return () => media(props, kind);
  if (/\.parquet$/i.test(name) && !isGzip(props)) return () => parquet(props);
  if ((type === "application/pdf" || /\.pdf$/i.test(name)) && size <= WHOLE_BYTES_MAX)
    return () => pdf(props);
  if (TEXT_TYPE.test(type) || TEXT_NAME.test(name)) return () => text(props);
}

/** The preview in the panel, or over the whole window. */
export function Preview(props: Props) {
  const [shown, setShown] = useState<ComponentChildren>();
  const [problem, setProblem] = useState<unknown>();
  const [isLarge, setLarge] = useState(false);
  const load = loaderOf(props);
  useEffect(() => {
    load?.().then(setShown, setProblem);
  }, []);

  if (!load) return null;
  if (problem) return <Problem of={problem} />;
  if (!shown) return <p class="quiet">Loading the preview</p>;
  if (isLarge)
    return (
      <Modal title={visible(props.name)} class="large" onClose={() => setLarge(false)}>
        <button class="icon corner" aria-label="Close the preview" onClick={() => setLarge(false)}>
          <X />
        </button>
        {shown}
      </Modal>
    );
  return (
    <div class="framed">
      <button class="plain corner" onClick={() => setLarge(true)}>
        <Maximize2 />
        Enlarge
      </button>
      {shown}
    </div>
  );
}

/** Reads at most `limit` bytes of the content. It decompresses no more than it needs for them. */
async function beginning(props: Props, limit: number) {
  // Data that cannot be compressed grows a little.
  const headers = { range: `bytes=0-${isGzip(props) ? 2 * limit : limit}` };
  const stored = (await s3(target(props.bucket, props.name, AS_STORED), { headers })).body!;
  const content = isGzip(props) ? gunzip(stored) : stored;

  const reader = content.getReader();
  const chunks: Uint8Array<ArrayBuffer>[] = [];
  let length = 0;
  while (length <= limit) {
    const { value } = await reader.read();
    if (!value) break;
    chunks.push(value);
    length += value.length;
  }
  void reader.cancel().catch(() => {});
  return { bytes: new Blob(chunks).slice(0, limit), isWhole: length <= limit };
}

/** Decompresses only as far as the result is read. */
function gunzip(stored: ReadableStream<Uint8Array<ArrayBuffer>>) {
  const reader = stored.getReader();
  let input = new Uint8Array();
  let [hasOutput, isDone] = [false, false];
  const inflater = new Gunzip();
  return new ReadableStream<Uint8Array<ArrayBuffer>>({
    start(controller) {
      inflater.ondata = (bytes) => {
        if (bytes.length === 0) return;
        hasOutput = true;
        controller.enqueue(bytes.slice());
      };
    },
    async pull(controller) {
      let idleBytes = 0;
      for (hasOutput = false; !hasOutput && !isDone; input = input.subarray(GZIP_STEP_BYTES)) {
        if (idleBytes > GZIP_IDLE_BYTES_MAX) throw new Error(NOT_GZIP);
        if (input.length === 0) {
          const { value, done } = await reader.read();
          [input, isDone] = [value ?? input, done];
        }
        idleBytes += Math.min(input.length, GZIP_STEP_BYTES);
        try {
          inflater.push(input.subarray(0, GZIP_STEP_BYTES), isDone);
        } catch {
          throw new Error(NOT_GZIP);
        }
      }
      if (isDone) controller.close();
    },
    cancel: () => reader.cancel(),
  });
}

async function whole(props: Props): Promise<Blob> {
  const { bytes, isWhole } = await beginning(props, WHOLE_BYTES_MAX);
  if (!isWhole) throw new Error("No preview: the content is larger than 64 MiB.");
  return bytes;
}

async function text(props: Props) {
  const [name, type] = [contentName(props), props.type];
  const { bytes, isWhole } = await beginning(props, TEXT_BYTES);
  const found = await bytes.text();
  if (/\.md$/i.test(name) || type.startsWith("text/markdown"))
    return <Beginning isWhole={isWhole} of={<Markdown text={found} />} />;
  if (/\.[ct]sv$/i.test(name) || type.startsWith("text/csv")) {
    const [head, ...rows] = rowsOf(found, /\.tsv$/i.test(name) ? "\t" : ",", isWhole, ROWS + 1);
    if (head)
      return (
        <Table
          head={head}
          rows={rows}
          note={isWhole && rows.length < ROWS ? "" : `The first ${count(rows.length, "row")}.`}
        />
      );
  }
  const plain = (
    <pre class="preview" tabIndex={0} role="region" aria-label="Preview">
      {lines(found)}
    </pre>
  );
  return <Beginning isWhole={isWhole} of={plain} />;
}

function Beginning({ isWhole, of: shown }: { isWhole: boolean; of: ComponentChildren }) {
  return (
    <>
      {shown}
      {!isWhole && <p class="quiet">Only the beginning is shown.</p>}
    </>
  );
}

async function parquet({ bucket, name, size }: Props) {
  const worker = new Worker(new URL("./parquet-worker.ts", import.meta.url));
  const url = s3Url(target(bucket, name, AS_STORED));
  worker.postMessage({ url, headers: sessionHeaders(), size, rows: ROWS } satisfies ParquetRequest);

  const { head, rows, total } = await new Promise<ParquetTable>((resolve, reject) => {
    const fail = (why: string) => reject(new Error(`No preview: ${why}`));
    worker.onmessage = ({ data }) => (data.error ? fail(data.error) : resolve(data));
    worker.onerror = () => fail("the reader of Parquet failed.");
    setTimeout(() => fail("reading the first rows takes too long."), PARQUET_TIMEOUT_MS);
  }).finally(() => worker.terminate());
  const note = total > rows.length ? `The first ${rows.length} of ${count(total, "row")}.` : "";
  return <Table head={head} rows={rows} note={note} />;
}

function Table({ head, rows, note }: { head: string[]; rows: string[][]; note: string }) {
  return (
    <>
      <div class="preview document" tabIndex={0} role="region" aria-label="Preview">
        <Grid head={head.map(visible)} rows={rows.map((row) => row.map(visible))} />
      </div>
      {note && <p class="quiet">{note}</p>}
    </>
  );
}

async function pdf(props: Props) {
  const bytes = await whole(props);
  return <Paper bytes={bytes} name={props.name} />;
}

function Paper({ bytes, name }: { bytes: Blob; name: string }) {
  const [url, setUrl] = useState("");
  useEffect(() => {
    // With this type the browser opens the bytes as a paper or not at all, whatever they are.
    const own = URL.createObjectURL(new Blob([bytes], { type: "application/pdf" }));
    setUrl(own);
    return () => URL.revokeObjectURL(own);
  }, [bytes]);
  return url ? <iframe class="preview" src={url} title={`Preview of ${visible(name)}`} /> : null;
}
