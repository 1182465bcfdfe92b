// Who may use the buckets: in general, and for one bucket with everything that decides about it.

import { useEffect, useState } from "preact/hooks";
import { type Account, type Bucket, buckets, isDenied } from "./api";
import { WhoCan, WhyRefused } from "./access-check";
import { count, visible } from "./format";
import { Name, Problem, Rows } from "./components";
import { type Route, address } from "./route";
import { PolicyEditor } from "./policy";
import { PublicSwitch } from "./public-read";
import {
  BLOCKS,
  type Block,
  GROUPS,
  type Grant,
  PERMISSIONS,
  type Rules,
  hasAcls,
  rulesOf,
  sentences,
  verdict,
} from "./rules";
import {
  BucketHead,
  Choice,
  Field,
  Form,
  type LoadState,
  Setting,
  element,
  text,
  useLoaded,
  write,
} from "./setting";

export function Access({ place, user }: { place: Route; user: Account }) {
  return (
    <div class="page">
      {place.bucket ? (
        <OfBucket key={place.bucket} place={place} bucket={place.bucket} />
      ) : (
        <OfAll />
      )}
      {user.is_operator && <WhoCan key={place.bucket} bucket={place.bucket} />}
      {user.is_operator && <WhyRefused place={place} />}
    </div>
  );
}

function OfAll() {
  const { value: all, problem } = useLoaded(buckets);
  return (
    <>
      <header class="row">
        <h1>Who may use {all?.length ? `your ${count(all.length, "bucket")}` : "your buckets"}</h1>
      </header>
      <Problem of={problem} />
      <div class="short">
        <Rows
          items={all ?? []}
          columns={2}
          head={
            <tr>
              <th>Bucket</th>
              <th class="most">Who may use it</th>
            </tr>
          }
          row={(bucket) => <Line key={bucket.name} bucket={bucket} />}
          empty={all ? "Your buckets are listed here. You have none." : !problem && "Loading"}
        />
      </div>
    </>
  );
}

/** What was found, so that scrolling asks only once. A new visit of the page asks again. */
function Line({ bucket: { name } }: { bucket: Bucket }) {
  const [found, setFound] = useState<{ text: string; isOpen?: boolean }>();
  useEffect(() => {
    const tell = (rules: Rules) => {
      const all = sentences(name, rules);
      setFound({
        text: verdict(all, rules.owner.name),
        isOpen: all.some(({ isPublic, ignored }) => isPublic && !ignored),
      });
    };
    rulesOf(name).then(tell, (error) =>
      setFound({
        text: isDenied(error)
          ? "You may not see its rules."
          : error instanceof Error
            ? error.message
            : String(error),
      }),
    );
  }, []);
  return (
    <tr>
      <td class="key">
        <a href={address({ page: "access", bucket: name })}>{name}</a>
      </td>
      <td class={found?.isOpen ? "warning" : ""} title={found?.text}>
        <bdi>{found?.text ?? "…"}</bdi>
      </td>
    </tr>
  );
}

