// Shows an object where the browser can do so without running anything of it: pictures, sound,
// films, PDF, and the beginning of texts and tables.

import { parquetMetadataAsync, parquetReadObjects } from "hyparquet";
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { s3, target, ticketUrl } from "./api";
import { rowsOf } from "./csv";
import { count, lines, visible } from "./format";
import { Grid, Markdown } from "./markdown";
import { Problem } from "./components";

/** The part of a text that is shown. */
const TEXT_BYTES = 64 * 2 ** 10;
const ROWS = 50;
/** What must be read whole to be shown may not be longer. */
const WHOLE_BYTES_MAX = 64 * 2 ** 20;
const TEXT_TYPE =
  /^(text\/|application\/(json|xml|yaml|toml|javascript|x-ndjson|x-sh))|\+(json|xml)/;
const TEXT_NAME =
  /\.(txt|md|json|ndjson|csv|tsv|log|ya?ml|toml|xml|html?|css|[jt]sx?|py|rs|go|java|c|h|sh|sql|ini|conf)$/i;

type Props = { bucket: string; name: string; type: string; size: number };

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

async function media({ bucket, name, type }: Props) {
  const url = await ticketUrl(target(bucket, name));
  if (type.startsWith("video/"))
    return <video class="preview" src={url} controls preload="metadata" />;
  if (type.startsWith("audio/"))
    return <audio class="preview" src={url} controls preload="metadata" />;
  // A scripted picture is as harmless as any other in this place.
  return <Picture url={url} name={name} />;
}

export function Preview(props: Props) {
  const { name, type, size } = props;
  if (size === 0) return null;
  if (/^(image|video|audio)\//.test(type)) return <Loaded load={() => media(props)} />;
  if (/\.parquet$/i.test(name)) return <Loaded load={() => parquet(props)} />;
  if ((type === "application/pdf" || /\.pdf$/i.test(name)) && size <= WHOLE_BYTES_MAX)
    return <Loaded load={() => pdf(props)} />;
  if (TEXT_TYPE.test(type) || TEXT_NAME.test(name)) return <Loaded load={() => text(props)} />;
  return null;
}

/** What `load` returns, once it is there. */
function Loaded({ load }: { load: () => Promise<ComponentChildren> }) {
  const [shown, setShown] = useState<ComponentChildren>(<p class="quiet">Loading the preview</p>);
  const [problem, setProblem] = useState<unknown>();
  useEffect(() => {
    load().then(setShown, setProblem);
  }, []);
  return problem ? <Problem of={problem} /> : shown;
}

async function read({ bucket, name }: Props, start: number, end: number): Promise<Response> {
  return s3(target(bucket, name), { headers: { range: `bytes=${start}-${end - 1}` } });
}

async function text(props: Props) {
  const { name, type, size } = props;
  const found = await (await read(props, 0, TEXT_BYTES)).text();
  const isWhole = size <= TEXT_BYTES;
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
  const whole = (
    <pre class="preview" tabIndex={0} role="region" aria-label="Preview">
      {lines(found)}
    </pre>
  );
  return <Beginning isWhole={isWhole} of={whole} />;
}

function Beginning({ isWhole, of: shown }: { isWhole: boolean; of: ComponentChildren }) {
  return (
    <>
      {shown}
      {!isWhole && <p class="quiet">Only the beginning is shown.</p>}
    </>
  );
}

/** Reads the end of the file, which says where everything is, and then the first rows alone. */
async function parquet(props: Props) {
  const slice = async (start: number, end = props.size) =>
    (await read(props, start, end)).arrayBuffer();
  const file = { byteLength: props.size, slice };
  const metadata = await parquetMetadataAsync(file);
  // Its first rows come with their whole group.
  if (Number(metadata.row_groups[0]?.total_byte_size ?? 0) > WHOLE_BYTES_MAX)
    throw new Error("The first group of rows is too long for a preview.");
  const rows = await parquetReadObjects({ file, metadata, rowStart: 0, rowEnd: ROWS });
  const head = metadata.schema.filter((column) => !column.num_children).map(({ name }) => name);
  const columns = rows[0] ? Object.keys(rows[0]) : head;
  const total = Number(metadata.num_rows);
  const note = total > rows.length ? `The first ${rows.length} of ${count(total, "row")}.` : "";
  return (
    <Table
      head={columns}
      rows={rows.map((row) => columns.map((column) => cell(row[column])))}
      note={note}
    />
  );
}

function cell(value: unknown): string {
  if (value === null || value === undefined) return "";
  if (value instanceof Date) return value.toISOString();
  if (typeof value !== "object") return String(value);
  return JSON.stringify(value, (_, part) => (typeof part === "bigint" ? String(part) : part));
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
  const bytes = await (await read(props, 0, props.size)).arrayBuffer();
  return <Paper bytes={bytes} name={props.name} />;
}

function Paper({ bytes, name }: { bytes: ArrayBuffer; name: string }) {
  const [url, setUrl] = useState("");
  useEffect(() => {
    // With this type the browser opens the bytes as a paper or not at all, whatever they are.
    const own = URL.createObjectURL(new Blob([bytes], { type: "application/pdf" }));
    setUrl(own);
    return () => URL.revokeObjectURL(own);
  }, [bytes]);
  return url ? <iframe class="preview" src={url} title={`Preview of ${visible(name)}`} /> : null;
}
