// The logo, and the icons of folders and of kinds of files.

import {
  File,
  FileArchive,
  FileCode,
  FileImage,
  FileMusic,
  FileSpreadsheet,
  FileText,
  FileVideoCamera,
  Folder,
  type LucideIcon,
} from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { type Entry, target, ticketUrl } from "./api";
import { mediaType } from "./file-types";

/** The browser loads a whole picture to show it small, so larger ones keep their icon. */
const THUMBNAIL_BYTES_MAX = 8 * 2 ** 20;

const KINDS: [RegExp, LucideIcon][] = [
  [/\.(csv|tsv|parquet|xlsx?|ods|orc|avro)(\.gz)?$/i, FileSpreadsheet],
  [/\.(zip|tar|t?gz|bz2|xz|zst|7z|rar)$/i, FileArchive],
  [/\.(txt|md|log|pdf|docx?|odt)$/i, FileText],
  [/\.((nd)?json|ya?ml|toml|xml|html?|css|[jt]sx?|py|rs|go|java|c|h|sh|sql)$/i, FileCode],
];
const MEDIA: Record<string, LucideIcon> = {
  image: FileImage,
  video: FileVideoCamera,
  audio: FileMusic,
};

export function Logo() {
  return (
    <span class="logo">
      <img src="icon.svg" alt="" />
      Ferrozone
    </span>
  );
}

export function EntryIcon({ of: { key, isFolder } }: { of: Pick<Entry, "key" | "isFolder"> }) {
  if (isFolder) return <Folder class="kind folder-icon" />;
  const media = MEDIA[mediaType(key)?.split("/")[0] ?? ""];
  const Icon = media ?? KINDS.find(([names]) => names.test(key))?.[1] ?? File;
  return <Icon class="kind" />;
}

/** A small picture of an object, or its icon if it is no picture that the browser can show. */
export function Thumbnail({ bucket, entry }: { bucket: string; entry: Entry }) {
  const [url, setUrl] = useState("");
  useEffect(() => {
    const type = mediaType(entry.key);
    if (!type?.startsWith("image/") || entry.isDeleted || entry.size > THUMBNAIL_BYTES_MAX) return;
    // The browser would decompress an encoded object without any limit.
    const query = { "response-content-type": type, "response-content-encoding": "identity" };
    ticketUrl(target(bucket, entry.key, query)).then(setUrl, () => {});
  }, []);
  return (
    <span class="thumbnail">
      {url ? <img src={url} alt="" onError={() => setUrl("")} /> : <EntryIcon of={entry} />}
    </span>
  );
}