function OfBucket({ place, bucket }: { place: Route; bucket: string }) {
  const loaded = useLoaded(() => rulesOf(bucket));
  const { value: rules, problem } = loaded;
  const all = rules ? sentences(bucket, rules) : [];
  return (
    <>
      <BucketHead bucket={bucket} page="access" />
      {isDenied(problem) ? (
        <p>
          Your policies do not let you see who may use this bucket. You may still be able to{" "}
          <a href={address({ page: "objects", bucket })}>use its objects</a>.
        </p>
      ) : (
        <Problem of={problem} />
      )}
      {rules && (
        <>
          <div class="row answer">
            <p class="verdict grow">
              <bdi>{verdict(all, rules.owner.name)}</bdi>
            </p>
            <PublicSwitch bucket={bucket} rules={rules} loaded={loaded} />
          </div>
          <table class="told">
            <thead>
              <tr>
                <th>Effective permissions</th>
                <th>Because of</th>
              </tr>
            </thead>
            <tbody>
              <tr>
                <td>
                  <Name of={rules.owner.name} /> has full access unless a rule denies it.
                </td>
                <td>Owner</td>
              </tr>
              <tr>
                <td>Its IAM users and roles may do what their own policies allow.</td>
                <td>Their policies</td>
              </tr>
              {all.map(({ text, source, ignored, isPublic }) => (
                <tr>
                  <td>
                    <bdi class={ignored ? "quiet" : isPublic ? "warning" : ""}>{text}</bdi>
                    {ignored && (
                      <>
                        <br />
                        <span class="quiet">{ignored}.</span>
                      </>
                    )}
                  </td>
                  <td>
                    <bdi>{source}</bdi>
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
          <Setting
            place={place}
            id="policy"
            title="Bucket policy"
            now={rules.policy ? "Its statements are listed above." : "None."}
            verb={rules.policy ? "Change" : "Write one"}
          >
            <PolicyEditor place={place} bucket={bucket} rules={rules} loaded={loaded} />
          </Setting>
          <PublicAccess place={place} bucket={bucket} rules={rules} loaded={loaded} />
          <Owners place={place} bucket={bucket} rules={rules} loaded={loaded} />
          <Grants place={place} bucket={bucket} rules={rules} loaded={loaded} />
        </>
      )}
    </>
  );
}

type Props = { place: Route; bucket: string; rules: Rules; loaded: LoadState<Rules> };

const BLOCKED: Record<keyof Block, string> = {
  BlockPublicPolicy: "Reject new public policies",
  RestrictPublicBuckets: "Ignore public policies",
  BlockPublicAcls: "Reject new public ACLs",
  IgnorePublicAcls: "Ignore public ACLs",
};

function PublicAccess({ place, bucket, rules: { block }, loaded }: Props) {
  const number = BLOCKS.filter((name) => block[name]).length;
  const now =
    number === BLOCKS.length
      ? "Blocked. No policy or ACL can make this bucket public."
      : number === 0
        ? "Allowed. Policies and ACLs can make this bucket public."
        : `Blocked in part: ${BLOCKS.filter((name) => block[name])
            .map((name) => BLOCKED[name].toLowerCase())
            .join("; ")}.`;
  const save = async (fields: FormData) => {
    const chosen = Object.fromEntries(BLOCKS.map((name) => [name, fields.has(name)]));
    await write(bucket, "publicAccessBlock", element("PublicAccessBlockConfiguration", chosen));
  };
  return (
    <Setting place={place} id="public" title="Public access" now={now} verb="Change">
      <Form place={place} loaded={loaded} part={({ block }) => block} onSave={save}>
        {Object.entries(BLOCKED).map(([name, text]) => (
          <label class="row line">
            <input type="checkbox" name={name} defaultChecked={block[name as keyof Block]} />
            {text}
          </label>
        ))}
        <p class="quiet">With all of them, the bucket cannot become public by mistake.</p>
      </Form>
    </Setting>
  );
}

const OWNERSHIP: Record<string, string> = {
  BucketOwnerEnforced: "The bucket’s owner owns all objects. ACLs are disabled.",
  BucketOwnerPreferred:
    "Whoever stores an object owns it, unless they leave it to the bucket’s owner. ACLs are enabled.",
  ObjectWriter: "Whoever stores an object owns it, and decides who may read it. ACLs are enabled.",
};

function Owners({ place, bucket, rules, loaded }: Props) {
  const present = rules.ownership || "ObjectWriter";
  const save = async (fields: FormData) => {
    await write(
      bucket,
      "ownershipControls",
      element("OwnershipControls", { Rule: { ObjectOwnership: text(fields, "ownership") } }),
    );
  };
  return (
    <Setting
      place={place}
      id="owners"
      title="Object ownership"
      now={OWNERSHIP[present]}
      verb="Change"
    >
      <Form place={place} loaded={loaded} part={({ ownership }) => ownership} onSave={save}>
        {Object.entries(OWNERSHIP).map(([name, text]) => (
          <label class="row line">
            <input type="radio" name="ownership" value={name} defaultChecked={name === present} />
            {text}
          </label>
        ))}
      </Form>
    </Setting>
  );
}

const XSI = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type';

function Grants({ place, bucket, rules, loaded }: Props) {
  const [gone, setGone] = useState<Grant[]>([]);
  const others = rules.grants.filter(({ who }) => who !== rules.owner.id);
  if (!hasAcls(rules)) return null;
  const save = async (fields: FormData) => {
    const who = text(fields, "who") || text(fields, "user");
    const kind = GROUPS[who]
      ? "Group"
      : who.includes("@")
        ? "AmazonCustomerByEmail"
        : "CanonicalUser";
    const added = who ? [{ kind, who, permission: text(fields, "permission") }] : [];
    const kept = rules.grants.filter((grant) => !gone.includes(grant));
    const name = { Group: "URI", AmazonCustomerByEmail: "EmailAddress", CanonicalUser: "ID" };
    const list = [...kept, ...added].map(({ kind, who, permission }) => ({
      [`Grantee ${XSI}="${kind}"`]: { [name[kind as keyof typeof name]]: who },
      Permission: permission,
    }));
    const body = { Owner: { ID: rules.owner.id }, AccessControlList: { Grant: list } };
    await write(bucket, "acl", element("AccessControlPolicy", body));
  };
  const told = others.map(
    ({ who, name, permission }) =>
      `${GROUPS[who] ?? visible(name)} may ${PERMISSIONS[permission] ?? permission}.`,
  );
  const now = told.length
    ? told.join(" ")
    : "The bucket’s ACL has no grants. Each object can have its own ACL.";
  return (
    <Setting
      place={place}
      id="grants"
      title="Grants (ACL)"
      now={<bdi>{now}</bdi>}
      verb={told.length ? "Change" : "Grant something"}
    >
      <Form
        place={place}
        loaded={loaded}
        part={({ grants }) => grants}
        onSave={save}
        onForget={() => setGone([])}
      >
        {others.map((grant, index) => (
          <label class="row line">
            <input
              type="checkbox"
              checked={!gone.includes(grant)}
              onChange={() =>
                setGone(
                  gone.includes(grant) ? gone.filter((other) => other !== grant) : [...gone, grant],
                )
              }
            />
            <bdi>{told[index]}</bdi>
          </label>
        ))}
        <div class="row end-aligned">
          <Field name="Grant to">
            <Choice name="who" options={{ "": "an account:", ...GROUPS }} />
          </Field>
          <Field name="Canonical id or e-mail of the account">
            <input name="user" spellcheck={false} />
          </Field>
          <Field name="They may">
            <Choice name="permission" options={PERMISSIONS} />
          </Field>
        </div>
        {rules.block.BlockPublicAcls && (
          <p class="warning">This bucket rejects public ACLs: see Public access.</p>
        )}
        <p class="quiet">A policy can do the same, and is easier to read.</p>
      </Form>
    </Setting>
  );
}
