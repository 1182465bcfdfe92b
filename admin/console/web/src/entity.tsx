// One user, group or policy beside its list: what it has, and the forms that change it.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type {
  AccessKeyInfo,
  BuiltInPolicyInfo,
  CreateAccessKey,
  Entity,
  EntityKind,
  NewAccessKey,
  PolicyDocument,
} from "./admin-api";
import { admin } from "./api";
import { Confirm, Copy, Name, Problem, Rows, Time } from "./components";
import { count } from "./format";
import {
  ACCESS_KEYS,
  ENTITIES,
  type Edit,
  arnOf,
  editEntity,
  isSameName,
  policyNames,
  policyWarnings,
  readEntity,
  readPage,
  routeOf,
  withText,
  usePaged,
} from "./iam";
import { EntityLink, Panel } from "./iam-parts";
import { KeyActions, KeyState, LastUse } from "./keys";
import { Secret } from "./new-key";
import { JsonEditor, parse, pretty } from "./policy";
import { type Route, address, go } from "./route";
import { Field, Form, type LoadState, text, useLoaded } from "./setting";

/** What the editor of a new policy begins with. */
const EXAMPLE = JSON.stringify({
  Version: "2012-10-17",
  Statement: [
    {
      Effect: "Allow",
      Action: ["s3:ListBucket", "s3:GetObject"],
      Resource: ["arn:aws:s3:::demo", "arn:aws:s3:::demo/*"],
    },
  ],
});

type NewProps = { place: Route; kind: EntityKind; onCreated: () => Promise<unknown> };

export function NewEntity({ place, kind, onCreated }: NewProps) {
  const [problem, setProblem] = useState<unknown>();
  const [isBusy, setBusy] = useState(false);
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    const name = text(fields, "name");
    const edits: Edit[] = [{ create: { path: "/" } }];
    if (kind === "policy") {
      edits.push({ set_description: text(fields, "description") });
      edits.push({ set_document: { text: text(fields, "document") } });
    }

    setBusy(true);
    try {
      await editEntity(place.account, kind, name, edits);
      await onCreated();
      go(routeOf(place, kind, name));
    } catch (error) {
      setProblem(error);
      setBusy(false);
    }
  };
  return (
    <Panel place={place} title={`New ${kind}`}>
      <form onSubmit={submit}>
        <Field name="Name" about="Letters, digits and + = , . @ _ -">
          <input name="name" required autofocus autocomplete="off" spellcheck={false} />
        </Field>
        {kind === "policy" && (
          <>
            <Field name="Description">
              <input name="description" autocomplete="off" />
            </Field>
            <DocumentField stored={EXAMPLE} />
          </>
        )}
        <Problem of={problem} />
        <p>
          <button disabled={isBusy}>Create {kind}</button>
        </p>
      </form>
    </Panel>
  );
}

export function BuiltInPanel({ place, policy }: { place: Route; policy: BuiltInPolicyInfo }) {
  return (
    <Panel place={place} title={policy.name}>
      <p>{policy.description}</p>
      <p class="quiet">
        This policy is built in and cannot be changed. Attach it on the page of a user or group.
      </p>
      <DocumentText of={policy.document} />
    </Panel>
  );
}

type PanelProps = {
  place: Route;
  kind: EntityKind;
  name: string;
  builtIn: BuiltInPolicyInfo[];
  /** Gets the entity after a change, or only its name if it was deleted. */
  onChange: (name: string, now?: Entity) => void;
};

/** What the sections of a panel get. */
type SectionProps = {
  place: Route;
  entity: Entity;
  loaded: LoadState<Entity>;
  /** Makes one edit of the open entity, or of another one, and then shows the new state. */
  edit: (edit: Edit, other?: Pick<Entity, "kind" | "name">) => Promise<void>;
};

