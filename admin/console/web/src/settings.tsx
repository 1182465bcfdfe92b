// The settings of a bucket that decide what happens to its objects. Who may use them is on the page
// Access.

import { useState } from "preact/hooks";
import type {
  DatanodeInfo,
  NamespaceBucket,
  OmOverview,
  Replication,
  SetBucketQuota,
  SetDefaultReplication,
} from "./admin-api";
import { admin, decoded, field, s3, target, versioning, xml } from "./api";
import { count, joined, size, visible } from "./format";
import { Command, Confirm, Name } from "./components";
import type { Route } from "./route";
import {
  Choice,
  Field,
  Form,
  type LoadState,
  Setting,
  type Tree,
  element,
  read,
  text,
  useLoaded,
  words,
  write,
} from "./setting";
import { TagFields, tagging } from "./tags";

type Props = { place: Route; bucket: string };

const VERSIONING = {
  Enabled:
    "Kept. What is overwritten or deleted can be restored, and takes space until it is deleted permanently.",
  Suspended:
    "Existing versions remain, but no new ones are kept. What is overwritten or deleted now is gone.",
  "": "Not kept. What is overwritten or deleted is gone, unless a snapshot holds it.",
};

export function Versions({ place, bucket }: Props) {
  const { value: state, problem, reload } = useLoaded(() => versioning(bucket));
  const [refusal, setRefusal] = useState<unknown>();
  const [isAsking, setAsking] = useState(false);
  const isKept = state === "Enabled";
  const change = () =>
    write(
      bucket,
      "versioning",
      element("VersioningConfiguration", { Status: isKept ? "Suspended" : "Enabled" }),
    )
      .then(() => setRefusal(undefined))
      .then(reload)
      .catch(setRefusal);
  return (
    <>
      <Setting
        place={place}
        id="versions"
        title="Versioning"
        now={state === undefined ? undefined : VERSIONING[state]}
        problem={problem ?? refusal}
        action={
          state !== undefined && (
            <button class="plain" onClick={() => (isKept ? setAsking(true) : change())}>
              {isKept ? "Suspend versioning" : "Enable versioning"}
            </button>
          )
        }
      />
      {isAsking && (
        <Confirm
          title="Suspend versioning"
          verb="Suspend versioning"
          onYes={() => {
            setAsking(false);
            void change();
          }}
          onNo={() => setAsking(false)}
        >
          <p>
            What is overwritten or deleted from then on cannot be restored. Existing versions
            remain.
          </p>
        </Confirm>
      )}
    </>
  );
}

const MODES = {
  "": "are not locked, but each can be",
  GOVERNANCE: "are locked; the owner can end it early",
  COMPLIANCE: "are locked; no user can end it early",
};

export function Lock({ place, bucket }: Props) {
  const loaded = useLoaded(async () => ({ document: await read(bucket, "object-lock") }));
  const { value, problem } = loaded;
  const document = value?.document;
  const rule = document?.querySelector("DefaultRetention");
  const [chosen, setChosen] = useState<string>();
  const mode = rule ? field(rule, "Mode") : "";
  const unit = rule?.querySelector("Years") ? "Years" : "Days";
  const length = rule ? Number(field(rule, unit)) : 30;
  const period = count(length, unit === "Years" ? "year" : "day");
  const now = !document
    ? "Off. Objects can be deleted and overwritten at any time."
    : !rule
      ? "New objects are not locked, but each can be."
      : `New objects cannot be deleted or overwritten for ${period}. ${
          mode === "GOVERNANCE" ? "The owner can end this early." : "No user can end this early."
        }`;
  const save = async (fields: FormData) => {
    const mode = text(fields, "mode");
    const retention = { Mode: mode, [text(fields, "unit")]: text(fields, "length") };
    const body: Tree = {
      ObjectLockEnabled: "Enabled",
      Rule: mode ? { DefaultRetention: retention } : undefined,
    };
    await write(bucket, "object-lock", element("ObjectLockConfiguration", body));
  };
  return (
    <Setting
      place={place}
      id="lock"
      title="Object Lock"
      now={value && now}
      problem={problem}
      verb={document ? "Change" : "Enable Object Lock"}
    >
      <Form place={place} loaded={loaded} onSave={save} onForget={() => setChosen(undefined)}>
        {!document && (
          <p class="warning">
            This cannot be turned off again. The bucket then always keeps old versions.
          </p>
        )}
        <Field name="New objects">
          <select
            name="mode"
            value={chosen ?? mode}
            onChange={(event) => setChosen(event.currentTarget.value)}
          >
            {Object.entries(MODES).map(([value, text]) => (
              <option value={value}>{text}</option>
            ))}
          </select>
        </Field>
        {(chosen ?? mode) && (
          <div class="row">
            <Field name="For">
              <input name="length" type="number" min={1} required defaultValue={String(length)} />
            </Field>
            <Field name="Unit">
              <Choice name="unit" options={{ Days: "days", Years: "years" }} chosen={unit} />
            </Field>
          </div>
        )}
      </Form>
    </Setting>
  );
}

