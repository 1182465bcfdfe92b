// The parts that the pages of access keys, users, groups and policies share.

import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import type { Account as AccountInfo, EntityKind } from "./admin-api";
import { admin } from "./api";
import { Name } from "./components";
import { PAGE_OF, readPage, routeOf, withQuery } from "./iam";
import { type Route, address, go } from "./route";
import { useLoaded } from "./setting";

/** Loads the account that is open. */
export function useAccount({ account }: Route) {
  return useLoaded(() => admin<AccountInfo>(withQuery("/api/v1/account", { account })));
}

/** Offers the accounts, if there are several and the user may list them. */
export function AccountChoice({ place, current }: { place: Route; current?: AccountInfo }) {
  const { value } = useLoaded(() => readPage<AccountInfo>("/api/v1/accounts", {}));
  if (!current || !value || value.items.length < 2) return null;

  // An account beyond the first page can be named in the address.
  const isListed = value.items.some(({ id }) => id === current.id);
  return (
    <label class="row">
      Account
      <select
        name="account"
        value={current.id}
        onChange={(event) => go({ page: place.page, account: event.currentTarget.value })}
      >
        {(isListed ? value.items : [current, ...value.items]).map(({ id, name, is_suspended }) => (
          <option value={id}>
            {name}
            {is_suspended && " (suspended)"}
          </option>
        ))}
      </select>
    </label>
  );
}

type FilterProps = { label: string; text: string; onChange: (text: string) => void };

/** A field that filters a list. The key `/` moves the focus to it. */
export function Filter({ label, text, onChange }: FilterProps) {
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => {
    const find = (event: KeyboardEvent) => {
      if (event.key !== "/" || (event.target as Element).matches("input, textarea")) return;
      event.preventDefault();
      field.current?.focus();
    };
    addEventListener("keydown", find);
    return () => removeEventListener("keydown", find);
  }, []);
  return (
    <input
      ref={field}
      type="search"
      aria-label={label}
      placeholder={label}
      value={text}
      onInput={(event) => onChange(event.currentTarget.value)}
    />
  );
}

/** Returns whether a text contains what was typed into a filter, in any case. */
export function matches(text: string, filter: string): boolean {
  return text.toLowerCase().includes(filter.trim().toLowerCase());
}

type LinkProps = { place: Route; kind: EntityKind; name: string };

/** The name of an entity, as a link if its kind has a page. */
export function EntityLink({ place, kind, name }: LinkProps) {
  if (!PAGE_OF[kind]) return <Name of={name} />;
  return (
    <a href={address(routeOf(place, kind, name))}>
      <Name of={name} />
    </a>
  );
}

type PanelProps = { place: Route; title: string; children: ComponentChildren };

/** A panel beside a list. Esc closes it, unless a form or a dialog is open. */
export function Panel({ place, title, children }: PanelProps) {
  const heading = useRef<HTMLHeadingElement>(null);
  const close = () => {
    document.querySelector<HTMLElement>("tr[aria-selected=true] a")?.focus();
    go({ page: place.page, account: place.account });
  };
  useEffect(() => {
    if (!place.setting) heading.current?.focus();
  }, []);
  useEffect(() => {
    const press = (event: KeyboardEvent) =>
      event.key === "Escape" &&
      !place.setting &&
      !document.querySelector("dialog[open]") &&
      close();
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, [place.setting]);

  return (
    <aside class="entity" aria-label={title}>
      <header class="row">
        <h2 tabIndex={-1} ref={heading}>
          <Name of={title} />
        </h2>
        <span class="grow" />
        <button class="plain" onClick={close}>
          Close
        </button>
      </header>
      {children}
    </aside>
  );
}