export function EntityPanel({ place, kind, name, builtIn, onChange }: PanelProps) {
  const loaded = useLoaded(async () => {
    const now = await readEntity(place.account, kind, name);
    onChange(name, now);
    return now;
  });
  const entity = loaded.value;
  if (!entity) {
    return (
      <Panel place={place} title={name}>
        {loaded.problem ? <Problem of={loaded.problem} /> : <p class="quiet">Loading</p>}
      </Panel>
    );
  }

  const edit: SectionProps["edit"] = async (edit, other = entity) => {
    await editEntity(place.account, other.kind, other.name, [edit]);
    await loaded.reload();
  };
  const props = { place, entity, loaded, edit };
  return (
    <Panel place={place} title={entity.name}>
      <p>
        <Name of={summary(entity)} />{" "}
        <span class="quiet">
          Created <Time at={new Date(entity.created_ms)} />.
        </span>
      </p>
      <Copy text={arnOf(entity)} label="ARN" />
      {kind === "policy" ? (
        <ManagedDocument {...props} />
      ) : (
        <Policies {...props} builtIn={builtIn} />
      )}
      {kind === "user" && <Groups {...props} />}
      {kind === "user" ? <UserKeys {...props} /> : <References {...props} />}
      <Deletion place={place} entity={entity} onDeleted={() => onChange(name)} />
    </Panel>
  );
}

function summary(entity: Entity): string {
  const policies = policyNames(entity).length;
  if (entity.kind === "policy") return entity.description;
  if (policies + entity.groups.length === 0) return "It has no policy yet.";
  const groups = entity.groups.length ? ` and is in ${count(entity.groups.length, "group")}` : "";
  return `It has ${count(policies, "policy", "policies")}${groups}.`;
}

/** Runs changes, and keeps the reason why the last one failed. */
function useAttempt() {
  const [refusal, setRefusal] = useState<unknown>();
  const attempt = (work: Promise<unknown>) => work.then(() => setRefusal(undefined), setRefusal);
  return { refusal, setRefusal, attempt };
}

function Policies(props: SectionProps & { builtIn: BuiltInPolicyInfo[] }) {
  const { place, entity, loaded, edit, builtIn } = props;
  const { refusal, attempt } = useAttempt();
  const [doomed, setDoomed] = useState<string>();
  const own = useNames(place, "policy");
  const attach = (name: string) => {
    const readyMade = builtIn.find((policy) => isSameName(policy.name, name));
    return edit({ attach: { name: readyMade?.name ?? name, is_built_in: !!readyMade } });
  };

  return (
    <section aria-label="Policies">
      <h3>Policies</h3>
      {Object.entries(entity.inline_policies).map(([name, document]) => {
        const setting = `inline:${name}`;
        const save = (fields: FormData) =>
          editEntity(place.account, entity.kind, entity.name, [
            { put_inline_policy: { name, document: withText(document, text(fields, "document")) } },
          ]);
        return (
          <div key={setting}>
            <Item verb="Delete" name={name} onRemove={() => setDoomed(name)}>
              <a
                id={`open-${setting}`}
                aria-expanded={place.setting === setting}
                href={address({ ...place, setting: place.setting === setting ? "" : setting })}
              >
                <Name of={name} />
              </a>{" "}
              <span class="quiet">inline</span>
            </Item>
            <Warnings key={document.text} of={document} />
            {place.setting === setting && (
              <Form
                place={place}
                loaded={loaded}
                part={({ inline_policies }) => inline_policies[name]}
                onSave={save}
              >
                <DocumentField stored={document.text} />
              </Form>
            )}
          </div>
        );
      })}
      {entity.attached_policies.map(({ name, is_built_in }) => (
        <Item
          key={name}
          verb="Detach"
          name={name}
          onRemove={() => attempt(edit({ detach: { name, is_built_in } }))}
        >
          <EntityLink place={place} kind="policy" name={name} />
        </Item>
      ))}
      <Problem of={refusal} />
      <AddByName
        kind="policy"
        verb="Attach"
        suggestions={[...builtIn.map(({ name }) => name), ...own]}
        onAdd={attach}
      />
      {doomed && (
        <Confirm
          title={`Delete the inline policy ${doomed} permanently`}
          verb="Delete inline policy"
          onYes={() => {
            setDoomed(undefined);
            void attempt(edit({ delete_inline_policy: doomed }));
          }}
          onNo={() => setDoomed(undefined)}
        />
      )}
    </section>
  );
}

