// A bucket: what it holds, its settings, and how other programs use it.

import { useContext, useState } from "preact/hooks";
import type { NamespaceBucket } from "./admin-api";
import { AccessLog } from "./access-log";
import { type Account, admin, listVersions, s3, target } from "./api";
import { ClientSettings } from "./client-settings";
import { Deliveries } from "./deliveries";
import { count, joined } from "./format";
import { Lifecycle } from "./lifecycle";
import { Confirm, Problem, Size } from "./components";
import { type Route, address, go } from "./route";
import { rulesOf, sentences, verdict } from "./rules";
import { BucketHead, LinkSource, OnDenied, Setting, useLoaded } from "./setting";
import {
  Copies,
  Encryption,
  Limit,
  Lock,
  OtherSites,
  Tags,
  UnfinishedUploads,
  Versions,
  Website,
} from "./settings";
import { SnapshotSchedule } from "./snapshots";

export function Bucket({ place, user }: { place: Route; user: Account }) {
  const bucket = place.bucket ?? "";
  const isLink = !!useContext(LinkSource);
  const [denied, setDenied] = useState<string[]>([]);
  const [problem, setProblem] = useState<unknown>();
  const [isDoomed, setDoomed] = useState(false);
  // Only operators may ask. Others do without it.
  const loaded = useLoaded(() => admin<NamespaceBucket>(`/api/v1/volumes/s3v/buckets/${bucket}`));
  const usage = loaded.value;
  const ask = async () => {
    try {
      const { entries } = await listVersions(bucket, "", undefined);
      if (entries.length > 0)
        throw new Error(
          `It still holds objects or old versions. This deletes it with all of them permanently: ferrozone rb --force s3://${bucket}`,
        );
      setProblem(undefined);
      setDoomed(true);
    } catch (error) {
      setProblem(error);
    }
  };
  const remove = async () => {
    setDoomed(false);
    try {
      await s3(target(bucket), { method: "DELETE" });
      go({ page: "objects" });
    } catch (error) {
      setProblem(error);
    }
  };
  const clients = (
    <>
      <h2>Use this bucket from</h2>
      <ClientSettings of={{ ...user, secret_key: "...", bucket, prefix: "", mayList: true }} />
      <p class="quiet">Put your secret key in place of the three dots.</p>
    </>
  );
  if (isLink)
    return (
      <div class="page">
        <BucketHead bucket={bucket} page="bucket" />
        {clients}
        <h2>Remove</h2>
        <p>Clients can no longer read under this name. The snapshot stays.</p>
        <Problem of={problem} />
        <button class="danger" onClick={remove}>
          Remove link
        </button>
      </div>
    );

  return (
    <div class="page">
      <BucketHead bucket={bucket} page="bucket" />
      {usage && <Holds usage={usage} />}
      {denied.length > 0 && (
        <p>
          Your policies do not let you see these settings: {joined(denied)}. You may still be able
          to <a href={address({ page: "objects", bucket })}>use the objects</a>.
        </p>
      )}
      <OnDenied.Provider
        value={(title) => setDenied((known) => [...new Set([...known, title])].sort())}
      >
        <WhoMay bucket={bucket} />
        <Versions place={place} bucket={bucket} />
        <SnapshotSchedule place={place} bucket={bucket} />
        <Lock place={place} bucket={bucket} />
        <Lifecycle place={place} bucket={bucket} isOperator={user.is_operator} />
        <Encryption place={place} bucket={bucket} />
        {usage && <Limit place={place} usage={usage} loaded={loaded} />}
        {usage && <Copies place={place} bucket={bucket} usage={usage} loaded={loaded} />}
        <Deliveries place={place} bucket={bucket} usage={usage} />
        <Website place={place} bucket={bucket} s3Url={user.s3_url} />
        <OtherSites place={place} bucket={bucket} />
        <AccessLog place={place} bucket={bucket} isOperator={user.is_operator} />
        <Tags place={place} bucket={bucket} />
        <UnfinishedUploads place={place} bucket={bucket} bytes={usage?.hidden.upload_bytes} />
      </OnDenied.Provider>
      {clients}
      {denied.length === 0 && (
        <>
          <h2>Delete</h2>
          <p>Only an empty bucket can be deleted. Old versions count, too.</p>
          <Problem of={problem} />
          <button class="danger" onClick={ask}>
            Delete bucket
          </button>
        </>
      )}
      {isDoomed && (
        <Confirm
          title={`Delete the bucket ${bucket}`}
          verb="Delete bucket"
          onYes={remove}
          onNo={() => setDoomed(false)}
        >
          <p>
            If it has scheduled snapshots, they are deleted too, permanently, with all their data.
          </p>
        </Confirm>
      )}
    </div>
  );
}

function WhoMay({ bucket }: { bucket: string }) {
  const { value, problem } = useLoaded(async () => {
    const rules = await rulesOf(bucket);
    return verdict(sentences(bucket, rules), rules.owner.name);
  });
  const change = (
    <a class="button plain" href={address({ page: "access", bucket })}>
      Change
    </a>
  );
  return (
    <Setting
      place={{ page: "bucket" }}
      id="access"
      title="Who may use it"
      now={value && <bdi>{value}</bdi>}
      problem={problem}
      action={change}
    />
  );
}

function Holds({ usage: { keys, used_bytes, hidden, om_group } }: { usage: NamespaceBucket }) {
  const group = om_group && ` It belongs to OM group ${om_group.id}.`;
  if (keys + hidden.noncurrent + hidden.delete_markers + hidden.snapshot_bytes === 0)
    return <p class="verdict">Holds nothing yet.{group}</p>;
  return (
    <p class="verdict">
      Holds {count(keys, "object")}, <Size bytes={used_bytes - hidden.noncurrent_bytes} />
      {hidden.noncurrent > 0 && (
        <>
          , and {count(hidden.noncurrent, "older version")},{" "}
          <Size bytes={hidden.noncurrent_bytes} />
        </>
      )}
      .{hidden.delete_markers > 0 && ` ${count(hidden.delete_markers, "deletion")} can be undone.`}
      {hidden.snapshot_bytes > 0 && (
        <>
          {" "}
          Only snapshots hold another <Size bytes={hidden.snapshot_bytes} />.
        </>
      )}
      {group}
    </p>
  );
}
