// Talks to the console's server: S3 in its own forms, the admin API in JSON.

import { exact, visible } from "./format";

const TOKEN_HEADER = "x-ferrozone-console";
/**
 * Where the session's token is stored. Unlike a cookie, it is hidden from other ports. A proxy may
 * serve a console under each path.
 */
const TOKEN_ITEM = `ferrozone-token ${location.pathname}`;

/**
 * The headers that every request must have. The token is read each time, because another tab may
 * have signed in again.
 */
export function sessionHeaders(): Record<string, string> {
  return { [TOKEN_HEADER]: localStorage.getItem(TOKEN_ITEM) ?? "none" };
}

/** A refusal or failure, with what happened in words. */
export class Failure extends Error {
  /** If a listing was denied: the prefixes that the user's policies name. */
  prefixes: string[] = [];

  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
    readonly requestId = "",
  ) {
    super(message);
  }
}

/** Returns whether a request failed because the user may not make it. */
export function isDenied(problem: unknown): problem is Failure {
  return problem instanceof Failure && ["AccessDenied", "forbidden"].includes(problem.code);
}

/** The header with which a write is refused if its key exists. */
export const IF_NEW = { "if-none-match": "*" };

/** Returns whether a write with `IF_NEW` was refused because its key exists. */
export function isExisting(problem: unknown): boolean {
  return problem instanceof Failure && problem.code === "PreconditionFailed";
}

export type Account = {
  access_key: string;
  /** The name of the user, or of a person who signed in through an issuer. */
  name: string;
  /** When the keys of this session expire, if they are temporary. */
  expires_ms: number | null;
  version: string;
  region: string;
  s3_url: string;
  /**
   * Whether the user has the whole admin API, as far as one call can tell: the root user, or a user
   * with a policy such as `admin-full`. Others may still be allowed single calls.
   */
  is_operator: boolean;
};

let onSignedOut = () => {};

/** Calls `listener` when the server says that nobody is signed in. */
export function whenSignedOut(listener: () => void) {
  onSignedOut = listener;
}

async function call(url: string, init: RequestInit = {}): Promise<Response> {
  let answer: Response;
  try {
    answer = await fetch(url, { ...init, headers: { ...sessionHeaders(), ...init.headers } });
  } catch (error) {
    if (error instanceof DOMException) throw error;
    const isChange = init.method !== undefined && !["GET", "HEAD"].includes(init.method);
    throw new Failure(
      0,
      "unreachable",
      `The server is not responding.${isChange ? " The last change may or may not have been applied." : ""}`,
    );
  }
  if (answer.ok) return answer;
  const problem = failure(
    answer.status,
    await answer.text(),
    answer.headers.get("x-amz-request-id"),
  );
  const prefixes = answer.headers.get("x-ferrozone-prefixes");
  if (prefixes) problem.prefixes = prefixes.split(",").map(decodeURIComponent);
  throw problem;
}

/** Reads a refusal: the console and the admin API send JSON, S3 sends XML. */
export function failure(status: number, text: string, requestId: string | null): Failure {
  let code = "";
  let message = "";
  if (text.startsWith("{")) {
    ({ code, message } = JSON.parse(text));
  } else if (text.startsWith("<")) {
    const document = xml(text);
    const detail =
      field(document, "Detail") || field(document, "ArgumentValue") || field(document, "TagKey");
    [code, message] = [field(document, "Code"), field(document, "Message")];
    // The part of a setting that is wrong.
    if (detail && !message.includes(detail))
      message = `${message.replace(/\.$/, "")}: ${visible(detail)}`;
  }
  if (["no_session", "InvalidAccessKeyId", "InvalidToken", "ExpiredToken"].includes(code))
    onSignedOut();
  // The answer to a HEAD has no text.
  const plain =
    { 403: "Access Denied", 404: "There is no such object." }[status] ??
    `The server returned status ${status}.`;
  return new Failure(status, code, message || plain, requestId ?? "");
}

async function beginSession(url: string, proof: object) {
  const answer = await call(url, { method: "POST", body: JSON.stringify(proof) });
  localStorage.setItem(TOKEN_ITEM, answer.headers.get(TOKEN_HEADER) ?? "none");
}

export async function signIn(access_key: string, secret_key: string) {
  await beginSession("api/session", { access_key, secret_key });
}

