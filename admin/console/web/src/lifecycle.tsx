// The rules by which a bucket's old objects, versions and uploads are deleted.

import { useState } from "preact/hooks";
import type { LifecycleCounts, LifecyclePreview, PreviewLifecycle, RulePreview } from "./admin-api";
import { admin, field } from "./api";
import { count, joined, size, visible } from "./format";
import { Command, Problem } from "./components";
import type { Route } from "./route";
import { Field, Form, Setting, element, read, text, useLoaded, write } from "./setting";

/** What the form can show of a rule. Its other fields are kept as text. */
type Rule = {
  at: number;
  id?: string;
  isOn: boolean;
  prefix: string;
  days: string;
  oldDays: string;
  keep: string;
  uploadDays: string;
};

const NEW_RULE: Rule = {
  at: 0,
  isOn: true,
  prefix: "",
  days: "",
  oldDays: "",
  keep: "",
  uploadDays: "",
};

/** Everything that a rule of the form may have. */
const SHOWN = [
  "ID",
  "Status",
  "Prefix",
  "Filter",
  "Expiration",
  "NoncurrentVersionExpiration",
  "AbortIncompleteMultipartUpload",
];

/** Returns a rule for the form, or nothing if it says more than the form can show. */
function ruleOf(rule: Element, at: number): Rule | undefined {
  const filter = rule.querySelector("Filter");
  const isSimple =
    [...rule.children].every(({ tagName }) => SHOWN.includes(tagName)) &&
    (!filter || [...filter.children].every(({ tagName }) => tagName === "Prefix")) &&
    !rule.querySelector("Expiration > Date, Expiration > ExpiredObjectDeleteMarker") &&
    !rule.querySelector("ExpiredObjectAllVersions") &&
    !(field(rule, "NewerNoncurrentVersions") && !field(rule, "NoncurrentDays")) &&
    // A field has one line.
    !/[\r\n]/.test(field(rule, "Prefix"));
  if (!isSimple) return undefined;
  return {
    at,
    id: field(rule, "ID") || undefined,
    isOn: field(rule, "Status") === "Enabled",
    prefix: field(rule, "Prefix"),
    days: field(rule, "Expiration > Days"),
    oldDays: field(rule, "NoncurrentDays"),
    keep: field(rule, "NewerNoncurrentVersions"),
    uploadDays: field(rule, "DaysAfterInitiation"),
  };
}

/** Says what a rule does. */
function sentences(rule: Element): string {
  const of = (name: string) => field(rule, name);
  const days = (number: string) => `after ${count(Number(number), "day")}`;
  const conditions = [
    of("Prefix") && `whose names start with ${visible(of("Prefix"))}`,
    ...[...rule.querySelectorAll("Tag")].map(
      (tag) => `with the tag ${visible(field(tag, "Key"))} = ${visible(field(tag, "Value"))}`,
    ),
    of("ObjectSizeGreaterThan") && `larger than ${size(Number(of("ObjectSizeGreaterThan")))}`,
    of("ObjectSizeLessThan") && `smaller than ${size(Number(of("ObjectSizeLessThan")))}`,
  ].filter(Boolean) as string[];
  const which = conditions.length ? ` ${joined(conditions)}` : "";
  const moves = [...rule.querySelectorAll("Transition, NoncurrentVersionTransition")].map(
    (move) => {
      const when = field(move, "Date")
        ? `on ${field(move, "Date").slice(0, 10)}`
        : days(field(move, "Days") || field(move, "NoncurrentDays") || "0");
      return `${move.tagName === "Transition" ? "Objects" : "Old versions"}${which} get the class ${field(move, "StorageClass")} ${when}.`;
    },
  );
  const told = [
    of("Expiration > Days") &&
      `Objects${which} are deleted ${of("ExpiredObjectAllVersions") && "permanently with all their versions "}${days(of("Expiration > Days"))}.`,
    of("DelMarkerExpiration") &&
      `Deleted objects${which} lose all their versions ${days(of("DelMarkerExpiration > Days"))}.`,
    of("Expiration > Date") &&
      `Objects${which} are deleted on ${of("Expiration > Date").slice(0, 10)}.`,
    of("NoncurrentVersionExpiration") &&
      `Old versions${which} are deleted permanently${of("NoncurrentDays") && ` ${days(of("NoncurrentDays"))}`}${of("NewerNoncurrentVersions") && `, except the newest ${of("NewerNoncurrentVersions")}`}.`,
    of("DaysAfterInitiation") &&
      `Unfinished uploads${which} are deleted ${days(of("DaysAfterInitiation"))}.`,
    of("ExpiredObjectDeleteMarker") === "true" &&
      `Deletions${which} that hide nothing are forgotten.`,
    ...moves,
  ].filter(Boolean);
  return `${of("Status") === "Enabled" ? "" : "Disabled: "}${told.join(" ")}`;
}

