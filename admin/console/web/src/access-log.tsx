// The access log of a bucket: into which bucket its requests are written.

import { useState } from "preact/hooks";
import { buckets, field } from "./api";
import { visible } from "./format";
import { Name } from "./components";
import { type Route, address } from "./route";
import { type Policy, type Rules, list, rulesOf } from "./rules";
import { Choice, Field, Form, Setting, element, read, text, useLoaded, write } from "./setting";

const SERVICE = "logging.s3.amazonaws.com";
const FORMATS = {
  simple: "by their time",
  partitioned: "in folders for owner, region, bucket and day",
};

/** Returns whether a statement's actions and resources cover storing all objects of this ARN, which ends with `*`. */
function coversPut(Action: string[], Resource: string[], arn: string): boolean {
  return (
    Resource.some((wanted) => wanted.endsWith("*") && arn.startsWith(wanted.slice(0, -1))) &&
    Action.some((action) => ["s3:PutObject", "s3:Put*", "s3:*", "*"].includes(action))
  );
}

/** Returns whether a bucket's policy denies the service for access logs unconditionally. */
function isDenied({ policy }: Rules, arn: string): boolean {
  const { Statement = [] }: Policy = JSON.parse(policy || "{}");
  return [Statement].flat().some(({ Effect, Principal, Action, Resource, Condition }) => {
    const names =
      typeof Principal === "object" ? Object.values(Principal).flatMap(list) : list(Principal);
    const isForService = names.includes("*") || names.includes(SERVICE);
    return (
      Effect === "Deny" &&
      !Condition &&
      isForService &&
      coversPut(list(Action), list(Resource), arn)
    );
  });
}

/** Returns whether the rules of a bucket let the service for access logs store all objects of this ARN, which ends with `*`, for
 * requests to the bucket `source`. */
function isPermitted({ policy, grants }: Rules, arn: string, source: string): boolean {
  const { Statement = [] }: Policy = JSON.parse(policy || "{}");
  const permits = [Statement].flat().some(({ Effect, Principal, Action, Resource, Condition }) => {
    const services = typeof Principal === "object" ? list(Principal.Service) : [];
    const isCovered = coversPut(list(Action), list(Resource), arn);
    // The usual condition names the bucket whose requests are logged.
    const isForSource =
      !Condition || JSON.stringify(Condition).includes(`"arn:aws:s3:::${source}"`);
    return Effect === "Allow" && services.includes(SERVICE) && isCovered && isForSource;
  });
  return (
    permits ||
    grants.some(
      ({ who, permission }) =>
        who.endsWith("/s3/LogDelivery") && ["WRITE", "FULL_CONTROL"].includes(permission),
    )
  );
}

const arnOf = (target: string, prefix: string) => `arn:aws:s3:::${target}/${prefix}*`;

/** Adds a statement to the target's policy, unless the logs may be written there. */
async function permit(target: string, prefix: string, source: string) {
  const rules = await rulesOf(target);
  const arn = arnOf(target, prefix);
  if (isPermitted(rules, arn, source)) return;
  // A policy without a version stays so: with one, its variables would begin to count.
  const policy: Policy = JSON.parse(rules.policy || '{"Version": "2012-10-17"}');
  const added = {
    Effect: "Allow",
    Principal: { Service: SERVICE },
    Action: "s3:PutObject",
    Resource: arn,
  };
  await write(
    target,
    "policy",
    JSON.stringify({ ...policy, Statement: [...[policy.Statement ?? []].flat(), added] }),
  );
}

type Props = {
  place: Route;
  bucket: string;
  /** Only operators see the latest requests. */ isOperator: boolean;
};