const UNITS = ["bytes", "KiB", "MiB", "GiB", "TiB", "PiB"];

type UsageProps = { place: Route; usage: NamespaceBucket; loaded: LoadState<NamespaceBucket> };

export function Limit({ place, usage, loaded }: UsageProps) {
  const { bytes, count: keys } = usage.quota;
  const bounds = [bytes !== null && size(bytes), keys !== null && count(keys, "object")].filter(
    Boolean,
  );
  let unit = bytes ? 0 : 3;
  let number = bytes;
  for (; number && number % 1024 === 0 && unit < UNITS.length - 1; unit += 1) number /= 1024;
  const save = async (fields: FormData) => {
    const bytes = text(fields, "bytes");
    const keys = text(fields, "count");
    const [volume, name] = usage.source ?? [usage.volume, usage.name];
    const quota: SetBucketQuota = {
      bytes: bytes ? Math.round(Number(bytes) * 1024 ** UNITS.indexOf(text(fields, "unit"))) : null,
      count: keys ? Number(keys) : null,
    };
    await admin(`/api/v1/volumes/${volume}/buckets/${name}/quota`, quota, "PUT");
  };
  return (
    <Setting
      place={place}
      id="quota"
      title="Quota"
      now={
        bounds.length
          ? `At most ${bounds.join(" and ")}. Old versions and snapshots count for the size. ` +
            "Beyond that, uploads are rejected."
          : "None."
      }
      verb={bounds.length ? "Change" : "Set a quota"}
    >
      <Form place={place} loaded={loaded} part={({ quota }) => quota} onSave={save}>
        <div class="row">
          <Field name="Size">
            <input
              name="bytes"
              type="number"
              min={0}
              step="any"
              placeholder="no limit"
              defaultValue={String(number ?? "")}
            />
          </Field>
          <Field name="Unit">
            <Choice
              name="unit"
              options={Object.fromEntries(UNITS.map((unit) => [unit, unit]))}
              chosen={UNITS[unit]}
            />
          </Field>
        </div>
        <Field name="Objects">
          <input
            name="count"
            type="number"
            min={0}
            placeholder="no limit"
            defaultValue={String(keys ?? "")}
          />
        </Field>
      </Form>
    </Setting>
  );
}

const COPIES: Record<Replication, string> = { One: "on one datanode", Three: "on three datanodes" };

export function Copies({ place, bucket, usage, loaded }: UsageProps & { bucket: string }) {
  const { value: om } = useLoaded(() => admin<OmOverview>("/api/v1/om"));
  const { value: datanodes = [] } = useLoaded(() => admin<DatanodeInfo[]>("/api/v1/datanodes"));
  const present = usage.replication ?? om?.default_replication;
  // With fewer datanodes, each upload would fail.
  const hasThree = datanodes.length >= 3;
  const offered = hasThree ? COPIES : { One: COPIES.One! };
  const save = async (fields: FormData) => {
    const replication = (text(fields, "copies") || null) as Replication | null;
    await admin(
      "/api/v1/replication",
      { bucket, replication } satisfies SetDefaultReplication,
      "PUT",
    );
  };
  const now = `New objects are stored ${COPIES[present ?? "One"]}. ${
    present === "Three"
      ? "One of these is enough to read. If the cluster has an erasure code, large objects get that instead."
      : "If its disk is lost, so are they."
  }`;
  return (
    <Setting place={place} id="copies" title="Replicas" now={present && now} verb="Change">
      <Form place={place} loaded={loaded} part={({ replication }) => replication} onSave={save}>
        <Field
          name="New objects"
          about={`Existing objects lose no replicas.${hasThree ? "" : " Three replicas need three datanodes."}`}
        >
          <Choice
            name="copies"
            options={{
              "": `as in all buckets${om ? `: ${COPIES[om.default_replication]}` : ""}`,
              ...offered,
            }}
            chosen={usage.replication ?? ""}
          />
        </Field>
      </Form>
    </Setting>
  );
}

const CIPHERS = {
  "": "unencrypted, unless the client requests encryption",
  AES256: "encrypted, with the store's own key",
  "aws:kms": "encrypted, with a named key",
};

