// The console's frame: who is signed in, which page is open, and the uploads that go on while one
// looks elsewhere.

import {
  Activity as ActivityIcon,
  Bell,
  BookOpen,
  Database,
  FileWarning,
  Gauge,
  KeyRound,
  LayoutDashboard,
  LogOut,
  ScrollText,
  Server,
  Settings,
  ShieldCheck,
  User,
  Users,
  Wrench,
} from "lucide-preact";
import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Access } from "./access";
import { Activity } from "./activity";
import { Advanced } from "./advanced";
import { Alerts, TARGETS } from "./alerts";
import { type Account, account, mayRead, signOut, usage, whenSignedOut } from "./api";
import { Bucket } from "./bucket";
import { CONFIGURATION, Configuration, LOG, Logs } from "./diagnostics";
import { Entities } from "./entities";
import { visible } from "./format";
import { ACCESS_KEYS, ENTITIES } from "./iam";
import { Logo } from "./icons";
import { Keys } from "./keys";
import { Nodes } from "./nodes";
import { Objects } from "./objects";
import { Overview } from "./overview";
import { Palette } from "./palette";
import { Past } from "./past";
import { type Route, address, useRoute } from "./route";
import { LinkSource, useLoaded } from "./setting";
import { SignIn } from "./sign-in";
import { Snapshots } from "./snapshots";
import { Space } from "./space";
import { Uploads } from "./transfers";
import { Where } from "./key-location";

const STATUS = "/api/v1/status";
const USERS = `${ENTITIES}?kind=user&max=1`;

/** A page that `needs` a call of the admin API is shown only to those who may make that call. */
const PAGES = [
  { path: "overview", name: "Overview", Icon: Gauge, inside: [], needs: STATUS },
  {
    path: "objects",
    name: "Buckets",
    Icon: Database,
    inside: ["bucket", "past", "snapshots", "where"],
  },
  { path: "space", name: "Space", Icon: LayoutDashboard, inside: [] },
  { path: "access", name: "Access", Icon: ShieldCheck, inside: [] },
  { path: "keys", name: "Access keys", Icon: KeyRound, inside: [], needs: `${ACCESS_KEYS}?max=1` },
  { path: "users", name: "Users", Icon: User, inside: [], needs: USERS },
  { path: "groups", name: "Groups", Icon: Users, inside: [], needs: USERS },
  { path: "policies", name: "Policies", Icon: ScrollText, inside: [], needs: USERS },
  { path: "nodes", name: "Nodes", Icon: Server, inside: [], needs: STATUS },
  {
    path: "activity",
    name: "Activity",
    Icon: ActivityIcon,
    inside: [],
    needs: "/api/v1/activity?span=hour",
  },
  { path: "alerts", name: "Alerts", Icon: Bell, inside: [], needs: TARGETS },
  { path: "logs", name: "Logs", Icon: FileWarning, inside: [], needs: LOG },
  {
    path: "configuration",
    name: "Configuration",
    Icon: Settings,
    inside: [],
    needs: CONFIGURATION,
  },
  { path: "advanced", name: "Advanced", Icon: Wrench, inside: [], needs: STATUS },
];
/** The pages that show one account. The choice of it stays from one to the next. */
const ACCOUNT_PAGES = ["keys", "users", "groups", "policies"];

/** Returns the pages that a user may see. */
async function pagesOf(user: Account): Promise<typeof PAGES> {
  // An operator must get in at once, even while the cluster does not answer.
  if (user.is_operator) return PAGES;
  const calls = [...new Set(PAGES.flatMap(({ needs }) => needs ?? []))];
  const isAllowed = await Promise.all(calls.map(mayRead));
  return PAGES.filter(({ needs }) => !needs || isAllowed[calls.indexOf(needs)]);
}