/** Returns whether people can sign in through an OpenID Connect issuer. */
export async function hasSingleSignOn(): Promise<boolean> {
  return (await (await call("api/oidc")).json()).is_enabled;
}

/** Returns the URL of the issuer's page, and the value to keep until the browser is back. */
export async function beginSingleSignOn(): Promise<{ url: string; flow: string }> {
  return (await call("api/oidc-begin", { method: "POST" })).json();
}

export async function finishSingleSignOn(flow: string, state: string, code: string) {
  await beginSession("api/oidc-finish", { flow, state, code });
}

export async function signOut() {
  await call("api/session", { method: "DELETE" }).finally(() =>
    localStorage.removeItem(TOKEN_ITEM),
  );
}

export async function account(): Promise<Account> {
  return (await call("api/session")).json();
}

/** Calls the admin API: reads, or does something if there is a body. */
export async function admin<T>(path: string, body?: object, method = "POST"): Promise<T> {
  const init = body && { method, body: JSON.stringify(body) };
  return (await call(`api/admin?to=${encodeURIComponent(path)}`, init)).json();
}

/** Returns whether the admin API lets the user read this, even if it cannot answer now. */
export async function mayRead(path: string): Promise<boolean> {
  return admin(path).then(
    () => true,
    (problem) => problem instanceof Failure && problem.status >= 500,
  );
}

export async function share(to: string, expires_s: number): Promise<string> {
  const answer = await call("api/share", {
    method: "POST",
    body: JSON.stringify({ to, expires_s }),
  });
  return (await answer.json()).url;
}

