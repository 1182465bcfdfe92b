// Answers two questions of operators: may somebody do this, and why was this request refused? The
// same as `ferrozone access`.

import { useEffect, useState } from "preact/hooks";
import type { AccessDecision, CheckAccess, RefusedRequest } from "./admin-api";
import { admin } from "./api";
import { BUCKET_ACTIONS, OBJECT_ACTIONS } from "./actions";
import { Command, Name, Problem, Time } from "./components";
import { type Route, address, go } from "./route";
import { Field, text } from "./setting";

/** Begins with a capital letter and ends with a full stop. */
function sentence(words: string): string {
  return `${words.charAt(0).toUpperCase()}${words.slice(1)}.`;
}

export function WhoCan({ bucket = "" }: { bucket?: string }) {
  const [answer, setAnswer] = useState<AccessDecision>();
  const [problem, setProblem] = useState<unknown>();
  const ask = async (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    const given = (name: string) => text(fields, name) || null;
    const question: CheckAccess = {
      user: given("user"),
      action: text(fields, "action"),
      bucket: given("bucket"),
      key: given("key"),
      address: given("address"),
      is_insecure: fields.has("insecure"),
    };
    try {
      setAnswer(await admin<AccessDecision>("/api/v1/access/check", question));
      setProblem(undefined);
    } catch (error) {
      setAnswer(undefined);
      setProblem(error);
    }
  };
  return (
    <>
      <h2>Check a permission</h2>
      <form class="row end-aligned" onSubmit={ask}>
        <Field name="User">
          <input name="user" placeholder="anyone, not signed in" spellcheck={false} />
        </Field>
        <Field name="Action">
          <input
            name="action"
            list="actions"
            defaultValue="s3:GetObject"
            required
            spellcheck={false}
          />
        </Field>
        <datalist id="actions">
          {[...OBJECT_ACTIONS, ...BUCKET_ACTIONS].map((action) => (
            <option value={`s3:${action}`} />
          ))}
        </datalist>
        <Field name="Bucket">
          <input name="bucket" defaultValue={bucket} spellcheck={false} />
        </Field>
        <Field name="Key, or prefix of a listing">
          <input name="key" spellcheck={false} />
        </Field>
        <Field name="From address">
          <input name="address" placeholder="any" spellcheck={false} />
        </Field>
        <label class="row">
          <input type="checkbox" name="insecure" />
          without TLS
        </label>
        <button>Ask</button>
      </form>
      <Problem of={problem} />
      {answer && (
        <p role="status">
          <strong class={answer.is_allowed ? "good" : "bad"}>
            {answer.is_allowed ? "Yes." : "No."}
          </strong>{" "}
          <Name of={sentence(answer.why)} />
        </p>
      )}
    </>
  );
}

export function WhyRefused({ place }: { place: Route }) {
  const [refusal, setRefusal] = useState<RefusedRequest>();
  const [problem, setProblem] = useState<unknown>();
  const id = place.request;
  useEffect(() => {
    setRefusal(undefined);
    setProblem(undefined);
    if (id)
      admin<RefusedRequest>(`/api/v1/access/refusals/${encodeURIComponent(id)}`).then(
        setRefusal,
        setProblem,
      );
  }, [id]);
  const ask = (event: SubmitEvent) => {
    event.preventDefault();
    go({
      ...place,
      request: text(new FormData(event.currentTarget as HTMLFormElement), "request"),
    });
  };
  return (
    <>
      <h2>Explain a denied request</h2>
      <form class="row end-aligned" onSubmit={ask}>
        <Field name="Request ID from the error">
          <input name="request" required defaultValue={id} spellcheck={false} />
        </Field>
        <button>Explain</button>
        {id && <a href={address({ ...place, request: undefined })}>Clear</a>}
      </form>
      <Problem of={problem} />
      {refusal && (
        <div role="status">
          <p>
            <Name of={sentence(refusal.why)} />
          </p>
          <dl>
            <dt>Operation</dt>
            <dd>{refusal.operation ?? "unknown"}</dd>
            <dt>User</dt>
            <dd>
              <Name of={refusal.user ?? "no valid signature"} />
            </dd>
            <dt>Address</dt>
            <dd>{refusal.address ?? "unknown"}</dd>
            <dt>Refused</dt>
            <dd>
              <Time at={new Date(refusal.refused_ms)} />
            </dd>
          </dl>
        </div>
      )}
      <p class="quiet">
        Servers remember recent denials until they restart. In a terminal:{" "}
        <Command text="ferrozone access explain ID" />
      </p>
    </>
  );
}