export function Encryption({ place, bucket }: Props) {
  const loaded = useLoaded(async () => ({ document: await read(bucket, "encryption") }));
  const { value, problem } = loaded;
  const [chosen, setChosen] = useState<string>();
  const rule = value?.document;
  const cipher = rule ? field(rule, "SSEAlgorithm") : "";
  const key = rule ? field(rule, "KMSMasterKeyID") : "";
  const bucketKey = rule ? field(rule, "BucketKeyEnabled") : "";
  const blocked = rule ? field(rule, "EncryptionType") : "";
  const save = async (fields: FormData) => {
    const cipher = text(fields, "cipher");
    const rule = {
      ApplyServerSideEncryptionByDefault: {
        SSEAlgorithm: cipher,
        KMSMasterKeyID: text(fields, "key") || undefined,
      },
      BucketKeyEnabled: bucketKey || undefined,
      BlockedEncryptionTypes: blocked ? { EncryptionType: blocked } : undefined,
    };
    await write(
      bucket,
      "encryption",
      cipher ? element("ServerSideEncryptionConfiguration", { Rule: rule }) : undefined,
    );
  };
  const now = cipher ? (
    <>
      New objects are encrypted{key && " with the key "}
      {key && <Name of={key} />}. Without the server’s file <code>cluster.json</code> they cannot be
      read: keep a backup.
    </>
  ) : (
    "Encryption is off, unless a client requests it."
  );
  return (
    <Setting
      place={place}
      id="encryption"
      title="Encryption"
      now={value && now}
      problem={problem}
      verb="Change"
    >
      <Form place={place} loaded={loaded} onSave={save} onForget={() => setChosen(undefined)}>
        <Field
          name="New objects are stored"
          about={`Existing objects are unchanged. Whoever may read an object reads it as before.${
            blocked === "SSE-C" ? " Turning encryption off also unblocks uploads with SSE-C." : ""
          }`}
        >
          <select
            name="cipher"
            value={chosen ?? cipher}
            onChange={(event) => setChosen(event.currentTarget.value)}
          >
            {Object.entries(CIPHERS).map(([value, text]) => (
              <option value={value}>{text}</option>
            ))}
          </select>
        </Field>
        {(chosen ?? cipher) === "aws:kms" && (
          <Field
            name="Name of the key"
            about="An operator creates keys with: ferrozone admin encryption-key create NAME"
          >
            <input name="key" defaultValue={key} spellcheck={false} />
          </Field>
        )}
      </Form>
    </Setting>
  );
}

type IncompleteUpload = { key: string; id: string };

/** Lists uploads that were begun and neither completed nor aborted, a thousand at most. */
async function unfinished(bucket: string): Promise<IncompleteUpload[]> {
  const document = xml(
    await (await s3(target(bucket, "", { uploads: "", "encoding-type": "url" }))).text(),
  );
  return [...document.querySelectorAll("Upload")].map((upload) => ({
    key: decoded(upload, "Key"),
    id: field(upload, "UploadId"),
  }));
}

export function UnfinishedUploads({ place, bucket, bytes }: Props & { bytes?: number }) {
  const { value: found, problem, reload } = useLoaded(() => unfinished(bucket));
  const [isAsking, setAsking] = useState(false);
  const [refusal, setRefusal] = useState<unknown>();
  if (!problem && !found?.length) return null;
  const number = found?.length ?? 0;
  const abort = async () => {
    setAsking(false);
    try {
      for (const { key, id } of found ?? [])
        await s3(target(bucket, key, { uploadId: id }), { method: "DELETE" });
      setRefusal(undefined);
    } catch (error) {
      setRefusal(error);
    }
    await reload();
  };
  const what = `${number === 1000 ? "1,000 or more unfinished uploads" : count(number, "unfinished upload")}${bytes ? `, ${size(bytes)}` : ""}`;
  return (
    <>
      <Setting
        place={place}
        id="uploads"
        title="Incomplete multipart uploads"
        now={found && `${what}. They take space until they are completed or deleted.`}
        problem={problem ?? refusal}
        action={
          number > 0 && (
            <button class="plain" onClick={() => setAsking(true)}>
              Delete them
            </button>
          )
        }
      />
      {isAsking && (
        <Confirm
          title={`Delete ${what} permanently`}
          verb={`Delete ${count(number, "upload")}`}
          onYes={abort}
          onNo={() => setAsking(false)}
        >
          <p>Uploads that are in progress will fail.</p>
        </Confirm>
      )}
    </>
  );
}

