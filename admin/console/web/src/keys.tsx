// The access keys of an account: when each was last used, and how to disable or delete it.

import { useState } from "preact/hooks";
import type { AccessKeyInfo, SetAccessKey } from "./admin-api";
import { type Account, admin } from "./api";
import { Confirm, Problem, Rows, Time } from "./components";
import { count, exact } from "./format";
import { ACCESS_KEYS, type PagedList, editEntity, usePaged } from "./iam";
import { AccountChoice, EntityLink, Filter, matches, useAccount } from "./iam-parts";
import { NewKey } from "./new-key";
import { type Route, address } from "./route";

export function Keys({ place, user }: { place: Route; user: Account }) {
  return place.setting === "new" ? <NewKey place={place} user={user} /> : <AllKeys place={place} />;
}

function AllKeys({ place }: { place: Route }) {
  const account = useAccount(place);
  const keys = usePaged<AccessKeyInfo>(ACCESS_KEYS, { account: place.account });
  const [filter, setFilter] = useState("");
  const [refusal, setRefusal] = useState<unknown>();
  const shown = keys.items.filter((key) => matches(`${key.access_key} ${key.user}`, filter));

  return (
    <>
      <header class="row">
        <h1>{keys.isComplete ? count(keys.items.length, "access key") : "Access keys"}</h1>
        <span class="grow" />
        <AccountChoice place={place} current={account.value} />
        <a class="button" href={address({ ...place, setting: "new" })}>
          New key for an app
        </a>
      </header>
      <div class="row tools">
        <Filter label="User or access key" text={filter} onChange={setFilter} />
        <span class="quiet">The root keys of the configuration are not listed.</span>
      </div>
      <Problem of={keys.problem} onRetry={keys.reload} />
      <Problem of={refusal} />
      <div class="list keys">
        <Rows
          items={shown}
          columns={7}
          onEnd={keys.more}
          head={
            <tr>
              <th>User</th>
              <th class="extra">Access key</th>
              <th class="state">State</th>
              <th class="number" title="Uses in the 15 minutes after this time are not recorded">
                Last used
              </th>
              <th class="number wide-only">Created</th>
              <th class="number extra">Expires</th>
              <td class="number actions" />
            </tr>
          }
          row={(key) => (
            <tr key={key.access_key}>
              <td>
                {key.user ? (
                  <EntityLink place={place} kind="user" name={key.user} />
                ) : (
                  "the account’s root"
                )}
              </td>
              <td class="key extra">{key.access_key}</td>
              <td class="state">
                <KeyState of={key} />
              </td>
              <td class="number">
                <LastUse of={key} />
              </td>
              <td class="number wide-only">
                <Time at={new Date(key.created_ms)} />
              </td>
              <td class="number extra">
                <Expiry of={key} />
              </td>
              <td class="number actions">
                <KeyActions place={place} info={key} keys={keys} onRefusal={setRefusal} />
              </td>
            </tr>
          )}
          empty={
            !keys.isComplete
              ? !keys.problem && "Loading"
              : filter
                ? "No user or access key has this in its name."
                : "Give each app a key of its own, with the button above or with: ferrozone key create --user app --allow read,write --bucket demo"
          }
        />
      </div>
    </>
  );
}

export function KeyState({ of: { is_active, expires_ms } }: { of: AccessKeyInfo }) {
  if (expires_ms && expires_ms <= Date.now()) return <span class="bad">expired</span>;
  return is_active ? <span class="good">active</span> : <span class="warning">disabled</span>;
}

export function LastUse({ of: { last_used_ms } }: { of: AccessKeyInfo }) {
  return last_used_ms ? <Time at={new Date(last_used_ms)} /> : <span class="quiet">not yet</span>;
}

function Expiry({ of: { expires_ms } }: { of: AccessKeyInfo }) {
  if (!expires_ms) return <span class="quiet">never</span>;
  const time = exact(new Date(expires_ms));
  return <span title={time}>{time.slice(0, 10)}</span>;
}

type ActionProps = {
  place: Route;
  info: AccessKeyInfo;
  /** The list that shows the key. */
  keys: PagedList<AccessKeyInfo>;
  /** Gets the reason why a change failed, or nothing if it succeeded. */
  onRefusal: (refusal: unknown) => void;
};

/** The buttons that disable, enable and delete a key. */
export function KeyActions({ place: { account }, info, keys, onRefusal }: ActionProps) {
  const { access_key, user, is_active } = info;
  const [isDoomed, setDoomed] = useState(false);
  const attempt = (work: Promise<void>) => work.then(() => onRefusal(undefined), onRefusal);

  const toggle = async () => {
    const request: SetAccessKey = { account, is_active: !is_active };
    await admin(`${ACCESS_KEYS}/${encodeURIComponent(access_key)}`, request, "PUT");
    keys.update((all) =>
      all.map((key) => (key.access_key === access_key ? { ...key, is_active: !is_active } : key)),
    );
  };
  const remove = async () => {
    setDoomed(false);
    await editEntity(account, "user", user!, [{ key: { delete: { access_key } } }]);
    keys.update((all) => all.filter((key) => key.access_key !== access_key));
  };

  const verb = is_active ? "Disable" : "Enable";
  return (
    <>
      <button class="plain" aria-label={`${verb} ${access_key}`} onClick={() => attempt(toggle())}>
        {verb}
      </button>
      {user && (
        <button
          class="plain bad"
          aria-label={`Delete ${access_key}`}
          onClick={() => setDoomed(true)}
        >
          Delete
        </button>
      )}
      {isDoomed && (
        <Confirm
          title={`Delete the key ${access_key} of ${user} permanently`}
          verb="Delete key"
          onYes={() => attempt(remove())}
          onNo={() => setDoomed(false)}
        >
          <p>
            Requests with it are rejected from now on, and its sessions are revoked. The user and
            its policies stay. To stop the key for a while, disable it instead.
          </p>
        </Confirm>
      )}
    </>
  );
}
