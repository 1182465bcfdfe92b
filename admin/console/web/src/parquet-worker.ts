// Reads the first rows of a Parquet file. It runs as a worker, so that the page can end it if a
// crafted file keeps it busy. The bytes that it reads and decompresses are limited here.

import { gunzipSync } from "fflate";
import { decompress } from "fzstd";
import {
  type Compressors,
  parquetMetadataAsync,
  parquetReadObjects,
  snappyUncompress,
} from "hyparquet";

export type ParquetRequest = {
  url: string;
  headers: Record<string, string>;
  size: number;
  rows: number;
};
export type ParquetTable = { head: string[]; rows: string[][]; total: number };

/** Maximum number of bytes that are read and decompressed together. */
const BYTES_MAX = 192 * 2 ** 20;
/** Maximum number of values in the first group of rows. A few bytes can encode billions. */
const VALUES_MAX = 50_000_000;
const CELL_LENGTH_MAX = 1000;
const TOO_LARGE = "the first group of rows is too large.";

let spent = 0;

function spend(bytes: number): number {
  spent += bytes;
  if (!(bytes >= 0 && spent <= BYTES_MAX)) throw new Error(TOO_LARGE);
  return bytes;
}

/** Each writes into a buffer of the size that the page's header declares, and never beyond it. */
const compressors: Compressors = {
  GZIP: (input, size) => gunzipSync(input, { out: new Uint8Array(spend(size)) }),
  ZSTD: (input, size) => decompress(input, new Uint8Array(spend(size))),
  SNAPPY: (input, size) => {
    const output = new Uint8Array(spend(size));
    snappyUncompress(input, output);
    return output;
  },
};

/** Reads the end of the file, which says where everything is, and then the first rows alone. */
async function read({ url, headers, size, rows: rowEnd }: ParquetRequest): Promise<ParquetTable> {
  const slice = async (start: number, end = size) => {
    spend(end - start);
    const answer = await fetch(url, {
      headers: { ...headers, range: `bytes=${start}-${end - 1}` },
    });
    if (answer.status !== 206) throw new Error(`the server returned status ${answer.status}.`);
    return answer.arrayBuffer();
  };
  const file = { byteLength: size, slice };
  const metadata = await parquetMetadataAsync(file);

  // The first rows come with their whole groups.
  let [rowCount, bytes, values] = [0, 0, 0];
  for (const group of metadata.row_groups) {
    if (rowCount >= rowEnd) break;
    rowCount += Number(group.num_rows);
    bytes += Number(group.total_byte_size);
    values += group.columns.reduce((sum, c) => sum + Number(c.meta_data?.num_values), 0);
  }
  if (bytes > BYTES_MAX || values > VALUES_MAX) throw new Error(TOO_LARGE);

  const rows = await parquetReadObjects({ file, metadata, compressors, rowStart: 0, rowEnd });
  const columns = metadata.schema.filter((column) => !column.num_children).map(({ name }) => name);
  const head = rows[0] ? Object.keys(rows[0]) : columns;
  return {
    head,
    rows: rows.map((row) => head.map((column) => cell(row[column]).slice(0, CELL_LENGTH_MAX))),
    total: Number(metadata.num_rows),
  };
}

function cell(value: unknown): string {
  if (value === null || value === undefined) return "";
  if (value instanceof Date) return value.toISOString();
  if (typeof value !== "object") return String(value);
  return JSON.stringify(value, (_, part) => (typeof part === "bigint" ? String(part) : part));
}

onmessage = ({ data }) =>
  read(data).then(
    (table) => postMessage(table),
    (error) => postMessage({ error: String(error?.message ?? error) }),
  );