export function Tags({ place, bucket }: Props) {
  const loaded = useLoaded(async () => {
    const document = await read(bucket, "tagging");
    return [...(document?.querySelectorAll("Tag") ?? [])].map(
      (tag) => [field(tag, "Key"), field(tag, "Value")] as const,
    );
  });
  const { value, problem } = loaded;
  const now = value?.length
    ? value.map(([key, value]) => `${visible(key)} = ${visible(value)}`).join(", ")
    : "None. Tags label a bucket for people and programs.";
  return (
    <Setting
      place={place}
      id="tags"
      title="Tags"
      now={value && <bdi>{now}</bdi>}
      problem={problem}
      verb={value?.length ? "Change" : "Add tags"}
    >
      <Form
        place={place}
        loaded={loaded}
        onSave={(fields) => write(bucket, "tagging", tagging(fields))}
      >
        <TagFields tags={value ?? []} />
      </Form>
    </Setting>
  );
}

export function Website({ place, bucket, s3Url }: Props & { s3Url: string }) {
  const loaded = useLoaded(async () => ({ document: await read(bucket, "website") }));
  const { value, problem } = loaded;
  const [kind, setKind] = useState<string>();
  const document = value?.document;
  const elsewhere = document?.querySelector("RedirectAllRequestsTo");
  const rules = document?.querySelector("RoutingRules");
  const shown = kind ?? (elsewhere ? "elsewhere" : "pages");
  const texts = (parent: ParentNode | null | undefined, name: string) =>
    parent ? field(parent, name) : "";
  const save = async (fields: FormData) => {
    const protocol = text(fields, "protocol") || undefined;
    const error = text(fields, "error");
    const pages = {
      IndexDocument: { Suffix: text(fields, "index") },
      ErrorDocument: error ? { Key: error } : undefined,
    };
    const all = { RedirectAllRequestsTo: { HostName: text(fields, "host"), Protocol: protocol } };
    const body = {
      none: undefined,
      elsewhere: element("WebsiteConfiguration", all),
      // Rules that only other clients can change stay.
      pages: element("WebsiteConfiguration", pages).replace(
        "</W",
        () => `${rules ? new XMLSerializer().serializeToString(rules) : ""}</W`,
      ),
    }[shown];
    await write(bucket, "website", body);
  };
  const port = new URL(s3Url).port;
  const url = `http://${bucket}.s3-website.localhost${port && `:${port}`}/`;
  const now = !document ? (
    "Off. Browsers cannot open this bucket as a website."
  ) : elsewhere ? (
    <>
      Sends all visitors to <Name of={field(elsewhere, "HostName")} />.
    </>
  ) : (
    <>
      Browsers can open it as a website, on this machine at <a href={url}>{url}</a>. Visitors see
      only what anyone may read.
    </>
  );
  return (
    <Setting
      place={place}
      id="website"
      title="Website"
      now={value && now}
      problem={problem}
      verb={document ? "Change" : "Make a website"}
    >
      <Form place={place} loaded={loaded} onSave={save} onForget={() => setKind(undefined)}>
        <Field name="Visitors">
          <select value={shown} onChange={(event) => setKind(event.currentTarget.value)}>
            <option value="pages">see the objects as pages</option>
            <option value="elsewhere">are sent to another host</option>
            {document && <option value="none">see nothing: no website</option>}
          </select>
        </Field>
        {shown === "pages" && (
          <>
            <Field
              name="Index document"
              about="The object that is shown for the folder that it is in."
            >
              <input
                name="index"
                required
                defaultValue={texts(document, "Suffix") || "index.html"}
              />
            </Field>
            <Field name="Error document" about="Shown if a page does not exist. May be empty.">
              <input
                name="error"
                defaultValue={texts(document?.querySelector("ErrorDocument"), "Key")}
              />
            </Field>
            {rules && (
              <p class="quiet">
                {count(rules.children.length, "routing rule")} stay as they are. To change them:{" "}
                <Command text="aws s3api put-bucket-website" />
              </p>
            )}
          </>
        )}
        {shown === "elsewhere" && (
          <>
            <Field name="Host">
              <input
                name="host"
                required
                placeholder="www.example.org"
                defaultValue={texts(elsewhere, "HostName")}
              />
            </Field>
            <Field name="Protocol">
              <Choice
                name="protocol"
                options={{ "": "same as the request", https: "https", http: "http" }}
                chosen={texts(elsewhere, "Protocol")}
              />
            </Field>
          </>
        )}
      </Form>
    </Setting>
  );
}

const METHODS = {
  GET: "read",
  HEAD: "ask about",
  PUT: "store",
  POST: "upload by form",
  DELETE: "delete",
};
/** `at` names the rule's fields, so that they keep what was typed when another rule goes. */
type Rule = {
  at: number;
  id?: string;
  origins: string[];
  methods: string[];
  headers: string[];
  expose: string[];
  age: string;
};