function Groups({ place, entity, edit }: SectionProps) {
  const { refusal, attempt } = useAttempt();
  const all = useNames(place, "group");
  return (
    <section aria-label="Groups">
      <h3>Groups</h3>
      {entity.groups.map((name) => (
        <Item
          key={name}
          verb="Leave"
          name={name}
          onRemove={() => attempt(edit({ leave_group: name }))}
        >
          <EntityLink place={place} kind="group" name={name} />
        </Item>
      ))}
      <Problem of={refusal} />
      <AddByName
        kind="group"
        verb="Join"
        suggestions={all}
        onAdd={(name) => edit({ join_group: name })}
      />
    </section>
  );
}

function UserKeys({ place, entity, loaded }: SectionProps) {
  const owner = { account: place.account, user: entity.name };
  const keys = usePaged<AccessKeyInfo>(ACCESS_KEYS, owner);
  const { refusal, setRefusal, attempt } = useAttempt();
  const [created, setCreated] = useState<NewAccessKey>();
  const create = async () => {
    setCreated(await admin<NewAccessKey>(ACCESS_KEYS, owner satisfies CreateAccessKey));
    await Promise.all([keys.reload(), loaded.reload()]);
  };
  const afterChange = (refusal: unknown) => {
    setRefusal(refusal);
    void loaded.reload();
  };

  return (
    <section aria-label="Access keys">
      <h3>Access keys</h3>
      {keys.items.map((key) => (
        <div class="row item" key={key.access_key}>
          <span class="grow">
            <span class="key">{key.access_key}</span>
            <br />
            <KeyState of={key} />, last used <LastUse of={key} />
          </span>
          <KeyActions place={place} info={key} keys={keys} onRefusal={afterChange} />
        </div>
      ))}
      <Problem of={keys.problem} />
      <Problem of={refusal} />
      {created && <Secret of={created} />}
      <p>
        <button class="outline" onClick={() => attempt(create())}>
          Create access key
        </button>
      </p>
    </section>
  );
}

/** The members of a group, or the users, groups and roles to which a policy is attached. */
function References({ place, entity, edit }: SectionProps) {
  const { kind, name, references } = entity;
  const list = usePaged<Entity>(ENTITIES, { account: place.account, kind, referring_to: name });
  const { refusal, attempt } = useAttempt();
  const isGroup = kind === "group";
  const [title, verb] = isGroup ? ["Members", "Remove"] : ["Attached to", "Detach"];

  const remove = async (other: Entity) => {
    await edit(isGroup ? { leave_group: name } : { detach: { name } }, other);
    list.update((all) => all.filter(({ id }) => id !== other.id));
  };
  const add = async (user: string) => {
    await edit(isGroup ? { join_group: name } : { attach: { name } }, { kind: "user", name: user });
    await list.reload();
  };

  return (
    <section aria-label={title} class="references">
      <h3>
        {title} ({references.toLocaleString("en")})
      </h3>
      <Rows
        items={list.items}
        columns={2}
        onEnd={list.more}
        head={null}
        row={(other) => (
          <tr key={other.id}>
            <td>
              <EntityLink place={place} kind={other.kind} name={other.name} />{" "}
              {!isGroup && <span class="quiet">{other.kind}</span>}
            </td>
            <td class="number">
              <button
                class="plain"
                aria-label={`${verb} ${other.name}`}
                onClick={() => attempt(remove(other))}
              >
                {verb}
              </button>
            </td>
          </tr>
        )}
        empty={null}
      />
      <Problem of={list.problem} onRetry={list.reload} />
      <Problem of={refusal} />
      <AddByName kind="user" verb={isGroup ? "Add" : "Attach"} suggestions={[]} onAdd={add} />
    </section>
  );
}

function ManagedDocument({ place, entity, loaded }: SectionProps) {
  const storedOf = ({ versions, default_version }: Entity) =>
    versions.find(({ number }) => number === default_version)?.document;
  const documentOf = (policy: Entity) => storedOf(policy)?.text ?? "";
  const save = (fields: FormData) =>
    editEntity(place.account, "policy", entity.name, [
      { set_document: withText(storedOf(entity), text(fields, "document")) },
    ]);

  return (
    <section aria-label="Document">
      <h3>Document, version {entity.default_version}</h3>
      <Warnings key={documentOf(entity)} of={storedOf(entity) ?? { text: "" }} />
      {place.setting === "document" ? (
        <Form place={place} loaded={loaded} part={documentOf} onSave={save}>
          <DocumentField stored={documentOf(entity)} />
        </Form>
      ) : (
        <>
          <DocumentText of={documentOf(entity)} />
          <a class="button outline" href={address({ ...place, setting: "document" })}>
            Edit JSON
          </a>
        </>
      )}
    </section>
  );
}