/** Encodes as signatures need it, which is stricter than `encodeURIComponent`. */
function encoded(text: string): string {
  return encodeURIComponent(text).replace(
    /[!'()*]/g,
    (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}

/** The target of an S3 request: its path and query. */
export function target(
  bucket: string,
  key = "",
  query: Record<string, string | undefined> = {},
): string {
  const path = [bucket, ...(key ? key.split("/") : [])].map(encoded).join("/");
  const pairs = Object.entries(query).filter(
    (pair): pair is [string, string] => pair[1] !== undefined,
  );
  const text = pairs.map(([name, value]) => `${encoded(name)}=${encoded(value)}`).join("&");
  return `/${path}${text && "?"}${text}`;
}

/** Where the browser sends the S3 request with this target. */
export function s3Url(to: string): string {
  return `api/s3?to=${encodeURIComponent(to)}`;
}

export async function s3(to: string, init?: RequestInit): Promise<Response> {
  return call(s3Url(to), init);
}

/**
 * A URL from which the browser itself can read this target, without the token. It works only in
 * this session.
 */
export async function ticketUrl(to: string): Promise<string> {
  const { ticket } = await (await call(`api/ticket?to=${encodeURIComponent(to)}`)).json();
  return `${s3Url(to)}&ticket=${ticket}`;
}

/** Lets the browser download an object as a file. */
export async function download(
  bucket: string,
  key: string,
  from: { versionId?: string; snapshotName?: string } = {},
) {
  const name = key.split("/").pop() || "object";
  const disposition = `attachment; filename*=UTF-8''${encoded(name)}`;
  const href = await ticketUrl(
    target(bucket, key, { ...from, "response-content-disposition": disposition }),
  );
  Object.assign(document.createElement("a"), { href, download: name }).click();
}

/** Lets the browser download objects and folders below `prefix` as one zip file. */
export async function downloadZip(
  bucket: string,
  prefix: string,
  entries: Pick<Entry, "key" | "isFolder">[],
  signal?: AbortSignal,
): Promise<number> {
  const names = (isFolder: boolean) =>
    entries
      .filter((entry) => entry.isFolder === isFolder)
      .map(({ key }) => key.slice(prefix.length));
  const body = JSON.stringify({ bucket, prefix, objects: names(false), folders: names(true) });
  const answer = await call("api/archive", { method: "POST", body, signal });
  const { to, ticket, objects } = await answer.json();
  const href = `api/zip?to=${encodeURIComponent(to)}&ticket=${ticket}`;
  Object.assign(document.createElement("a"), { href, download: "" }).click();
  return objects;
}

export function xml(text: string): Document {
  return new DOMParser().parseFromString(text, "application/xml");
}

export function field(parent: ParentNode, name: string): string {
  return parent.querySelector(name)?.textContent ?? "";
}

/** A text of a listing that was asked for with `encoding-type=url`: XML cannot hold every key. */
export function decoded(parent: ParentNode, name: string): string {
  return decodeURIComponent(field(parent, name).replace(/\+/g, " "));
}

export type Bucket = { name: string; created: Date };

export async function buckets(): Promise<Bucket[]> {
  const document = xml(await (await s3("/")).text());
  return [...document.querySelectorAll("Bucket")].map((bucket) => ({
    name: field(bucket, "Name"),
    created: new Date(field(bucket, "CreationDate")),
  }));
}

/** What a bucket holds. `oldBytes` is 0 for a user who may not list older versions. */
export type Usage = {
  objects: number;
  bytes: number;
  oldBytes: number;
  /** The size of what only snapshots hold. */
  snapshotBytes: number;
  /** For a read-only link, the bucket whose snapshot it shows. A link holds nothing itself. */
  snapshotOf?: string;
};

export async function usage(bucket: string): Promise<Usage> {
  const init = { method: "HEAD", headers: { "x-ferrozone-usage": "true" } };
  const { headers } = await s3(target(bucket), init);
  const number = (name: string) => Number(headers.get(`x-ferrozone-${name}`));
  return {
    objects: number("objects"),
    bytes: number("bytes"),
    oldBytes: number("noncurrent-bytes"),
    snapshotBytes: number("snapshot-bytes"),
    snapshotOf: headers.get("x-ferrozone-snapshot-of") ?? undefined,
  };
}

/** A line of a listing. A folder has no size. */
export type Entry = {
  key: string;
  isFolder: boolean;
  isDeleted: boolean;
  isLatest: boolean;
  size: number;
  modified?: Date;
  etag?: string;
  storageClass?: string;
  versionId?: string;
};
export type Page = { entries: Entry[]; next?: Record<string, string> };

function entry(element: Element): Entry {
  const isFolder = element.tagName === "CommonPrefixes";
  return {
    key: decoded(element, isFolder ? "Prefix" : "Key"),
    isFolder,
    isDeleted: element.tagName === "DeleteMarker",
    isLatest: field(element, "IsLatest") !== "false",
    size: Number(field(element, "Size")),
    modified: isFolder ? undefined : new Date(field(element, "LastModified")),
    etag: field(element, "ETag"),
    storageClass: field(element, "StorageClass"),
    versionId: field(element, "VersionId") || undefined,
  };
}

/**
 * Returns the entries of a page in S3's order, with the folders first.
 */
function entriesOf(document: Document, objects: string): Entry[] {
  const all = (names: string) => [...document.querySelectorAll(names)].map(entry);
  return [...all("CommonPrefixes"), ...all(objects)];
}

/**
 * Lists a folder, a thousand entries at once. `after` is the `next` of the last page. Without a
 * delimiter, folders are entered.
 */
export async function list(
  bucket: string,
  prefix: string,
  after: Record<string, string> = {},
  delimiter = "/",
): Promise<Page> {
  const query = {
    "list-type": "2",
    "encoding-type": "url",
    delimiter: delimiter || undefined,
    prefix,
    ...after,
  };
  const document = xml(await (await s3(target(bucket, "", query))).text());
  const entries = entriesOf(document, "Contents");
  const token = field(document, "NextContinuationToken");
  return { entries, next: token ? { "continuation-token": token } : undefined };
}

/**
 * Lists versions and delete markers of a folder, or of all keys with a prefix if there is no
 * `delimiter`.
 */
export async function listVersions(
  bucket: string,
  prefix: string,
  delimiter: string | undefined,
  after: Record<string, string> = {},
): Promise<Page> {
  const query = { versions: "", "encoding-type": "url", delimiter, prefix, ...after };
  const document = xml(await (await s3(target(bucket, "", query))).text());
  const entries = entriesOf(document, "Version, DeleteMarker");
  if (field(document, "IsTruncated") !== "true") return { entries };
  const next: Record<string, string> = { "key-marker": decoded(document, "NextKeyMarker") };
  const version = field(document, "NextVersionIdMarker");
  if (version) next["version-id-marker"] = version;
  return { entries, next };
}

/**
 * Deletes an object, or a version of it for good. Returns the delete marker that undoes the
 * deletion, if there is one.
 */
export async function remove(
  bucket: string,
  key: string,
  versionId?: string,
): Promise<string | undefined> {
  const answer = await s3(target(bucket, key, { versionId }), { method: "DELETE" });
  const isMarker = !versionId && answer.headers.get("x-amz-delete-marker") === "true";
  return isMarker ? (answer.headers.get("x-amz-version-id") ?? undefined) : undefined;
}

/** Makes an old version the newest one. */
export async function restore(bucket: string, key: string, versionId: string) {
  await copy(bucket, key, bucket, key, { versionId });
}

/** Copies an object with its metadata and tags, without sending its bytes. */
export async function copy(
  bucket: string,
  key: string,
  toBucket: string,
  toKey: string,
  { versionId, isNew, headers }: { versionId?: string; isNew?: boolean; headers?: object },
) {
  const source = target(bucket, key, { versionId });
  const answer = await s3(target(toBucket, toKey), {
    method: "PUT",
    headers: { "x-amz-copy-source": source, ...(isNew && IF_NEW), ...headers },
  });
  // S3 may find out that a copy fails after it has sent the status.
  const text = await answer.text();
  if (text.includes("<Error>")) throw failure(500, text, answer.headers.get("x-amz-request-id"));
}

/** Gives an object another name in its bucket, in one step and at any size. */
export async function rename(bucket: string, key: string, toKey: string, isNew: boolean) {
  await s3(target(bucket, toKey, { renameObject: "" }), {
    method: "PUT",
    headers: { "x-amz-rename-source": target(bucket, key), ...(isNew && IF_NEW) },
  });
}

export type ObjectDetails = {
  size: number;
  type: string;
  /** Its Content-Encoding. */
  encoding: string;
  modified: Date;
  etag: string;
  versionId?: string;
  metadata: [string, string][];
  /** Undefined if the user may not read them. */
  tags?: [string, string][];
  /** Why this version cannot be deleted now. */
  lock: string;
  hasLegalHold: boolean;
  /** Undefined if it has none, or if that has ended. */
  retention?: { mode: string; until: Date };
};

/** Everything about one version of an object. */
export async function details(
  bucket: string,
  key: string,
  versionId?: string,
): Promise<ObjectDetails> {
  const { headers } = await s3(target(bucket, key, { versionId }), { method: "HEAD" });
  // A user may be allowed to read an object but not its tags.
  const tagging = await s3(target(bucket, key, { versionId, tagging: "" })).then(
    async (answer) => xml(await answer.text()),
    (problem) => (isDenied(problem) ? undefined : Promise.reject(problem)),
  );
  const prefix = "x-amz-meta-";
  const until = headers.get("x-amz-object-lock-retain-until-date");
  const isLocked = until && new Date(until).getTime() > Date.now();
  const locks = [
    headers.get("x-amz-object-lock-legal-hold") === "ON" && "while its legal hold is on",
    isLocked &&
      `until ${exact(new Date(until))}${headers.get("x-amz-object-lock-mode") === "GOVERNANCE" ? ", except by users who may bypass governance" : ""}`,
  ];
  return {
    size: Number(headers.get("content-length")),
    type: headers.get("content-type") ?? "",
    encoding: headers.get("content-encoding") ?? "",
    modified: new Date(headers.get("last-modified") ?? 0),
    etag: (headers.get("etag") ?? "").replaceAll('"', ""),
    versionId: headers.get("x-amz-version-id") ?? undefined,
    metadata: [...headers]
      .filter(([name]) => name.startsWith(prefix))
      .map(([name, value]) => [name.slice(prefix.length), value]),
    hasLegalHold: headers.get("x-amz-object-lock-legal-hold") === "ON",
    retention: isLocked
      ? { mode: headers.get("x-amz-object-lock-mode") ?? "", until: new Date(until) }
      : undefined,
    lock: locks.filter(Boolean).join(", and "),
    tags:
      tagging &&
      [...tagging.querySelectorAll("Tag")].map((tag) => [field(tag, "Key"), field(tag, "Value")]),
  };
}

/** Returns whether an overwrite or a deletion is known to be undoable. */
export async function keepsVersions(bucket: string): Promise<boolean> {
  return (await versioning(bucket).catch(() => "")) === "Enabled";
}

/** Whether a bucket keeps old versions. If it does, deleted objects can come back. */
export async function versioning(bucket: string): Promise<"Enabled" | "Suspended" | ""> {
  const status = field(
    xml(await (await s3(target(bucket, "", { versioning: "" }))).text()),
    "Status",
  );
  return status === "Enabled" || status === "Suspended" ? status : "";
}