function ruleOf(element: Element, at: number): Rule {
  const all = (name: string) =>
    [...element.querySelectorAll(name)].map((found) => found.textContent ?? "");
  return {
    at,
    id: field(element, "ID") || undefined,
    origins: all("AllowedOrigin"),
    methods: all("AllowedMethod"),
    headers: all("AllowedHeader"),
    expose: all("ExposeHeader"),
    age: field(element, "MaxAgeSeconds"),
  };
}

const NEW_RULE: Rule = {
  at: 0,
  origins: [],
  methods: ["GET", "HEAD"],
  headers: ["*"],
  expose: ["ETag"],
  age: "",
};

export function OtherSites({ place, bucket }: Props) {
  const loaded = useLoaded(async () =>
    [...((await read(bucket, "cors"))?.querySelectorAll("CORSRule") ?? [])].map(ruleOf),
  );
  const { value, problem } = loaded;
  const [draft, setDraft] = useState<Rule[]>();
  const rules = draft ?? (value?.length ? value : [NEW_RULE]);
  const save = async (fields: FormData) => {
    const written = rules.map(({ at, id }) => ({
      ID: id,
      AllowedOrigin: words(fields, `origins${at}`),
      AllowedMethod: fields.getAll(`methods${at}`).map(String),
      AllowedHeader: words(fields, `headers${at}`),
      ExposeHeader: words(fields, `expose${at}`),
      MaxAgeSeconds: text(fields, `age${at}`) || undefined,
    }));
    await write(
      bucket,
      "cors",
      rules.length ? element("CORSConfiguration", { CORSRule: written }) : undefined,
    );
  };
  const told = value?.map(({ origins, methods }) => {
    const who = origins.includes("*") ? "All pages" : `Pages of ${joined(origins.map(visible))}`;
    const may = methods
      .filter((method) => method !== "HEAD" || methods.length === 1)
      .map((method) => METHODS[method as keyof typeof METHODS]);
    return `${who} may ${joined(may)} objects.`;
  });
  const now = told?.length
    ? told.join(" ")
    : "Scripts on pages of other sites may not use this bucket.";
  return (
    <Setting
      place={place}
      id="cors"
      title="CORS"
      now={value && <bdi>{now}</bdi>}
      problem={problem}
      verb={told?.length ? "Change" : "Allow a site"}
    >
      <Form place={place} loaded={loaded} onSave={save} onForget={() => setDraft(undefined)}>
        <p class="quiet">
          Browsers keep scripts of one site from another’s data. These rules make exceptions. They
          grant no additional access to the bucket.
        </p>
        {rules.map((rule, index) => (
          <fieldset key={rule.at}>
            <legend>Rule {index + 1}</legend>
            <Field
              name="Sites"
              about="With https://, without a path. One * may stand for any text."
            >
              <input
                name={`origins${rule.at}`}
                required
                placeholder="https://app.example.org"
                defaultValue={rule.origins.join(" ")}
                spellcheck={false}
              />
            </Field>
            <div class="row" role="group" aria-label="Their scripts may">
              Their scripts may
              {Object.entries(METHODS).map(([method, name]) => (
                <label class="row">
                  <input
                    type="checkbox"
                    name={`methods${rule.at}`}
                    value={method}
                    defaultChecked={rule.methods.includes(method)}
                  />
                  {method} <span class="quiet">{name}</span>
                </label>
              ))}
            </div>
            <Field name="Headers that they may send">
              <input
                name={`headers${rule.at}`}
                defaultValue={rule.headers.join(" ")}
                spellcheck={false}
              />
            </Field>
            <Field name="Headers that they may see">
              <input
                name={`expose${rule.at}`}
                defaultValue={rule.expose.join(" ")}
                spellcheck={false}
              />
            </Field>
            <Field name="Browsers remember this for seconds">
              <input
                name={`age${rule.at}`}
                type="number"
                min={0}
                placeholder="as they like"
                defaultValue={rule.age}
              />
            </Field>
            <button
              type="button"
              class="plain"
              onClick={() => setDraft(rules.filter((other) => other !== rule))}
            >
              Remove rule {index + 1}
            </button>
          </fieldset>
        ))}
        {rules.length === 0 && <p>No site will be allowed.</p>}
        <button
          type="button"
          class="plain"
          onClick={() =>
            setDraft([
              ...rules,
              { ...NEW_RULE, at: Math.max(-1, ...rules.map(({ at }) => at)) + 1 },
            ])
          }
        >
          Add a rule
        </button>
      </Form>
    </Setting>
  );
}
