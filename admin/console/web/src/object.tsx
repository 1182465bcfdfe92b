// One object beside the list: what it is, its versions, a link to share it.

import { ArchiveRestore, Download, Link, MapPin, Trash2, X } from "lucide-preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import {
  type Account,
  type ObjectDetails,
  type Entry,
  copy,
  details,
  download,
  keepsVersions,
  listVersions,
  remove,
  restore,
  s3,
  share,
  target,
} from "./api";
import { exact, size, visible } from "./format";
import { address } from "./route";
import { ObjectLock } from "./object-lock";
import { Preview } from "./preview";
import { Confirm, Copy, Name, Problem, Size } from "./components";
import { LinkSource } from "./setting";
import { TagFields, tagging } from "./tags";

const EXPIRIES: [string, number][] = [
  ["an hour", 3600],
  ["a day", 24 * 3600],
  ["7 days", 7 * 24 * 3600],
];

type Props = {
  user: Account;
  bucket: string;
  name: string;
  /** Changes whenever the list is read again, because the object may have changed too. */
  revision: number;
  onClose: () => void;
  onChange: () => void;
};

export function ObjectPanel({ user, bucket, name, revision, onClose, onChange }: Props) {
  const isReadOnly = !!useContext(LinkSource);
  const [about, setAbout] = useState<ObjectDetails>();
  const [versions, setVersions] = useState<Entry[]>([]);
  const [hasMore, setMore] = useState(false);
  const [problem, setProblem] = useState<unknown>();
  const [link, setLink] = useState("");
  const [doomed, setDoomed] = useState<Entry>();
  const [replacing, setReplacing] = useState<Entry>();
  const title = useRef<HTMLHeadingElement>(null);
  const loads = useRef(0);
  const load = async () => {
    const current = (loads.current += 1);
    const [found, history] = await Promise.allSettled([
      details(bucket, name),
      listVersions(bucket, name, undefined),
    ]);
    if (current !== loads.current) return;
    setAbout(found.status === "fulfilled" ? found.value : undefined);
    // Keys that only begin with this name come after all of its versions.
    const own =
      history.status === "fulfilled"
        ? history.value.entries.filter((entry) => entry.key === name)
        : [];
    setVersions(own);
    setMore(
      history.status === "fulfilled" &&
        !!history.value.next &&
        own.length === history.value.entries.length,
    );
    setProblem(
      found.status === "rejected" && !own.some((entry) => entry.isDeleted)
        ? found.reason
        : undefined,
    );
  };
  useEffect(() => void load(), [revision]);
  useEffect(() => title.current?.focus(), []);
  useEffect(() => {
    const close = (event: KeyboardEvent) =>
      event.key === "Escape" && !document.querySelector("dialog[open]") && onClose();
    addEventListener("keydown", close);
    return () => removeEventListener("keydown", close);
  }, []);
  const change = async (work: Promise<unknown>) => {
    setDoomed(undefined);
    setReplacing(undefined);
    try {
      await work;
      onChange();
    } catch (error) {
      setProblem(error);
    }
  };
  const erase = async (about: ObjectDetails) => {
    if (await keepsVersions(bucket)) return change(remove(bucket, name));
    setDoomed({
      key: name,
      isFolder: false,
      isDeleted: false,
      isLatest: true,
      size: about.size,
      modified: about.modified,
    });
  };
  const eraseForGood = async () => {
    if (doomed!.versionId) return change(remove(bucket, name, doomed!.versionId));
    setDoomed(undefined);
    try {
      await remove(bucket, name);
      onChange();
      onClose();
    } catch (error) {
      setProblem(error);
    }
  };
  const makeLink = async (event: SubmitEvent) => {
    event.preventDefault();
    const expiry = Number(new FormData(event.currentTarget as HTMLFormElement).get("expiry"));
    share(target(bucket, name), expiry).then(setLink, setProblem);
  };
  const bringBack = async (version: Entry) => {
    // While versioning is suspended, a write replaces the version with the id `null`.
    const isLost = versions.some(
      ({ versionId, isDeleted }) =>
        versionId === "null" && !isDeleted && versionId !== version.versionId,
    );
    if (isLost && !(await keepsVersions(bucket))) return setReplacing(version);
    await change(restore(bucket, name, version.versionId!));
  };
  // By now the id `null` may belong to a new object, so such a marker is never deleted.
  const undelete = (marker: Entry, { versionId }: Entry): Promise<unknown> =>
    marker.versionId === "null"
      ? copy(bucket, name, bucket, name, { versionId, isNew: true })
      : remove(bucket, name, marker.versionId);
  const marker = versions.find((entry) => entry.isLatest && entry.isDeleted);
  const isDeleted = !!marker;
  return (
    <aside aria-label="Object">
      <header class="row">
        <h2 class="key" tabIndex={-1} ref={title}>
          <Name of={name} />
        </h2>
        <span class="grow" />
        <button class="icon" onClick={onClose} aria-label="Close" title="Close">
          <X />
        </button>
      </header>
      <Problem of={problem} />
      {marker && (
        <p class="row">
          This object is deleted. Its older versions can be restored.
          {versions[1]?.isDeleted === false && (
            <button onClick={() => change(undelete(marker, versions[1]!))}>
              <ArchiveRestore />
              Undo the deletion
            </button>
          )}
        </p>
      )}
      {about && !isDeleted && (
        <>
          <p class="row">
            <button onClick={() => download(bucket, name).catch(setProblem)}>
              <Download />
              Download
            </button>
            {user.is_operator && !isReadOnly && (
              <a class="button plain" href={address({ page: "where", bucket, key: name })}>
                <MapPin />
                Where is it?
              </a>
            )}
            <span class="grow" />
            {!isReadOnly && (
              <button class="plain bad" onClick={() => erase(about)}>
                <Trash2 />
                Delete
              </button>
            )}
          </p>
          <Preview
            key={about.etag}
            bucket={bucket}
            name={name}
            type={about.type}
            encoding={about.encoding}
            size={about.size}
          />
          <dl>
            <dt>Size</dt>
            <dd>
              <Size bytes={about.size} />
            </dd>
            <dt>Type</dt>
            <dd>
              <Name of={about.type} />
            </dd>
            <dt>Modified</dt>
            <dd>{exact(about.modified)}</dd>
            {about.lock && (
              <>
                <dt>Locked</dt>
                <dd>This version cannot be deleted {about.lock}.</dd>
              </>
            )}
            <dt>ETag</dt>
            <dd class="key">{about.etag}</dd>
          </dl>
          <Pairs title="Metadata" pairs={about.metadata} />
          {about.tags &&
            (isReadOnly ? (
              <Pairs title="Tags" pairs={about.tags} />
            ) : (
              <Tags bucket={bucket} name={name} tags={about.tags} onChange={load} />
            ))}
          {!isReadOnly && <ObjectLock bucket={bucket} name={name} about={about} onChange={load} />}
          <h3>Share</h3>
          <form class="row" onSubmit={makeLink}>
            <label class="row">
              Anyone with the link can read it for
              <select name="expiry">
                {EXPIRIES.map(([text, seconds]) => (
                  <option value={seconds}>{text}</option>
                ))}
              </select>
            </label>
            <button class="plain">
              <Link />
              Make link
            </button>
          </form>
          {link && <Copy text={link} />}
          {user.expires_ms && (
            <p class="quiet">
              You have temporary keys, so no link works after {exact(new Date(user.expires_ms))}.
            </p>
          )}
        </>
      )}
      {versions.length > 0 && (versions.length > 1 || isDeleted) && (
        <>
          <h3>Versions</h3>
          <table>
            {versions.map((version) => (
              <tr key={version.versionId}>
                <td>
                  {exact(version.modified!)}
                  <br />
                  <span class="quiet">
                    {version.isDeleted ? "Deleted" : <Size bytes={version.size} />}
                    {version.isLatest && !version.isDeleted && ", newest"}
                  </span>
                </td>
                <td class="number">
                  {!version.isLatest && !version.isDeleted && (
                    <button class="plain" onClick={() => bringBack(version)}>
                      Restore
                    </button>
                  )}
                  {!version.isDeleted && (
                    <>
                      <button
                        class="plain"
                        onClick={() =>
                          download(bucket, name, { versionId: version.versionId }).catch(setProblem)
                        }
                      >
                        Download
                      </button>
                      <button class="plain bad" onClick={() => setDoomed(version)}>
                        Delete
                      </button>
                    </>
                  )}
                </td>
              </tr>
            ))}
          </table>
          {hasMore && <p class="quiet">Only the newest {versions.length} versions are shown.</p>}
        </>
      )}
      {replacing && (
        <Confirm
          title={`Replace ${visible(name)} permanently`}
          verb="Replace"
          onYes={() => change(restore(bucket, name, replacing.versionId!))}
          onNo={() => setReplacing(undefined)}
        >
          <p>
            Versioning is suspended, so the version that was stored without it cannot be restored.
          </p>
        </Confirm>
      )}
      {doomed && (
        <Confirm
          title={
            doomed.versionId
              ? "Delete this version permanently"
              : `Delete ${visible(name)}, ${size(doomed.size)} permanently`
          }
          verb={doomed.versionId ? "Delete version" : "Delete object"}
          onYes={eraseForGood}
          onNo={() => setDoomed(undefined)}
        >
          <p>
            {doomed.versionId
              ? `The version of ${exact(doomed.modified!)} cannot be restored.`
              : "This bucket keeps no new versions, so only an earlier snapshot can undo this."}
          </p>
        </Confirm>
      )}
    </aside>
  );
}