/** Points at the words of a stored policy that have no effect. Its `key` must be the document. */
function Warnings({ of: document }: { of: Pick<PolicyDocument, "text" | "meaning"> }) {
  const { value = [] } = useLoaded(() => policyWarnings(document));
  return (
    <>
      {value.map((warning) => (
        <p class="warning">{warning}.</p>
      ))}
    </>
  );
}

function DocumentText({ of: document }: { of: string }) {
  return (
    <pre class="preview" tabIndex={0}>
      {pretty(document)}
    </pre>
  );
}

/** The field `document` of a form. It finds faults of syntax, and the server finds the others. */
function DocumentField({ stored }: { stored: string }) {
  const [draft, setDraft] = useState(pretty(stored));
  const { note } = parse(draft);
  return (
    <>
      <JsonEditor name="document" text={draft} onInput={setDraft} />
      <p class="bad" role="status">
        {note && `Line ${note.line}: ${note.text}`}
      </p>
    </>
  );
}

type DeletionProps = { place: Route; entity: Entity; onDeleted: () => void };

function Deletion({ place, entity, onDeleted }: DeletionProps) {
  const { kind, name } = entity;
  const { refusal, attempt } = useAttempt();
  const [isDoomed, setDoomed] = useState(false);
  const remove = async () => {
    setDoomed(false);
    await editEntity(place.account, kind, name, ["purge"]);
    onDeleted();
    go({ page: place.page, account: place.account });
  };

  const inline = count(
    Object.keys(entity.inline_policies).length,
    "inline policy",
    "inline policies",
  );
  const consequences = {
    user: `This deletes its ${count(entity.access_keys.length, "access key")} and ${inline} too. The objects that it wrote stay.`,
    group: `This deletes its ${inline} too. Only a group without members can be deleted.`,
    policy: "This deletes all its versions. Only a policy that is not attached can be deleted.",
  } as Record<EntityKind, string>;
  return (
    <section class="deletion">
      <Problem of={refusal} />
      <button class="outline bad" onClick={() => setDoomed(true)}>
        Delete {kind}
      </button>
      {isDoomed && (
        <Confirm
          title={`Delete the ${kind} ${name} permanently`}
          verb={`Delete ${name}`}
          onYes={() => attempt(remove())}
          onNo={() => setDoomed(false)}
        >
          <p>{consequences[kind]}</p>
        </Confirm>
      )}
    </section>
  );
}

type ItemProps = { verb: string; name: string; onRemove: () => void; children: ComponentChildren };

/** A line of a short list, with the button that removes it. */
function Item({ verb, name, onRemove, children }: ItemProps) {
  return (
    <div class="row item">
      <span class="grow clip">{children}</span>
      <button class="plain" aria-label={`${verb} ${name}`} onClick={onRemove}>
        {verb}
      </button>
    </div>
  );
}

/** Returns the names on the first page of a list, as suggestions. Any other name can be typed. */
function useNames({ account }: Route, kind: EntityKind): string[] {
  const { value } = useLoaded(() => readPage<Entity>(ENTITIES, { account, kind }));
  return value?.items.map(({ name }) => name) ?? [];
}

type AddProps = {
  kind: EntityKind;
  verb: string;
  suggestions: string[];
  onAdd: (name: string) => Promise<void>;
};

/** A field for the name of an entity, and the button that adds it to a list. */
function AddByName({ kind, verb, suggestions, onAdd }: AddProps) {
  const { refusal, attempt } = useAttempt();
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    void attempt(onAdd(text(new FormData(form), kind)).then(() => form.reset()));
  };
  return (
    <>
      <form class="row add" onSubmit={submit}>
        <input
          name={kind}
          list={`${kind}-names`}
          aria-label={`Name of a ${kind}`}
          placeholder={`Name of a ${kind}`}
          required
          autocomplete="off"
          spellcheck={false}
        />
        <datalist id={`${kind}-names`}>
          {suggestions.map((name) => (
            <option value={name} />
          ))}
        </datalist>
        <button class="outline">{verb}</button>
      </form>
      <Problem of={refusal} />
    </>
  );
}
