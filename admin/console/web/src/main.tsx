// The console's frame: who is signed in, which page is open, and the uploads that go on while one
// looks elsewhere.

import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Access } from "./access";
import { Activity } from "./activity";
import { type Account, account, signOut, whenSignedOut } from "./api";
import { Bucket } from "./bucket";
import { Cluster } from "./cluster";
import { visible } from "./format";
import { Objects } from "./objects";
import { Overview } from "./overview";
import { Palette } from "./palette";
import { type Route, useRoute } from "./route";
import { SignIn } from "./sign-in";
import { Uploads } from "./transfers";
import { Where } from "./key-location";

const PAGES = [
  { path: "overview", name: "Overview", inside: [], isForOperators: true },
  { path: "objects", name: "Objects", inside: ["bucket", "where"] },
  { path: "access", name: "Access", inside: [] },
  { path: "cluster", name: "Cluster", inside: [], isForOperators: true },
  { path: "activity", name: "Activity", inside: [], isForOperators: true },
];

function App() {
  // Undefined until the server has said whether somebody is signed in.
  const [user, setUser] = useState<Account | null>();
  const address = useRoute();
  const pages = PAGES.filter(({ isForOperators }) => user?.is_operator || !isForOperators);
  const isThere = pages.some(({ path, inside }) => [path, ...inside].includes(address.page));
  const place = isThere ? address : { page: pages[0]!.path };
  useEffect(() => {
    const page = PAGES.find(({ path, inside }) => [path, ...inside].includes(place.page));
    const name = [place.bucket, place.key ?? place.prefix].filter(Boolean).join("/") || page?.name;
    document.title = name ? `${visible(name)} – Ferrozone` : "Ferrozone";
  }, [location.hash, user]);
  const load = () => account().then(setUser, () => setUser(null));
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
  return (
    <div class="frame">
      <nav aria-label="Pages">
        <strong>Ferrozone</strong>
        {pages.map(({ path, name, inside }) => (
          <a
            href={`#/${path}`}
            aria-current={[path, ...inside].includes(place.page) ? "page" : undefined}
          >
            {name}
          </a>
        ))}
        <span class="grow" />
        <Palette pages={pages} place={place} />
        {/* In a tab of its own, so that uploads go on. */}
        <a href="docs/" target="_blank">
          Help
        </a>
        <span class="quiet key" title="The access key of this session">
          {user.access_key}
        </span>
        <button class="plain" onClick={leave}>
          Sign out
        </button>
      </nav>
      {/* Focusable, as a page without a link must scroll by keyboard too. */}
      <main tabIndex={0}>
        <Page place={place} user={user} />
      </main>
      <Uploads />
    </div>
  );
}

function Page({ place, user }: { place: Route; user: Account }) {
  switch (place.page) {
    case "objects":
      return <Objects place={place} user={user} />;
    case "bucket":
      return <Bucket key={place.bucket} place={place} user={user} />;
    case "access":
      return <Access place={place} user={user} />;
    case "cluster":
      return <Cluster />;
    case "activity":
      return <Activity place={place} />;
    case "where":
      return <Where key={`${place.bucket}/${place.key}`} place={place} />;
    default:
      return <Overview user={user} />;
  }
}

render(<App />, document.body);