function Tags({
  bucket,
  name,
  tags,
  onChange,
}: {
  bucket: string;
  name: string;
  tags: [string, string][];
  onChange: () => Promise<void>;
}) {
  const [isOpen, setOpen] = useState(false);
  const [problem, setProblem] = useState<unknown>();
  const toggle = (opens: boolean) => {
    setOpen(opens);
    setProblem(undefined);
  };
  const save = async (event: SubmitEvent) => {
    event.preventDefault();
    const body = tagging(new FormData(event.currentTarget as HTMLFormElement));
    try {
      // S3 can only replace all tags, and a policy may depend on one that was added meanwhile.
      const present = (await details(bucket, name)).tags;
      if (JSON.stringify(present) !== JSON.stringify(tags)) {
        await onChange();
        setOpen(false);
        setProblem(
          "Nothing was saved, because another user has changed the tags. Edit them again.",
        );
        return;
      }
      await s3(target(bucket, name, { tagging: "" }), { method: body ? "PUT" : "DELETE", body });
      await onChange();
      toggle(false);
    } catch (error) {
      setProblem(error);
    }
  };
  if (!isOpen) {
    return (
      <>
        <Pairs title="Tags" pairs={tags} />
        <Problem of={problem} />
        <button class="plain" onClick={() => toggle(true)}>
          {tags.length ? "Change tags" : "Add tags"}
        </button>
      </>
    );
  }
  return (
    <form onSubmit={save}>
      <h3>Tags</h3>
      <TagFields tags={tags} />
      <Problem of={problem} />
      <p class="row">
        <button>Save</button>
        <button type="button" class="plain" onClick={() => toggle(false)}>
          Cancel
        </button>
      </p>
    </form>
  );
}

function Pairs({ title, pairs }: { title: string; pairs: [string, string][] }) {
  if (pairs.length === 0) return null;
  return (
    <>
      <h3>{title}</h3>
      <dl>
        {pairs.map(([name, value]) => (
          <>
            <dt class="key">
              <Name of={name} />
            </dt>
            <dd class="key">
              <Name of={value} />
            </dd>
          </>
        ))}
      </dl>
    </>
  );
}