export function AccessLog({ place, bucket, isOperator }: Props) {
  const loaded = useLoaded(async () => {
    const document = (await read(bucket, "logging"))?.querySelector("LoggingEnabled");
    const target = document ? field(document, "TargetBucket") : "";
    const prefix = document ? field(document, "TargetPrefix") : "";
    // Whoever may not see the target's rules is told nothing about them.
    const rules = target === "" ? undefined : await rulesOf(target).catch(() => undefined);
    const arn = arnOf(target, prefix);
    const isLost = rules && !isPermitted(rules, arn, bucket);
    return { document, target, prefix, isLost, isBlocked: rules && isDenied(rules, arn) };
  });
  const [isOn, setOn] = useState<boolean>();
  const [refusal, setRefusal] = useState<unknown>();
  const { value, problem } = loaded;
  const { document, target = "", prefix = "", isLost, isBlocked } = value ?? {};
  const format = document?.querySelector("PartitionedPrefix") ? "partitioned" : "simple";
  const isShown = isOn ?? true;
  const save = async (fields: FormData) => {
    setRefusal(undefined);
    if (!isShown) return write(bucket, "logging", element("BucketLoggingStatus", ""));
    const [target, prefix, wanted] = [
      text(fields, "target"),
      String(fields.get("prefix")),
      text(fields, "format"),
    ];
    // Parts that only other clients can change stay.
    const kept = (name: string) =>
      [...(document?.querySelectorAll(name) ?? [])]
        .map((part) => new XMLSerializer().serializeToString(part))
        .join("");
    const keys =
      wanted === format
        ? kept("TargetObjectKeyFormat")
        : `<TargetObjectKeyFormat><${wanted === "simple" ? "Simple" : "Partitioned"}Prefix/></TargetObjectKeyFormat>`;
    const all =
      element("TargetBucket", target) +
      kept("TargetGrants") +
      element("TargetPrefix", prefix) +
      keys;
    await write(
      bucket,
      "logging",
      `<BucketLoggingStatus><LoggingEnabled>${all}</LoggingEnabled></BucketLoggingStatus>`,
    );
    await permit(target, prefix, bucket).catch(setRefusal);
  };
  const folder = prefix.slice(0, prefix.lastIndexOf("/") + 1);
  const now = (
    <>
      {!document ? (
        "Off. Requests to this bucket are not logged."
      ) : isBlocked ? (
        <span class="warning">
          On, but lost: the policy of <Name of={target} /> has a Deny statement that rejects the
          logs.
        </span>
      ) : isLost ? (
        <span class="warning">
          On, but lost: <Name of={target} /> does not let the logging service write there. Saving
          this setting permits it.
        </span>
      ) : (
        <>
          Requests to this bucket are written into{" "}
          <a href={address({ page: "objects", bucket: target, prefix: folder })}>
            {visible(target + (folder && `/${folder}`))}
          </a>{" "}
          every few minutes.
        </>
      )}
      {isOperator && (
        <>
          {" "}
          The latest are under{" "}
          <a href={address({ page: "activity", text: `${bucket}/` })}>Activity</a>.
        </>
      )}
    </>
  );
  return (
    <Setting
      place={place}
      id="log"
      title="Access log"
      now={value && now}
      problem={problem ?? refusal}
      verb={document ? "Change" : "Write a log"}
    >
      <Form
        place={place}
        loaded={loaded}
        part={({ document }) => document}
        onSave={save}
        onForget={() => setOn(undefined)}
      >
        {document && (
          <Field name="Requests to this bucket">
            <select
              value={String(isShown)}
              onChange={(event) => setOn(event.currentTarget.value === "true")}
            >
              <option value="true">are logged</option>
              <option value="false">are not logged</option>
            </select>
          </Field>
        )}
        {isShown && (
          <>
            <Field
              name="Into the bucket"
              about="Another bucket of yours. Saving lets the logging service write there."
            >
              <input
                name="target"
                required
                list="own-buckets"
                defaultValue={target}
                spellcheck={false}
              />
            </Field>
            <OwnBuckets />
            <Field name="Key prefix" about="A folder ends with /.">
              <input
                name="prefix"
                defaultValue={document ? prefix : `${bucket}/`}
                spellcheck={false}
              />
            </Field>
            <Field name="Logs are named">
              <Choice name="format" options={FORMATS} chosen={format} />
            </Field>
          </>
        )}
      </Form>
    </Setting>
  );
}

/** Offers the buckets of this user in the field for the target. */
function OwnBuckets() {
  const { value } = useLoaded(buckets);
  return (
    <datalist id="own-buckets">
      {value?.map(({ name }) => (
        <option value={name} />
      ))}
    </datalist>
  );
}
