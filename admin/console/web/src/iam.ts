// Reads and changes the users, groups, policies and access keys of an account through the admin
// API. Without an `account`, a call is about the first one.

import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import type {
  BuiltInPolicyInfo,
  ChangeEntities,
  CheckPolicy,
  Entity,
  EntityKind,
  PolicyDocument,
} from "./admin-api";
import { admin } from "./api";
import type { Route } from "./route";

export type Edit = ChangeEntities["changes"][number]["edits"][number];
type Page<T> = { items: T[]; next?: string | null };
type Query = Record<string, string | undefined>;

/** Maximum number of entries in one answer. The server allows no more. */
const PAGE_ENTRIES_MAX = 1000;

export const ENTITIES = "/api/v1/iam/entities";
export const ACCESS_KEYS = "/api/v1/access-keys";

/** The page that shows each kind. Roles and providers have none. */
export const PAGE_OF: Partial<Record<EntityKind, string>> = {
  user: "users",
  group: "groups",
  policy: "policies",
};

/** Returns the route that shows an entity of the account that is open. */
export function routeOf({ account }: Route, kind: EntityKind, name: string): Route {
  return { page: PAGE_OF[kind]!, account, name };
}

export function withQuery(path: string, query: Query): string {
  const pairs = Object.entries(query).filter((pair): pair is [string, string] => !!pair[1]);
  const text = pairs.map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join("&");
  return `${path}${text && "?"}${text}`;
}

export function readPage<T>(path: string, query: Query): Promise<Page<T>> {
  return admin(withQuery(path, { ...query, max: String(PAGE_ENTRIES_MAX) }));
}

export function readEntity(account: string | undefined, kind: EntityKind, name: string) {
  return admin<Entity>(withQuery("/api/v1/iam/entity", { account, kind, name }));
}

export async function editEntity(
  account: string | undefined,
  kind: EntityKind,
  name: string,
  edits: Edit[],
) {
  const request: ChangeEntities = { account, changes: [{ kind, name, edits }] };
  await admin("/api/v1/iam/changes", request);
}

/** Returns a sentence for each word of a stored policy that the server does not know. */
export function policyWarnings(
  stored: Pick<PolicyDocument, "text" | "meaning">,
): Promise<string[]> {
  const request: CheckPolicy = { document: stored.text, dialect: stored.meaning?.dialect };
  return admin("/api/v1/iam/policy-check", request);
}

/** Returns a policy with a new text. It keeps its dialect, because another one could allow more. */
export function withText(stored: PolicyDocument | undefined, text: string) {
  return { text, meaning: { dialect: stored?.meaning?.dialect } };
}

export function builtInPolicies(): Promise<BuiltInPolicyInfo[]> {
  return admin("/api/v1/iam/built-in-policies");
}

/** Returns whether two names are the same. Names of entities have no case. */
export function isSameName(one: string, other = ""): boolean {
  return one.toLowerCase() === other.toLowerCase();
}

export function arnOf({ account, kind, path, name }: Entity): string {
  return `arn:aws:iam::${account}:${kind}${path}${name}`;
}

/** Returns the names of the inline and the attached policies of a user or group. */
export function policyNames({ inline_policies, attached_policies }: Entity): string[] {
  return [...Object.keys(inline_policies), ...attached_policies.map(({ name }) => name)];
}

export type PagedList<T> = ReturnType<typeof usePaged<T>>;

/** Reads the first page of a list, and one more page for each call of `more`. */
export function usePaged<T>(path: string, query: Query) {
  const [page, setPage] = useState<Page<T>>();
  const [problem, setProblem] = useState<unknown>();
  const isLoading = useRef(false);
  // Counts reloads, because an answer to an earlier one must not be shown.
  const round = useRef(0);

  const load = async (after?: string) => {
    const current = after ? round.current : ++round.current;
    isLoading.current = true;
    try {
      const { items, next } = await readPage<T>(path, { ...query, after });
      if (current !== round.current) return;
      setPage((known) => ({ items: after ? [...known!.items, ...items] : items, next }));
      setProblem(undefined);
    } catch (error) {
      if (current === round.current) setProblem(error);
    } finally {
      if (current === round.current) isLoading.current = false;
    }
  };
  useEffect(() => void load(), []);

  const more = useCallback(() => {
    if (page?.next && !problem && !isLoading.current) void load(page.next);
  }, [page, problem]);
  return {
    items: page?.items ?? [],
    isComplete: !!page && !page.next,
    problem,
    more,
    reload: () => load(),
    /** Changes the entries in place, so that a long list stays where it is scrolled to. */
    update: (change: (items: T[]) => T[]) =>
      setPage((known) => known && { ...known, items: change(known.items) }),
  };
}
