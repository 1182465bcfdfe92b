// One form that gives an app a key for one bucket. The server creates the user, the policy and the
// bucket with it. The secret is only in this page's memory, and is gone when the page closes.

import { useState } from "preact/hooks";
import type { CreateAccessKey, NewAccessKey } from "./admin-api";
import { type Account, admin, buckets } from "./api";
import { ClientSettings } from "./client-settings";
import { Copy, Name, Problem } from "./components";
import { exact, joined } from "./format";
import { ACCESS_KEYS, policyNames } from "./iam";
import { EntityLink, useAccount } from "./iam-parts";
import { type Route, address } from "./route";
import { Choice, Field, text, useLoaded } from "./setting";

type Grant = NonNullable<CreateAccessKey["grant"]>;
type Right = Grant["allow"][number];

const RIGHTS: [Right, string, string][] = [
  ["read", "Read", "List and download objects."],
  ["write", "Write", "Upload and overwrite objects."],
  ["delete", "Delete", "Delete objects. In a bucket with versioning, their versions stay."],
  ["list", "List", "See the names of objects, without their content."],
];

const DAY_S = 24 * 3600;
/** The choices for the expiry, by seconds. */
const EXPIRIES = {
  0: "never",
  [DAY_S]: "in a day",
  [7 * DAY_S]: "in 7 days",
  [30 * DAY_S]: "in 30 days",
  [90 * DAY_S]: "in 90 days",
  [365 * DAY_S]: "in a year",
};

function randomSuffix(): string {
  return crypto.getRandomValues(new Uint32Array(1))[0]!.toString(36);
}

export function NewKey({ place, user }: { place: Route; user: Account }) {
  const [created, setCreated] = useState<{ key: NewAccessKey; grant: Grant }>();
  const back = address({ page: "keys", account: place.account });
  if (!created) return <KeyForm place={place} back={back} onCreated={setCreated} />;

  const { key, grant } = created;
  const owner = key.user!;
  const hasMore = policyNames(owner).length > 1 || owner.groups.length > 0;
  const [prefix, mayList] = [grant.prefix ?? "", /read|list/.test(grant.allow.join())];
  return (
    <div class="page">
      <h1>
        <Name of={owner.name} /> may {joined(grant.allow)} objects in{" "}
        <Name of={`${grant.bucket}/${prefix}`} />.
      </h1>
      <p class="quiet">
        {key.is_bucket_new && "The bucket was created. "}
        {key.expires_ms
          ? `The key expires on ${exact(new Date(key.expires_ms))}.`
          : "The key does not expire."}
      </p>
      {hasMore && (
        <p class="warning">
          The user <EntityLink place={place} kind="user" name={owner.name} /> has other policies or
          groups too. They apply to this key as well.
        </p>
      )}
      <Secret of={key} />
      <h2>Use the key from</h2>
      <ClientSettings of={{ ...user, ...key, bucket: grant.bucket, prefix, mayList }} />
      <p>
        <a class="button" href={back}>
          Done
        </a>
      </p>
    </div>
  );
}

/** Shows a new access key with its secret. */
export function Secret({ of: { access_key, secret_key } }: { of: NewAccessKey }) {
  return (
    <div class="secret">
      <p role="status">
        <strong>Copy the secret key now.</strong> It is never shown again.
      </p>
      <h3>Access key</h3>
      <Copy text={access_key} label="Access key" />
      <h3>Secret key</h3>
      <Copy text={secret_key} label="Secret key" />
    </div>
  );
}

type FormProps = {
  place: Route;
  back: string;
  onCreated: (created: { key: NewAccessKey; grant: Grant }) => void;
};

function KeyForm({ place, back, onCreated }: FormProps) {
  const account = useAccount(place).value;
  // S3 lists only the buckets of the first account here, because the operator belongs to it.
  const known = useLoaded(async () => (place.account ? [] : buckets())).value;
  const [problem, setProblem] = useState<unknown>();
  const [isBusy, setBusy] = useState(false);

  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    const allow = fields.getAll("allow") as Right[];
    if (allow.length === 0) return setProblem("Choose at least one permission.");

    const grant = { allow, bucket: text(fields, "bucket"), prefix: text(fields, "prefix") };
    const request: CreateAccessKey = {
      account: place.account,
      // Two apps must not share a user by chance, because they would share their rights.
      user: text(fields, "user") || `${grant.bucket.slice(0, 50)}-${randomSuffix()}`,
      grant,
      expires_s: Number(text(fields, "expiry")) || null,
    };
    setBusy(true);
    try {
      onCreated({ key: await admin(ACCESS_KEYS, request), grant });
    } catch (error) {
      setProblem(error);
      setBusy(false);
    }
  };

  return (
    <form class="page" onSubmit={submit}>
      <h1>New key for an app</h1>
      <p class="quiet">
        The app gets a user of its own
        {place.account && account && ` in the account ${account.name}`}, with a policy that allows
        only what you choose here.
      </p>
      <Field name="Name" about="The name of the user. If it exists, it keeps its other policies.">
        <input
          name="user"
          placeholder="made from the bucket’s name"
          autofocus
          autocomplete="off"
          spellcheck={false}
        />
      </Field>
      <Field name="Bucket" about="It is created if it does not exist.">
        <input name="bucket" list="buckets" required autocomplete="off" spellcheck={false} />
      </Field>
      <datalist id="buckets">
        {known?.map(({ name }) => (
          <option value={name} />
        ))}
      </datalist>
      <Field
        name="Prefix"
        about="Only objects whose names start with this. End it with a slash to mean a folder."
      >
        <input name="prefix" placeholder="the whole bucket" autocomplete="off" spellcheck={false} />
      </Field>
      <fieldset class="rights">
        <legend>The app may</legend>
        {RIGHTS.map(([right, name, about]) => (
          <label class="row line">
            <input type="checkbox" name="allow" value={right} defaultChecked={right === "read"} />
            <span>{name}</span>
            <span class="quiet">{about}</span>
          </label>
        ))}
      </fieldset>
      <Field name="The key expires">
        <Choice name="expiry" options={EXPIRIES} />
      </Field>
      <Problem of={problem} />
      <p class="row">
        <button disabled={isBusy}>{isBusy ? "Creating" : "Create key"}</button>
        <a class="button plain" href={back}>
          Cancel
        </a>
      </p>
    </form>
  );
}
