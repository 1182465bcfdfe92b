// The page Alerts: the targets that are notified when a problem starts or is resolved.

import { useState } from "preact/hooks";
import type { TargetInfo, TargetTestResult } from "./admin-api";
import { admin } from "./api";
import { Command, Confirm, Name, Problem } from "./components";
import { count } from "./format";
import { Choice, Field, text, useLoaded } from "./setting";
import { getsAlerts } from "./targets";

export const TARGETS = "/api/v1/targets?allow_partial=true";

const FORMATS = { ntfy: "ntfy", slack: "Slack or Mattermost" };

const pathOf = (name: string) => `/api/v1/targets/${encodeURIComponent(name)}`;

export function Alerts() {
  const { value: all, problem, reload } = useLoaded(() => admin<TargetInfo[]>(TARGETS));
  const [failure, setFailure] = useState<unknown>();
  const [results, setResults] = useState(new Map<string, TargetTestResult | "sending">());
  const [doomed, setDoomed] = useState<string>();
  if (!all) return <>{problem ? <Problem of={problem} /> : <p class="quiet">Loading</p>}</>;

  const attempt = async (change: () => Promise<unknown>) => {
    setFailure(undefined);
    await change().catch(setFailure);
    await reload();
  };
  const test = async (name: string) => {
    const show = (result: TargetTestResult | "sending") =>
      setResults((results) => new Map(results).set(name, result));
    show("sending");
    const failed = ({ message }: Error) => ({ error: message });
    show(await admin<TargetTestResult>(`${pathOf(name)}/test`, {}).catch(failed));
  };
  const add = (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    const fields = new FormData(form);
    const name = text(fields, "name");
    void attempt(async () => {
      // The request would replace a target of events or replication.
      if (all.some((target) => target.name === name))
        throw new Error(`A target named ${name} already exists.`);
      const settings = {
        kind: "webhook",
        url: text(fields, "url"),
        format: text(fields, "format"),
      };
      const token = text(fields, "token");
      await admin(pathOf(name), { settings, authorization: token && `Bearer ${token}` }, "PUT");
      form.reset();
      void test(name);
    });
  };
  const remove = (name: string) => {
    setDoomed(undefined);
    void attempt(() => admin(pathOf(name), { action: "delete" }));
  };

  const targets = all.filter(({ settings }) => getsAlerts(settings));
  return (
    <div class="page">
      <h1 class={targets.length === 0 ? "warning" : ""}>
        {targets.length === 0
          ? "No one is notified of problems."
          : `Problems are sent to ${count(targets.length, "target")}.`}
      </h1>
      <p class="quiet">
        An alert is sent when a problem has lasted 15 seconds, and when it is resolved. In a
        terminal: <Command text="ferrozone admin target list" />
      </p>
      {targets.length > 0 && (
        <div class="wide" tabIndex={0} role="region" aria-label="Alert targets">
          <table>
            <thead>
              <tr>
                <th>Name</th>
                <th>Service</th>
                <th>URL</th>
                <th>Last delivery</th>
                <th class="actions" />
              </tr>
            </thead>
            <tbody>
              {targets.map(({ name, settings, last_alert }) => (
                <tr key={name}>
                  <td>
                    <Name of={name} />
                  </td>
                  <td>{FORMATS[settings.format as keyof typeof FORMATS]}</td>
                  <td class="key">
                    <Name of={settings.url} />
                  </td>
                  <td aria-live="polite">
                    <TestResult of={results.get(name) ?? last_alert} />
                  </td>
                  <td class="number actions">
                    <button class="plain" onClick={() => test(name)}>
                      Send test
                    </button>
                    <button class="plain" onClick={() => setDoomed(name)}>
                      Delete
                    </button>
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      <h2>Add a target</h2>
      <form onSubmit={add}>
        <Field name="Name">
          <input name="name" required placeholder="phone" spellcheck={false} />
        </Field>
        <Field name="Service">
          <Choice name="format" options={FORMATS} />
        </Field>
        <Field name="Webhook URL" about="Its path is stored as a secret, and is not shown again.">
          <input name="url" type="url" required placeholder="https://ntfy.sh/my-secret-topic" />
        </Field>
        <Field name="Bearer token" about="Only if the service requires one.">
          <input name="token" type="password" autocomplete="off" />
        </Field>
        <Problem of={failure} />
        <button>Add and test</button>
      </form>
      {doomed && (
        <Confirm
          title={`Delete the target ${doomed}`}
          verb="Delete"
          onYes={() => remove(doomed)}
          onNo={() => setDoomed(undefined)}
        >
          <p>It will no longer receive alerts.</p>
        </Confirm>
      )}
    </div>
  );
}

function TestResult({ of: result }: { of?: TargetTestResult | "sending" | null }) {
  if (!result) return <span class="quiet">Not tried yet</span>;
  if (result === "sending") return <span class="quiet">Sending</span>;
  if (!result.error) return <span class="good">Delivered</span>;
  return (
    <span class="bad">
      Failed: <Name of={result.error} />
    </span>
  );
}
