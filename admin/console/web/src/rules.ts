// Who may use a bucket, in sentences: from its policy, its grants (ACL), its owner rules and its
// block of public access. Only for people. The server decides each request by itself.

import { field } from "./api";
import { BUCKET_ACTIONS, OBJECT_ACTIONS, named } from "./actions";
import { joined, visible } from "./format";
import { read, readText } from "./setting";

type StringOrList = string | string[];
type Statement = {
  Sid?: string;
  Effect?: string;
  Principal?: string | Record<string, StringOrList>;
  NotPrincipal?: string | Record<string, StringOrList>;
  Action?: StringOrList;
  NotAction?: StringOrList;
  Resource?: StringOrList;
  NotResource?: StringOrList;
  Condition?: Record<string, Record<string, StringOrList>>;
};
export type Policy = { Version?: string; Statement?: Statement | Statement[] };

export type Grant = {
  kind: "CanonicalUser" | "Group";
  who: string;
  name: string;
  permission: string;
};
export const BLOCKS = [
  "BlockPublicAcls",
  "IgnorePublicAcls",
  "BlockPublicPolicy",
  "RestrictPublicBuckets",
] as const;
export type Block = Record<(typeof BLOCKS)[number], boolean>;
export type Rules = {
  owner: { id: string; name: string };
  policy: string;
  isPolicyPublic: boolean;
  grants: Grant[];
  /** Who owns new objects. Empty if nothing is set. */
  ownership: string;
  block: Block;
};

/** Reads the text of a bucket's policy. It is empty if there is none. */
export async function policyOf(bucket: string): Promise<string> {
  return (await readText(bucket, "policy")) ?? "";
}

/** Reads all rules of a bucket. Only its owner may, or whom the owner lets. */
export async function rulesOf(bucket: string): Promise<Rules> {
  const [text, status, acl, controls, blocked] = await Promise.all([
    policyOf(bucket),
    ...["policyStatus", "acl", "ownershipControls", "publicAccessBlock"].map((kind) =>
      read(bucket, kind),
    ),
  ]);
  const of = (document: Document | undefined, name: string) =>
    document ? field(document, name) : "";
  const grants = [...(acl?.querySelectorAll("Grant") ?? [])].map((grant): Grant => {
    const group = field(grant, "URI");
    const who = group || field(grant, "ID");
    const kind = group ? "Group" : "CanonicalUser";
    return {
      kind,
      who,
      name: field(grant, "DisplayName") || who,
      permission: field(grant, "Permission"),
    };
  });
  return {
    owner: {
      id: of(acl, "Owner > ID"),
      name: of(acl, "Owner > DisplayName") || of(acl, "Owner > ID"),
    },
    policy: text,
    isPolicyPublic: of(status, "IsPublic") === "true",
    grants,
    ownership: of(controls, "ObjectOwnership"),
    block: Object.fromEntries(BLOCKS.map((name) => [name, of(blocked, name) === "true"])) as Block,
  };
}

export function hasAcls({ ownership }: Rules): boolean {
  return ownership !== "BucketOwnerEnforced";
}

export type AccessSummary = {
  text: string;
  /** Whether it lets everybody in. */
  isPublic: boolean;
  isDenial: boolean;
  /** Where the rule stands. */
  source: string;
  /** Why it does not count now. */
  ignored?: string;
};

export function list(value: StringOrList | undefined): string[] {
  return (Array.isArray(value) ? value : value === undefined ? [] : [value]).map(String);
}

/** What actions are called. The first that fits is used. */
const VERBS: [RegExp, string][] = [
  [/^GetObject$/, "read objects"],
  [/^PutObject$/, "store objects"],
  [/^DeleteObject$/, "delete objects"],
  [/^ListBucket$/, "see names of objects"],
  [/^GetObjectVersion$/, "read old versions"],
  [/^DeleteObjectVersion$/, "permanently delete old versions"],
  [/^ListBucketVersions$/, "see names of old versions"],
  [/^BypassGovernanceRetention$/, "end locks early"],
  [/^DeleteBucket$/, "delete the bucket"],
  [/^GetBucketLocation$|MultipartUpload/, ""],
  [/^Get.*Tagging$/, "read tags"],
  [/Tagging$/, "change tags"],
  [/^Get/, "read settings"],
  [/^(Put|Delete)/, "change settings"],
  [/^/, "use other functions"],
];
/** Things that a sentence names of each kind. More make it unreadable. */
const NAMED = 4;

