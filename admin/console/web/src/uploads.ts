// Uploads files: several at once, large ones in parts, each part again if the connection breaks. An
// upload that was paused or has failed goes on after its last part, as long as the page is open.
//
// The server itself refuses to overwrite (If-None-Match), so no object that appears meanwhile is
// lost. The upload then goes on if the bucket keeps versions, and otherwise waits for an answer.

import {
  Failure,
  IF_NEW,
  failure,
  isExisting,
  keepsVersions,
  s3,
  s3Url,
  sessionHeaders,
  target,
  xml,
} from "./api";

/** Files larger than this are sent in parts. */
const WHOLE_BYTES_MAX = 32 * 2 ** 20;
const PART_BYTES = 16 * 2 ** 20;
/** S3 allows this many parts. */
const PARTS_MAX = 10_000;
/** For larger files it pays to ask whether the key exists before they are sent. */
const UNCHECKED_BYTES_MAX = 64 * 2 ** 10;
const FILES_AT_ONCE = 4;
const TRIES = 5;

export type Upload = {
  id: number;
  bucket: string;
  key: string;
  file: File;
  sent: number;
  state: "waiting" | "sending" | "paused" | "exists" | "done" | "failed" | "cancelled";
  /** Whether it may overwrite an object. */
  mayReplace?: boolean;
  problem?: string;
  stop: AbortController;
  /** What S3 already has of a large file. */
  parts?: { uploadId: string; etags: string[] };
};

/** All uploads of this page, the newest last. */
export const uploads: Upload[] = [];
const listeners = new Set<() => void>();
let nextId = 0;
let running = 0;
let isAnnounced = false;

/** Calls `listener` after each change, at most once for each picture that the screen shows. */
export function watch(listener: () => void): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

function announce() {
  if (isAnnounced) return;
  isAnnounced = true;
  requestAnimationFrame(() => {
    isAnnounced = false;
    for (const listener of listeners) listener();
  });
}

export function add(bucket: string, files: { key: string; file: File }[]) {
  for (const { key, file } of files) {
    uploads.push({
      id: nextId++,
      bucket,
      key,
      file,
      sent: 0,
      state: "waiting",
      stop: new AbortController(),
    });
  }
  next();
}

/** Stops an upload and keeps the parts that were sent. */
export function pause(upload: Upload) {
  end(upload, "paused");
}

/** Stops an upload for good. */
export function cancel(upload: Upload) {
  end(upload, "cancelled");
}

function end(upload: Upload, state: "paused" | "cancelled") {
  upload.state = state;
  upload.stop.abort();
  if (state === "cancelled") discard(upload);
  announce();
}

/** Goes on after the last part that was sent. */
export function resume(upload: Upload) {
  Object.assign(upload, { state: "waiting", problem: undefined, stop: new AbortController() });
  next();
}

/** Lets an upload overwrite the object that it has found. */
export function replace(upload: Upload) {
  upload.mayReplace = true;
  resume(upload);
}

/**
 * Frees the parts of an upload that will not go on. If this fails, they stay until somebody aborts
 * the upload.
 */
function discard(upload: Upload) {
  const { bucket, key, parts } = upload;
  upload.parts = undefined;
  upload.sent = 0;
  if (parts)
    void s3(target(bucket, key, { uploadId: parts.uploadId }), { method: "DELETE" }).catch(
      () => {},
    );
}

export function isOpen({ state }: Upload): boolean {
  return state === "waiting" || state === "sending" || state === "paused" || state === "exists";
}

/** Removes what has ended from the list. */
export function clear() {
  uploads.filter(({ state }) => state === "failed").forEach(discard);
  uploads.splice(0, uploads.length, ...uploads.filter(isOpen));
  announce();
}

function next() {
  announce();
  while (running < FILES_AT_ONCE) {
    const upload = uploads.find((upload) => upload.state === "waiting");
    if (!upload) return;
    running += 1;
    void run(upload).finally(() => {
      running -= 1;
      next();
    });
  }
}

async function run(upload: Upload) {
  const { signal } = upload.stop;
  upload.state = "sending";
  try {
    if (!(await store(upload, signal))) {
      const isKept = await keepsVersions(upload.bucket);
      signal.throwIfAborted();
      return void Object.assign(upload, {
        state: isKept ? "waiting" : "exists",
        mayReplace: isKept,
      });
    }
    upload.sent = upload.file.size;
    upload.state = "done";
  } catch (error) {
    if (signal.aborted) return;
    upload.state = "failed";
    upload.problem = error instanceof Error ? error.message : String(error);
    if (error instanceof Failure && error.code === "NoSuchUpload") upload.parts = undefined;
  }
}

/** Stores the file. Returns false if its key exists and may not be overwritten. */
async function store(upload: Upload, signal: AbortSignal): Promise<boolean> {
  const { bucket, key, file, mayReplace } = upload;
  if (!mayReplace && file.size > UNCHECKED_BYTES_MAX) {
    const found = await s3(target(bucket, key), { method: "HEAD", signal }).catch(() => undefined);
    if (found) return false;
  }

  const condition = mayReplace ? {} : IF_NEW;
  try {
    await (file.size > WHOLE_BYTES_MAX ? sendParts : sendWhole)(upload, signal, condition);
    return true;
  } catch (error) {
    if (isExisting(error)) return false;
    throw error;
  }
}

