// The legal hold and the retention of an object's current version.

import { useState } from "preact/hooks";
import { type ObjectDetails, s3, target } from "./api";
import { Confirm, Problem } from "./components";
import { exact, localInput } from "./format";
import { Choice, Field, element, read, text, useLoaded } from "./setting";

const MODES = {
  GOVERNANCE: "Governance (can be lifted)",
  COMPLIANCE: "Compliance (final)",
};

type Retention = NonNullable<ObjectDetails["retention"]>;
type Props = { bucket: string; name: string; about: ObjectDetails; onChange: () => Promise<void> };

export function ObjectLock({ bucket, name, about, onChange }: Props) {
  const { versionId, hasLegalHold, retention } = about;
  // Only a bucket with versions can have a lock.
  const configuration = useLoaded(async () => versionId && read(bucket, "object-lock"));
  const [isOpen, setOpen] = useState(false);
  const [unconfirmed, setUnconfirmed] = useState<{ wanted?: Retention }>();
  const [problem, setProblem] = useState<unknown>();
  if (!configuration.value && !about.lock) return null;

  const put = async (kind: string, body: string, headers = {}) => {
    setUnconfirmed(undefined);
    try {
      await s3(target(bucket, name, { versionId, [kind]: "" }), { method: "PUT", body, headers });
      await onChange();
      setOpen(false);
      setProblem(undefined);
    } catch (error) {
      setProblem(error);
    }
  };
  const extendsIt = (wanted?: Retention) =>
    !retention || (wanted?.mode === retention.mode && wanted.until >= retention.until);
  const retain = (wanted?: Retention) => {
    const body = { Mode: wanted?.mode, RetainUntilDate: wanted?.until.toISOString() };
    return put(
      "retention",
      element("Retention", body),
      extendsIt(wanted) ? {} : { "x-amz-bypass-governance-retention": "true" },
    );
  };
  const save = (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    const wanted = { mode: text(fields, "mode"), until: new Date(text(fields, "until")) };
    if (wanted.mode === "COMPLIANCE" || !extendsIt(wanted)) setUnconfirmed({ wanted });
    else void retain(wanted);
  };
  const hold = () =>
    put("legal-hold", element("LegalHold", { Status: hasLegalHold ? "OFF" : "ON" }));

  return (
    <>
      <h3>Object Lock</h3>
      <Problem of={problem} />
      {isOpen ? (
        <form onSubmit={save}>
          <Field name="Retention mode">
            <Choice name="mode" options={MODES} chosen={retention?.mode} />
          </Field>
          <Field name="Retain until" about="In your time zone.">
            <input
              type="datetime-local"
              name="until"
              step={1}
              required
              defaultValue={retention && localInput(retention.until)}
            />
          </Field>
          <p class="row">
            <button>Save retention</button>
            {retention?.mode === "GOVERNANCE" && (
              <button type="button" class="plain bad" onClick={() => setUnconfirmed({})}>
                Remove retention
              </button>
            )}
            <button type="button" class="plain" onClick={() => setOpen(false)}>
              Cancel
            </button>
          </p>
        </form>
      ) : (
        <p class="row">
          <button class="plain" onClick={hold}>
            {hasLegalHold ? "Remove legal hold" : "Place legal hold"}
          </button>
          <button class="plain" onClick={() => setOpen(true)}>
            {retention ? "Change retention" : "Set retention"}
          </button>
        </p>
      )}
      {unconfirmed?.wanted?.mode === "COMPLIANCE" ? (
        <Confirm
          title={`Lock this version until ${exact(unconfirmed.wanted.until)}`}
          verb="Lock version"
          onYes={() => retain(unconfirmed.wanted)}
          onNo={() => setUnconfirmed(undefined)}
        >
          <p>No user can undo this or delete the version before then, not even root.</p>
        </Confirm>
      ) : (
        unconfirmed && (
          <Confirm
            title="End this retention early"
            verb="Bypass governance"
            onYes={() => retain(unconfirmed.wanted)}
            onNo={() => setUnconfirmed(undefined)}
          >
            <p>Users and lifecycle rules can then delete the version permanently.</p>
          </Confirm>
        )
      )}
    </>
  );
}