function App() {
  // Undefined until the server has said whether somebody is signed in.
  const [user, setUser] = useState<Account | null>();
  const [pages, setPages] = useState(PAGES);
  const route = useRoute();
  const isThere = pages.some(({ path, inside }) => [path, ...inside].includes(route.page));
  const place: Route = isThere ? route : { page: pages[0]!.path };
  useEffect(() => {
    const page = PAGES.find(({ path, inside }) => [path, ...inside].includes(place.page));
    const name = [place.bucket, place.key ?? place.prefix].filter(Boolean).join("/") || page?.name;
    document.title = name ? `${visible(name)} – Ferrozone` : "Ferrozone";
  }, [location.hash, user]);
  const load = async () => {
    const user = await account().catch(() => null);
    if (user) setPages(await pagesOf(user));
    setUser(user);
  };
  useEffect(() => {
    whenSignedOut(() => setUser(null));
    void load();
  }, []);
  if (user === undefined) return null;
  if (user === null) return <SignIn onSignedIn={load} />;
  const leave = async () => {
    await signOut().catch(() => {});
    setUser(null);
  };
  // All tabs of a bucket belong to the page Buckets.
  const current = place.bucket ? "objects" : place.page;
  return (
    <div class="frame">
      <nav aria-label="Pages">
        <Logo />
        {pages.map(({ path, name, Icon }) => (
          <a
            href={address({
              page: path,
              account: ACCOUNT_PAGES.includes(path) ? place.account : undefined,
            })}
            aria-current={path === current ? "page" : undefined}
          >
            <Icon />
            {name}
          </a>
        ))}
        <span class="version quiet">Version {user.version}</span>
      </nav>
      <header class="top">
        <Logo />
        <Palette pages={pages} place={place} isOperator={user.is_operator} />
        <span class="grow" />
        <span class="quiet clip user" title={`The access key of this session: ${user.access_key}`}>
          {visible(user.name)}
        </span>
        {/* In a tab of its own, so that uploads go on. */}
        <a class="button icon" href="docs/" target="_blank">
          <BookOpen />
          <span class="label">Help</span>
        </a>
        <button class="icon" onClick={leave}>
          <LogOut />
          <span class="label">Sign out</span>
        </button>
      </header>
      {/* Focusable, as a page without a link must scroll by keyboard too. */}
      <main tabIndex={0}>
        <InBucket key={place.bucket} place={place} user={user} />
      </main>
      <Uploads />
    </div>
  );
}

/** Tells the pages of a bucket whether it is a read-only link. */
function InBucket({ place, user }: { place: Route; user: Account }) {
  const { value } = useLoaded(async () => (place.bucket ? usage(place.bucket) : undefined));
  return (
    <LinkSource.Provider value={value?.snapshotOf}>
      <Page place={place} user={user} />
    </LinkSource.Provider>
  );
}

function Page({ place, user }: { place: Route; user: Account }) {
  switch (place.page) {
    case "objects":
      return <Objects place={place} user={user} />;
    case "past":
      return <Past key={place.bucket} place={place} />;
    case "snapshots":
      return <Snapshots key={place.snapshot} place={place} />;
    case "space":
      return <Space place={place} />;
    case "bucket":
      return <Bucket key={place.bucket} place={place} user={user} />;
    case "access":
      return <Access place={place} user={user} />;
    case "keys":
      return <Keys key={place.account} place={place} user={user} />;
    case "users":
      return <Entities key={`users ${place.account}`} place={place} kind="user" />;
    case "groups":
      return <Entities key={`groups ${place.account}`} place={place} kind="group" />;
    case "policies":
      return <Entities key={`policies ${place.account}`} place={place} kind="policy" />;
    case "nodes":
      return <Nodes place={place} />;
    case "alerts":
      return <Alerts />;
    case "logs":
      return <Logs />;
    case "configuration":
      return <Configuration key={place.name} place={place} />;
    case "advanced":
      return <Advanced section={place.section} mayChange={user.is_operator} />;
    case "activity":
      return <Activity place={place} />;
    case "where":
      return <Where key={`${place.bucket}/${place.key}`} place={place} />;
    default:
      return <Overview user={user} />;
  }
}

render(<App />, document.body);
