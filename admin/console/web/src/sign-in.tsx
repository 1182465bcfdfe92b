// Asks for an access key and its secret. The server keeps them; the browser forgets them at once.

import { useState } from "preact/hooks";
import { account, signIn } from "./api";
import { Problem } from "./components";

export function SignIn({ onSignedIn }: { onSignedIn: () => void }) {
  const [problem, setProblem] = useState<unknown>();
  const [isBusy, setBusy] = useState(false);
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    setBusy(true);
    try {
      await signIn(String(fields.get("access")).trim(), String(fields.get("secret")).trim());
      await account();
      onSignedIn();
    } catch (error) {
      setProblem(error);
      setBusy(false);
    }
  };
  return (
    <form class="sign-in" onSubmit={submit}>
      <h1>Ferrozone</h1>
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
      <p class="quiet">
        The server printed both at its first start. <code>ferrozone env</code> shows them again.{" "}
        <a href="docs/">Documentation</a>
      </p>
    </form>
  );
}
