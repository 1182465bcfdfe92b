// Asks for an access key and its secret. The server keeps them; the browser forgets them at once.
// Or sends the person to an OpenID Connect issuer, and finishes the sign-in when they are back.

import { useEffect, useState } from "preact/hooks";
import {
  Failure,
  account,
  beginSingleSignOn,
  finishSingleSignOn,
  hasSingleSignOn,
  signIn,
} from "./api";
import { Command, Problem } from "./components";
import { Logo } from "./icons";

/**
 * Where a sign-in is kept while the person is at the issuer. Only this tab and origin can read it,
 * so nobody can make this browser finish a sign-in that was begun elsewhere.
 */
const FLOW_ITEM = `ferrozone-sign-in ${location.pathname}`;

async function visitIssuer() {
  const { url, flow } = await beginSingleSignOn();
  sessionStorage.setItem(FLOW_ITEM, JSON.stringify({ flow, hash: location.hash }));
  location.assign(url);
}

/** Finishes the sign-in with the issuer's answer, and restores the address from before it. */
async function returnFromIssuer(answer: URLSearchParams) {
  const { flow, hash = "" } = JSON.parse(sessionStorage.getItem(FLOW_ITEM) ?? "{}");
  sessionStorage.removeItem(FLOW_ITEM);
  history.replaceState(null, "", location.pathname + hash);
  dispatchEvent(new Event("hashchange"));

  const refusal = (message: string) => new Failure(403, "sign_in_refused", message);
  if (!flow) throw refusal("This sign-in was not started in this tab. Sign in again.");
  const code = answer.get("code");
  if (!code)
    throw refusal(`The issuer rejected the sign-in with the error ${answer.get("error")}.`);
  await finishSingleSignOn(flow, answer.get("state") ?? "", code);
}

export function SignIn({ onSignedIn }: { onSignedIn: () => void }) {
  const [problem, setProblem] = useState<unknown>();
  const [isBusy, setBusy] = useState(false);
  const [hasIssuer, setHasIssuer] = useState(false);
  const finish = async (attempt: Promise<void>) => {
    setBusy(true);
    try {
      await attempt;
      await account();
      onSignedIn();
    } catch (error) {
      setProblem(error);
      setBusy(false);
    }
  };
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    void finish(signIn(String(fields.get("access")).trim(), String(fields.get("secret")).trim()));
  };
  useEffect(() => {
    hasSingleSignOn().then(setHasIssuer, () => {});
    const answer = new URLSearchParams(location.search);
    if (answer.has("code") || answer.has("error")) void finish(returnFromIssuer(answer));
  }, []);
  return (
    <form class="sign-in" onSubmit={submit}>
      <h1>
        <Logo />
      </h1>
      <label>
        Access key
        <input name="access" autocomplete="username" autofocus required spellcheck={false} />
      </label>
      <label>
        Secret key
        <input name="secret" type="password" autocomplete="current-password" required />
      </label>
      <Problem of={problem} />
      <button disabled={isBusy}>{isBusy ? "Signing in" : "Sign in"}</button>
      {hasIssuer && (
        <button
          type="button"
          class="plain"
          disabled={isBusy}
          onClick={() => visitIssuer().catch(setProblem)}
        >
          Sign in with single sign-on
        </button>
      )}
      <p class="quiet">
        The server printed both at its first start. <Command text="ferrozone env" /> shows them
        again. <a href="docs/">Documentation</a>
      </p>
    </form>
  );
}