function verbs(actions: string[], place: string): string {
  const found = actions.map((action) => VERBS.findIndex(([pattern]) => pattern.test(action)));
  const phrases = [...new Set(found)]
    .sort((a, b) => a - b)
    .map((index) => VERBS[index]![1])
    .filter(Boolean);
  if (phrases.length === 0) return "";
  // "read, store and delete objects" reads better than to repeat the noun.
  const plain = phrases.filter((phrase) => /^\w+ objects$/.test(phrase));
  const short = plain.length
    ? [`${joined(plain.map((phrase) => phrase.split(" ")[0]!))} objects`]
    : [];
  const all = [...short, ...phrases.filter((phrase) => !plain.includes(phrase))];
  const told = joined(all.length > NAMED ? [...all.slice(0, NAMED - 1), "more"] : all);
  return place && !plain.length ? `${told} of objects${place}` : told + place;
}

/** What the actions allow. `possible` are all that the resources have. */
function deeds(actions: string[], possible: string[], place: string): string {
  const isWhole = possible.length === BUCKET_ACTIONS.length + OBJECT_ACTIONS.length;
  if (possible.length > 0 && actions.length === possible.length) {
    if (isWhole && !place) return "do everything";
    return `do everything with ${possible.length === BUCKET_ACTIONS.length ? "the bucket itself" : `objects${place}`}`;
  }
  const ofObjects = verbs(
    actions.filter((action) => OBJECT_ACTIONS.includes(action)),
    place,
  );
  const ofBucket = verbs(
    actions.filter((action) => BUCKET_ACTIONS.includes(action)),
    "",
  );
  return [ofObjects, ofBucket].filter(Boolean).join(", and ") || "do nothing that counts";
}

function where(bucket: string, resources: string[]): string {
  const paths = resources.map((arn) => arn.replace(/^arn:aws:s3:::/, ""));
  const keys = paths
    .filter((path) => path.includes("/"))
    .map((path) => (path.startsWith(`${bucket}/`) ? path.slice(bucket.length + 1) : path));
  if (keys.length === 0 || keys.includes("*") || paths.includes("*")) return "";
  const places = keys.map((key) => {
    const prefix = key.replace(/\*$/, "");
    if (/[*?]/.test(prefix)) return `at ${visible(key)}`;
    return prefix === key
      ? `named ${visible(key)}`
      : prefix.endsWith("/")
        ? `under ${visible(prefix)}`
        : `whose names start with ${visible(prefix)}`;
  });
  return ` ${joined(places)}`;
}

function condition([operator, keys]: [string, Record<string, StringOrList>]): string[] {
  return Object.entries(keys ?? {}).map(([key, wanted]) => {
    const values = joined(list(wanted).map(visible), "or");
    switch (`${operator} ${key}`.toLowerCase()) {
      case "bool aws:securetransport":
        return values === "false" ? "without TLS" : "with TLS";
      case "ipaddress aws:sourceip":
        return `from ${values}`;
      case "notipaddress aws:sourceip":
        return `from anywhere but ${values}`;
      case "stringequals s3:prefix":
      case "stringlike s3:prefix":
        return `for names that start with ${values.replaceAll("*", "") || "anything"}`;
      default:
        return `if ${key} fulfils ${operator} ${values}`;
    }
  });
}

function people(principal: Statement["Principal"], names: Record<string, string>): string[] {
  if (typeof principal !== "object" || !principal) return principal === "*" ? ["*"] : [];
  const all = Object.values(principal).flatMap(list);
  if (all.includes("*")) return ["*"];
  return all.map((name) => {
    const id = name.replace(/^arn:aws:iam::([^:]*):(root|user\/)/, (_, account, kind) =>
      kind === "root" ? account : "",
    );
    return visible(names[id] ?? id);
  });
}

