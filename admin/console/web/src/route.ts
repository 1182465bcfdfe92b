// What is open, as the address says: `#/objects?bucket=b&prefix=photos/&key=photos/a.jpg`. So Back,
// reload and links work.

import { useLayoutEffect, useState } from "preact/hooks";

export type Route = {
  page: string;
  bucket?: string;
  prefix?: string;
  key?: string;
  deleted?: string;
  /** The time at which a folder is shown, in ISO 8601. */
  at?: string;
  /** The snapshot that is open. */
  snapshot?: string;
  /** The snapshot that it is compared with. The default is the present. */
  to?: string;
  /** The account whose keys, users, groups or policies are shown. The default is the first one. */
  account?: string;
  /** The user, group, policy, node or disk that is open. */
  name?: string;
  /** The setting whose form is open. */
  setting?: string;
  /** The request that is explained. */
  request?: string;
  /** The part of a page that is scrolled to. */
  section?: string;
  /** What requests are filtered by, or what is searched for. */
  text?: string;
  status?: string;
  /** Whether requests of the console's own pages are listed. */
  pages?: string;
};

function read(): Route {
  const [page, query] = location.hash.replace(/^#\/?/, "").split("?", 2);
  return { ...Object.fromEntries(new URLSearchParams(query)), page: page || "overview" };
}

export function address({ page, ...rest }: Route): string {
  const query = new URLSearchParams(Object.entries(rest).filter((pair) => pair[1])).toString();
  return `#/${page}${query && "?"}${query}`;
}

/** Returns the place that shows a folder, or an object in its folder. */
export function placeOf(
  bucket: string,
  { key, isFolder }: { key: string; isFolder: boolean },
): Route {
  if (isFolder) return { page: "objects", bucket, prefix: key };
  return { page: "objects", bucket, prefix: key.replace(/[^/]*$/, ""), key };
}

export function go(place: Route) {
  location.hash = address(place);
}

export function useRoute(): Route {
  const [place, setPlace] = useState(read);
  // An ordinary effect runs a frame later and would miss a change in between.
  useLayoutEffect(() => {
    const update = () => setPlace(read());
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return place;
}