/** Describes the enabled rules that may delete current objects with this prefix. */
export async function expiringRules(bucket: string, prefix: string): Promise<string[]> {
  const overlaps = (other: string) => other.startsWith(prefix) || prefix.startsWith(other);
  return [...((await read(bucket, "lifecycle"))?.querySelectorAll("Rule") ?? [])]
    .filter((rule) => field(rule, "Status") === "Enabled" && overlaps(field(rule, "Prefix")))
    .filter((rule) => rule.querySelector("Expiration > Days, Expiration > Date"))
    .map((rule) => `Lifecycle rule ${visible(field(rule, "ID"))}: ${sentences(rule)}`);
}

function told({
  objects,
  object_bytes,
  noncurrent,
  noncurrent_bytes,
  lone_markers,
  uploads,
}: LifecycleCounts): string {
  const parts = [
    objects && `${count(objects, "object")} (${size(object_bytes)})`,
    noncurrent && `${count(noncurrent, "old version")} (${size(noncurrent_bytes)})`,
    lone_markers && `${count(lone_markers, "deletion")} that hide nothing`,
    uploads && count(uploads, "unfinished upload"),
  ].filter(Boolean) as string[];
  return parts.length ? joined(parts) : "nothing";
}

/** Asks what rules would delete, and adds up all pages of the answer. */
async function preview(bucket: string, rules: Rule[]): Promise<RulePreview[]> {
  const number = (text: string) => (text ? Number(text) : null);
  const wanted = rules.map((rule) => ({
    id: String(rule.at),
    is_enabled: rule.isOn,
    filter: {
      form: "One" as const,
      prefix: rule.prefix,
      tags: [],
      size_above: null,
      size_below: null,
    },
    expiration: rule.days ? { Days: Number(rule.days) } : null,
    noncurrent: rule.oldDays ? { days: Number(rule.oldDays), keep: number(rule.keep) } : null,
    abort_upload_days: number(rule.uploadDays),
  }));
  const all = new Map<string, RulePreview>();
  let from: string | null = null;
  do {
    const page: LifecyclePreview = await admin("/api/v1/lifecycle/preview", {
      bucket,
      rules: { rules: wanted },
      from,
    } satisfies PreviewLifecycle);
    for (const rule of page.rules) {
      const known = all.get(rule.id);
      if (!known) {
        all.set(rule.id, rule);
        continue;
      }
      for (const when of ["now", "in_30_days"] as const) {
        for (const name of Object.keys(rule[when]) as (keyof LifecycleCounts)[])
          known[when][name] = (known[when][name] ?? 0) + (rule[when][name] ?? 0);
      }
      known.examples.push(...rule.examples);
    }
    from = page.next;
  } while (from !== null);
  return [...all.values()];
}

type Props = {
  place: Route;
  bucket: string;
  /** Only operators may ask before. */ isOperator: boolean;
};

