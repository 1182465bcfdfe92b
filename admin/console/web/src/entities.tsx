// The users, groups or policies of an account. One of them, or the form for a new one, opens in a
// panel beside the list.

import { useState } from "preact/hooks";
import type { BuiltInPolicyInfo, Entity } from "./admin-api";
import { Name, Problem, Rows } from "./components";
import { BuiltInPanel, EntityPanel, NewEntity } from "./entity";
import { count } from "./format";
import { ENTITIES, builtInPolicies, isSameName, policyNames, usePaged } from "./iam";
import { AccountChoice, EntityLink, Filter, matches, useAccount } from "./iam-parts";
import { type Route, address } from "./route";
import { useLoaded } from "./setting";

/** Stands between the names in a cell. A name can contain commas. */
const SEPARATOR = " · ";

/** What differs between the three lists. `cells` returns the texts under `columns`. */
const KINDS = {
  user: {
    plural: "users",
    columns: ["Policies", "Groups", "Access keys"],
    cells: (user: Entity) => [
      policyNames(user).join(SEPARATOR),
      user.groups.join(SEPARATOR),
      String(user.access_keys.length),
    ],
    empty: "A user is a person or an app. It has no permissions until a policy grants them.",
  },
  group: {
    plural: "groups",
    columns: ["Policies", "Members"],
    cells: (group: Entity) => [
      policyNames(group).join(SEPARATOR),
      group.references.toLocaleString("en"),
    ],
    empty: "The policies of a group apply to all its members.",
  },
  policy: {
    plural: "policies",
    columns: ["Description", "Attached to"],
    cells: (policy: Entity) => [policy.description, policy.references.toLocaleString("en")],
    empty: "A policy says what users and groups may do.",
  },
} as const;

export function Entities({ place, kind }: { place: Route; kind: keyof typeof KINDS }) {
  const { plural, columns, cells, empty } = KINDS[kind];
  const account = useAccount(place);
  const list = usePaged<Entity>(ENTITIES, { account: place.account, kind });
  const builtIn = useLoaded(builtInPolicies);
  const [filter, setFilter] = useState("");

  // While few rows match, the table asks for more pages, so the filter searches all of them.
  const readyMade = kind === "policy" ? (builtIn.value ?? []) : [];
  const all: (Entity | BuiltInPolicyInfo)[] = [...readyMade, ...list.items];
  const shown = all.filter(({ name }) => matches(name, filter));
  const total = list.isComplete ? list.items.length : account.value?.entities[plural];

  const onChange = (name: string, now?: Entity) => {
    list.update((items) =>
      items.flatMap((item) => (isSameName(item.name, name) ? (now ?? []) : item)),
    );
    if (!now) void account.reload();
  };
  const onCreated = () => Promise.all([list.reload(), account.reload()]);

  const panel = () => {
    if (place.setting === "new")
      return <NewEntity place={place} kind={kind} onCreated={onCreated} />;
    if (!place.name || !(builtIn.value || builtIn.problem)) return null;
    const policy = readyMade.find(({ name }) => isSameName(name, place.name));
    if (policy) return <BuiltInPanel key={policy.name} place={place} policy={policy} />;
    return (
      <EntityPanel
        key={place.name}
        place={place}
        kind={kind}
        name={place.name}
        builtIn={builtIn.value ?? []}
        onChange={onChange}
      />
    );
  };

  const classOf = (index: number) => (index === columns.length - 1 ? "number" : "extra detail");
  return (
    <>
      <header class="row">
        <h1>
          {total === undefined ? `The ${plural}` : count(total, kind, plural)}
          {total !== undefined && readyMade.length > 0 && `, and ${readyMade.length} built in`}
        </h1>
        <span class="grow" />
        <AccountChoice place={place} current={account.value} />
        <a class="button" href={address({ ...place, name: undefined, setting: "new" })}>
          New {kind}
        </a>
      </header>
      <div class="row tools">
        <Filter label="Name contains" text={filter} onChange={setFilter} />
      </div>
      <Problem of={list.problem} onRetry={list.reload} />
      <div class="split">
        <div class="list entities">
          <Rows
            items={shown}
            columns={columns.length + 1}
            onEnd={list.more}
            head={
              <tr>
                <th>Name</th>
                {columns.map((title, index) => (
                  <th class={classOf(index)}>{title}</th>
                ))}
              </tr>
            }
            row={(item) => (
              <tr key={item.name} aria-selected={isSameName(item.name, place.name)}>
                <td>
                  <EntityLink place={place} kind={kind} name={item.name} />
                </td>
                {("id" in item ? cells(item) : [item.description, "built in"]).map(
                  (text, index) => (
                    <td class={classOf(index)} title={text}>
                      <Name of={text} />
                    </td>
                  ),
                )}
              </tr>
            )}
            empty={
              !list.isComplete
                ? !list.problem && "Loading"
                : filter
                  ? `No ${kind} has this in its name.`
                  : `${empty} Create one with the button above.`
            }
          />
        </div>
        {panel()}
      </div>
    </>
  );
}