async function sendWhole(upload: Upload, signal: AbortSignal, condition: object) {
  const type = upload.file.type || "application/octet-stream";
  await send(upload, signal, target(upload.bucket, upload.key), upload.file, 0, {
    "content-type": type,
    ...condition,
  });
}

async function sendParts(upload: Upload, signal: AbortSignal, condition: object) {
  const { bucket, key, file } = upload;
  if (!upload.parts) {
    const headers = { "content-type": file.type || "application/octet-stream" };
    const begun = await s3(target(bucket, key, { uploads: "" }), {
      method: "POST",
      headers,
      signal,
    });
    upload.parts = {
      uploadId: xml(await begun.text()).querySelector("UploadId")?.textContent ?? "",
      etags: [],
    };
  }
  const { uploadId, etags } = upload.parts;
  const length = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
  for (let start = etags.length * length; start < file.size; start += length) {
    const to = target(bucket, key, { partNumber: String(etags.length + 1), uploadId });
    const etag = await send(upload, signal, to, file.slice(start, start + length), start, {});
    // If the upload was resumed meanwhile, the other run sends this part.
    signal.throwIfAborted();
    etags.push(etag);
  }
  const parts = etags.map(
    (etag, index) =>
      `<Part><PartNumber>${index + 1}</PartNumber><ETag>${etag.replaceAll('"', "&quot;")}</ETag></Part>`,
  );
  const body = `<CompleteMultipartUpload>${parts.join("")}</CompleteMultipartUpload>`;
  const text = await (
    await s3(target(bucket, key, { uploadId }), {
      method: "POST",
      headers: { ...condition },
      body,
      signal,
    })
  ).text();
  // S3 may find out that it fails after it has sent the status.
  if (text.includes("<Error>")) throw failure(500, text, null);
  upload.parts = undefined;
}

/** Sends bytes, again if the server was busy or the connection broke. Returns their ETag. */
async function send(
  upload: Upload,
  signal: AbortSignal,
  to: string,
  bytes: Blob,
  start: number,
  headers: Record<string, string>,
): Promise<string> {
  for (let attempt = 1; ; attempt += 1) {
    try {
      const report = (sent: number) => {
        upload.sent = start + sent;
        announce();
      };
      return await put(signal, to, bytes, headers, report);
    } catch (error) {
      const mayPass = error instanceof Failure && (error.status === 0 || error.status >= 500);
      if (!mayPass || attempt === TRIES || signal.aborted) throw error;
      await new Promise((resolve) => setTimeout(resolve, 2 ** attempt * 250));
    }
  }
}

/** Like `s3` for PUT, but reports progress, which `fetch` cannot. */
function put(
  signal: AbortSignal,
  to: string,
  bytes: Blob,
  headers: Record<string, string>,
  report: (sent: number) => void,
): Promise<string> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const request = new XMLHttpRequest();
    request.open("PUT", s3Url(to));
    for (const [name, value] of Object.entries({ ...sessionHeaders(), ...headers }))
      request.setRequestHeader(name, value);
    request.upload.onprogress = (event) => !signal.aborted && report(event.loaded);
    const abort = () => request.abort();
    signal.addEventListener("abort", abort);
    request.onloadend = () => {
      signal.removeEventListener("abort", abort);
      if (request.status >= 200 && request.status < 300)
        return resolve(request.getResponseHeader("etag") ?? "");
      if (request.status === 0)
        return reject(
          new Failure(0, "unreachable", "The connection was lost. The object was not stored."),
        );
      reject(
        failure(
          request.status,
          request.responseText,
          request.getResponseHeader("x-amz-request-id"),
        ),
      );
    };
    request.send(bytes);
  });
}

/** Returns the files that were dropped, with those in folders, and their paths. */
export async function dropped(transfer: DataTransfer): Promise<{ path: string; file: File }[]> {
  // The list is empty as soon as this function waits.
  const entries = [...transfer.items]
    .map((item) => item.webkitGetAsEntry())
    .filter((entry) => entry !== null);
  const found: { path: string; file: File }[] = [];
  const pending = entries;
  for (let entry = pending.pop(); entry; entry = pending.pop()) {
    if (entry.isDirectory) {
      const reader = (entry as FileSystemDirectoryEntry).createReader();
      for (;;) {
        const some = await new Promise<FileSystemEntry[]>((resolve, reject) =>
          reader.readEntries(resolve, reject),
        );
        if (some.length === 0) break;
        pending.push(...some);
      }
    } else {
      const file = await new Promise<File>((resolve, reject) =>
        (entry as FileSystemFileEntry).file(resolve, reject),
      );
      found.push({ path: entry.fullPath.replace(/^\//, ""), file });
    }
  }
  return found;
}