export function Lifecycle({ place, bucket, isOperator }: Props) {
  const loaded = useLoaded(async () => [
    ...((await read(bucket, "lifecycle"))?.querySelectorAll("Rule") ?? []),
  ]);
  const { value, problem } = loaded;
  const [draft, setDraft] = useState<Rule[]>();
  const [answer, setAnswer] = useState<{ rules?: RulePreview[]; problem?: unknown }>();
  const known = value?.map(ruleOf) ?? [];
  const others = value?.filter((_, index) => !known[index]) ?? [];
  const simple = known.filter((rule) => rule !== undefined);
  const rules = draft ?? (simple.length || others.length ? simple : [NEW_RULE]);
  /** The rules as their fields are now. */
  const written = (fields: FormData): Rule[] =>
    rules.map((rule) => {
      const of = (name: string) => text(fields, `${name}${rule.at}`);
      // Names may begin and end with spaces.
      const prefix = String(fields.get(`prefix${rule.at}`));
      const now = {
        ...rule,
        isOn: fields.has(`on${rule.at}`),
        prefix,
        days: of("days"),
        oldDays: of("oldDays"),
        keep: of("keep"),
        uploadDays: of("uploadDays"),
      };
      if (!now.days && !now.oldDays && !now.uploadDays)
        throw new Error(
          `Rule ${rules.indexOf(rule) + 1} deletes nothing yet. Say after how many days.`,
        );
      return now;
    });
  const save = async (fields: FormData) => {
    const bodies = written(fields).map((rule) =>
      element("Rule", {
        ID: rule.id,
        Filter: { Prefix: rule.prefix },
        Status: rule.isOn ? "Enabled" : "Disabled",
        Expiration: rule.days ? { Days: rule.days } : undefined,
        NoncurrentVersionExpiration: rule.oldDays
          ? { NoncurrentDays: rule.oldDays, NewerNoncurrentVersions: rule.keep || undefined }
          : undefined,
        AbortIncompleteMultipartUpload: rule.uploadDays
          ? { DaysAfterInitiation: rule.uploadDays }
          : undefined,
      }),
    );
    const all = [...bodies, ...others.map((rule) => new XMLSerializer().serializeToString(rule))];
    await write(
      bucket,
      "lifecycle",
      all.length ? `<LifecycleConfiguration>${all.join("")}</LifecycleConfiguration>` : undefined,
    );
  };
  const forget = () => {
    setDraft(undefined);
    setAnswer(undefined);
  };
  const ask = async (form: HTMLFormElement) => {
    setAnswer({});
    try {
      setAnswer({ rules: await preview(bucket, written(new FormData(form))) });
    } catch (problem) {
      setAnswer({ problem });
    }
  };
  const now = value?.length
    ? value.map((rule) => <p>{sentences(rule)}</p>)
    : "None. Nothing is deleted automatically.";
  return (
    <Setting
      place={place}
      id="lifecycle"
      title="Lifecycle rules"
      now={value && <bdi>{now}</bdi>}
      problem={problem}
      verb={value?.length ? "Change" : "Add a rule"}
    >
      <Form place={place} loaded={loaded} onSave={save} onForget={forget}>
        <p class="quiet">
          The server applies them every night. Where old versions are kept, a deleted object becomes
          an old version. Locked objects stay until their lock ends.
        </p>
        {rules.map((rule, index) => (
          <fieldset key={rule.at}>
            <legend>Rule {index + 1}</legend>
            <Field name="Key prefix" about="A folder ends with /. Empty: the whole bucket.">
              <input name={`prefix${rule.at}`} defaultValue={rule.prefix} spellcheck={false} />
            </Field>
            <Field name="Delete objects after days">
              <input
                name={`days${rule.at}`}
                type="number"
                min={1}
                placeholder="never"
                defaultValue={rule.days}
              />
            </Field>
            <div class="row">
              <Field name="Permanently delete old versions after days">
                <input
                  name={`oldDays${rule.at}`}
                  type="number"
                  min={1}
                  placeholder="never"
                  defaultValue={rule.oldDays}
                />
              </Field>
              <Field name="But keep the newest">
                <input
                  name={`keep${rule.at}`}
                  type="number"
                  min={1}
                  max={100}
                  placeholder="none"
                  defaultValue={rule.keep}
                />
              </Field>
            </div>
            <Field name="Delete unfinished uploads after days">
              <input
                name={`uploadDays${rule.at}`}
                type="number"
                min={1}
                placeholder="never"
                defaultValue={rule.uploadDays}
              />
            </Field>
            <label class="row">
              <input type="checkbox" name={`on${rule.at}`} defaultChecked={rule.isOn} />
              Switched on
            </label>
            <button
              type="button"
              class="plain"
              onClick={() => setDraft(rules.filter((other) => other !== rule))}
            >
              Remove rule {index + 1}
            </button>
          </fieldset>
        ))}
        {rules.length + others.length === 0 && <p>Nothing will be deleted automatically.</p>}
        {others.length > 0 && (
          <p class="quiet">
            {others.length === 1
              ? "Another rule stays as it is"
              : `${others.length} other rules stay as they are`}
            . To change {others.length === 1 ? "it" : "them"}:{" "}
            <Command text="aws s3api put-bucket-lifecycle-configuration" />
          </p>
        )}
        <p class="row">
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
          {isOperator && rules.length > 0 && (
            <button
              type="button"
              class="plain"
              disabled={answer && !answer.rules && !answer.problem}
              onClick={(event) => ask(event.currentTarget.form!)}
            >
              What would they delete?
            </button>
          )}
        </p>
        <div role="status">
          {answer?.rules?.map(({ id, now, in_30_days, examples }) => (
            <p>
              Rule {rules.findIndex(({ at }) => String(at) === id) + 1}: now {told(now)}, within 30
              days {told(in_30_days)}.
              {examples.length > 0 && (
                <bdi>
                  {" "}
                  For example {joined(examples.slice(0, 3).map(({ key }) => visible(key)))}.
                </bdi>
              )}
            </p>
          ))}
          <Problem of={answer?.problem} />
        </div>
      </Form>
    </Setting>
  );
}