/** Says what a policy does. Parts that make no sense are left to the server, which refuses them. */
export function policySentences(
  bucket: string,
  policy: Policy,
  names: Record<string, string>,
): AccessSummary[] {
  const statements = Array.isArray(policy?.Statement)
    ? policy.Statement
    : policy?.Statement
      ? [policy.Statement]
      : [];
  return statements
    .filter((statement) => statement && typeof statement === "object")
    .map((statement, index) => {
      const isDenial = statement.Effect === "Deny";
      const resources = list(statement.Resource ?? statement.NotResource);
      const all = [
        ...(statement.NotResource || resources.some((arn) => !arn.includes("/"))
          ? BUCKET_ACTIONS
          : []),
        ...(statement.NotResource ||
        resources.some((arn) => /[/*]/.test(arn.replace(/^arn:aws:s3:::/, "")))
          ? OBJECT_ACTIONS
          : []),
      ];
      const chosen = new Set(
        list(statement.Action ?? statement.NotAction).flatMap((text) => named(text, all)),
      );
      const actions = all.filter((action) => chosen.has(action) !== !!statement.NotAction);
      const conditions = Object.entries(statement.Condition ?? {}).flatMap(condition);
      const who = people(statement.Principal ?? statement.NotPrincipal, names);
      const isEverybody = who[0] === "*" && !statement.NotPrincipal;
      const subject = statement.NotPrincipal
        ? `${isDenial ? "Nobody" : "Everybody"} but ${joined(who)}`
        : isEverybody
          ? isDenial
            ? "Nobody"
            : "Anyone"
          : joined(who) || "Nobody";
      const may = isDenial && !isEverybody && !statement.NotPrincipal ? "may not" : "may";
      const place = statement.NotResource
        ? ` that are not${where(bucket, resources)}`
        : where(bucket, resources);
      const what = deeds(actions, all, place).replace(
        /^do everything/,
        isDenial ? "do anything" : "do everything",
      );
      const limits = conditions.length ? ` ${joined(conditions)}` : "";
      return {
        text: `${subject} ${may} ${what}${limits}.`,
        isPublic:
          isEverybody &&
          !isDenial &&
          !conditions.some((text) => text.startsWith("from ") && !text.startsWith("from anywhere")),
        isDenial,
        source: `Policy, statement ${index + 1}${statement.Sid ? ` (${visible(String(statement.Sid))})` : ""}`,
      };
    });
}

export const GROUPS: Record<string, string> = {
  "http://acs.amazonaws.com/groups/global/AllUsers": "Anyone",
  "http://acs.amazonaws.com/groups/global/AuthenticatedUsers": "Every signed-in user",
  "http://acs.amazonaws.com/groups/s3/LogDelivery": "The logging service",
};

/** What each permission allows on a bucket. */
export const PERMISSIONS: Record<string, string> = {
  READ: "see names of objects",
  WRITE: "store objects, and delete their own",
  READ_ACP: "read the grants",
  WRITE_ACP: "change the grants",
  FULL_CONTROL: "see names, store objects, and change the grants",
};

export function isForEverybody({ who }: Grant): boolean {
  return /\/global\/(AllUsers|AuthenticatedUsers)$/.test(who);
}

/** Says who may do what besides the owner, who may do everything that no rule denies. */
export function sentences(bucket: string, rules: Rules): AccessSummary[] {
  let policy: Policy = {};
  try {
    policy = JSON.parse(rules.policy || "{}");
  } catch {
    // The server keeps no such policy.
  }
  const names = Object.fromEntries([
    ...rules.grants.map(({ who, name }) => [who, name]),
    [rules.owner.id, rules.owner.name],
  ]);
  const ofPolicy = policySentences(bucket, policy, names).map((sentence) => ({
    ...sentence,
    // The server knows more conditions that keep a statement private.
    isPublic: sentence.isPublic && rules.isPolicyPublic,
    ignored:
      !sentence.isDenial && rules.isPolicyPublic && rules.block.RestrictPublicBuckets
        ? "Ignored: the policy is public, and this bucket blocks public policies"
        : undefined,
  }));
  const isAclPublic = rules.grants.some(isForEverybody);
  const ofGrants = rules.grants
    .filter(({ who }) => who !== rules.owner.id)
    .map((grant) => ({
      text: `${GROUPS[grant.who] ?? visible(grant.name)} may ${PERMISSIONS[grant.permission] ?? grant.permission}.`,
      isPublic: isForEverybody(grant),
      isDenial: false,
      source: "Grant",
      ignored:
        isAclPublic && rules.block.IgnorePublicAcls
          ? "Ignored: the ACL is public, and this bucket blocks public ACLs"
          : undefined,
    }));
  return [...ofPolicy, ...ofGrants];
}

/** Returns whether the bucket's policy or grants let everybody do something. */
export function letsEverybodyIn(bucket: string, rules: Rules): boolean {
  if (rules.isPolicyPublic && !rules.block.RestrictPublicBuckets) return true;
  return sentences(bucket, rules).some(({ isPublic, ignored }) => isPublic && !ignored);
}

/** Who may use the bucket, in one sentence or two. */
export function verdict(all: AccessSummary[], owner: string): string {
  const allowed = all.filter(({ isDenial, ignored }) => !isDenial && !ignored);
  const open = allowed.filter(({ isPublic }) => isPublic);
  const told = open.length ? open : allowed;
  if (told.length === 0)
    return `Only ${visible(owner)} may use it, and those of its IAM users whose policies allow it.`;
  return told.length > 2
    ? `${told[0]!.text} ${told.length - 1} more rules grant access to others.`
    : told.map(({ text }) => text).join(" ");
}
