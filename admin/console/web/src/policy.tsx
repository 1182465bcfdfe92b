// Writes a bucket's policy: says what it means while one types, and what is wrong where. The server
// decides when it is saved.

import type { Ref } from "preact";
import { useRef, useState } from "preact/hooks";
import { named } from "./actions";
import { visible } from "./format";
import { Problem } from "./components";
import type { Route } from "./route";
import { type Policy, type Rules, policySentences } from "./rules";
import { Form, type LoadState, element, write } from "./setting";

type Template = {
  name: string;
  /** What the person must say, if anything. */
  asks?: string;
  statement: (bucket: string, answer: string) => object;
};

const ARN = "arn:aws:s3:::";
const READ = ["s3:GetObject", "s3:ListBucket"];

/** Returns the statement that lets anyone read a folder. Nothing or a slash is the whole bucket. */
export function publicRead(bucket: string, folder: string): object {
  const prefix = folder.replace(/^\/+/, "").replace(/\*$/, "").replace(/[^/]$/, "$&/");
  return {
    Effect: "Allow",
    Principal: "*",
    Action: "s3:GetObject",
    Resource: `${ARN}${bucket}/${prefix}*`,
  };
}

const TEMPLATES: Template[] = [
  {
    name: "Anyone may read a folder",
    asks: "Folder, such as public/, or / for all",
    statement: publicRead,
  },
  {
    name: "A user may read",
    asks: "ARN of a user, or id of an account",
    statement: (bucket, user) => ({
      Effect: "Allow",
      Principal: { AWS: user },
      Action: READ,
      Resource: [ARN + bucket, `${ARN}${bucket}/*`],
    }),
  },
  {
    name: "A user may read, store and delete",
    asks: "ARN of a user, or id of an account",
    statement: (bucket, user) => ({
      Effect: "Allow",
      Principal: { AWS: user },
      Action: [...READ, "s3:PutObject", "s3:DeleteObject"],
      Resource: [ARN + bucket, `${ARN}${bucket}/*`],
    }),
  },
  {
    name: "Deny requests without TLS",
    statement: (bucket) => ({
      Effect: "Deny",
      Principal: "*",
      Action: "s3:*",
      Resource: [ARN + bucket, `${ARN}${bucket}/*`],
      Condition: { Bool: { "aws:SecureTransport": "false" } },
    }),
  },
  {
    name: "Deny requests from outside a network",
    asks: "Network, such as 10.0.0.0/8",
    statement: (bucket, network) => ({
      Effect: "Deny",
      Principal: "*",
      Action: "s3:*",
      Resource: [ARN + bucket, `${ARN}${bucket}/*`],
      Condition: { NotIpAddress: { "aws:SourceIp": network } },
    }),
  },
];

type PolicyIssue = { line?: number; text: string };

/** Returns the policy, or what is wrong with its JSON. */
export function parse(text: string): { policy?: Policy; note?: PolicyIssue } {
  try {
    return { policy: JSON.parse(text) };
  } catch (error) {
    const message = error instanceof Error ? error.message : "";
    // Browsers name the place in different ways, and not at the end of the text.
    const position = /position (\d+)/.exec(message)?.[1];
    const line = /line (\d+)/.exec(message)?.[1];
    const before = position === undefined ? text : text.slice(0, Number(position));
    const what = message.replace(
      /^JSON\.parse: |^JSON Parse error: | \(line.*$| in JSON at position.*$| at line .*$| after JSON at.*$/g,
      "",
    );
    return {
      note: {
        line: line ? Number(line) : before.trimEnd().split("\n").length,
        text: `This is not JSON: ${what}.`,
      },
    };
  }
}

/** Finds mistakes that are easy to make. The server finds all. */
function mistakes(text: string, bucket: string, policy: Policy): PolicyIssue[] {
  const notes: PolicyIssue[] = [];
  const lineOf = (value: string) =>
    text.slice(0, Math.max(0, text.indexOf(JSON.stringify(value)))).split("\n").length;
  const note = (value: string, what: string) => notes.push({ line: lineOf(value), text: what });
  const statements = [policy?.Statement ?? []].flat();
  if (statements.length === 0) notes.push({ text: "A policy needs at least one statement." });
  for (const statement of statements) {
    for (const action of [statement?.Action ?? statement?.NotAction ?? []].flat().map(String)) {
      if (named(action).length === 0) note(action, `There is no action ${visible(action)}.`);
    }
    for (const resource of [statement?.Resource ?? statement?.NotResource ?? []]
      .flat()
      .map(String)) {
      const name = resource.startsWith(ARN) ? resource.slice(ARN.length).split("/")[0]! : "";
      if (name !== bucket && !/[*?$]/.test(name))
        note(
          resource,
          `${visible(resource)} is not in this bucket. Its names begin with ${ARN}${bucket}`,
        );
    }
  }
  return notes;
}

type Props = { place: Route; bucket: string; rules: Rules; loaded: LoadState<Rules> };

export function PolicyEditor({ place, bucket, rules, loaded }: Props) {
  const [draft, setText] = useState<string>();
  const text = draft ?? pretty(rules.policy);
  const [template, setTemplate] = useState(0);
  const [answer, setAnswer] = useState("");
  const [refusal, setRefusal] = useState<unknown>();
  const field = useRef<HTMLTextAreaElement>(null);
  const isEmpty = !text.trim();
  const { policy, note } = isEmpty ? {} : parse(text);
  const notes = note ? [note] : policy ? mistakes(text, bucket, policy) : [];
  const names = { [rules.owner.id]: rules.owner.name };
  const told = policy && notes.length === 0 ? policySentences(bucket, policy, names) : [];
  const add = () => {
    const { asks, statement } = TEMPLATES[template]!;
    if (asks && !answer.trim()) return setRefusal(`Enter this first: ${asks}.`);
    if (note) return setRefusal("Fix the JSON first, so that a statement can be added.");
    const added = statement(bucket, answer.trim());
    setRefusal(undefined);
    setText(
      written({
        Version: "2012-10-17",
        ...policy,
        Statement: [...[policy?.Statement ?? []].flat(), added],
      }),
    );
    setAnswer("");
  };
  const show = (line: number) => {
    const start =
      text
        .split("\n")
        .slice(0, line - 1)
        .join("\n").length + (line > 1 ? 1 : 0);
    field.current?.focus();
    field.current?.setSelectionRange(start, start + text.split("\n")[line - 1]!.length);
  };
  const isBlocked = rules.block.BlockPublicPolicy || rules.block.RestrictPublicBuckets;
  const open = async () => {
    try {
      const { block } = await loaded.load();
      const fewer = { ...block, BlockPublicPolicy: false, RestrictPublicBuckets: false };
      await write(bucket, "publicAccessBlock", element("PublicAccessBlockConfiguration", fewer));
      await loaded.reload();
    } catch (error) {
      setRefusal(error);
    }
  };
  const save = () => write(bucket, "policy", isEmpty ? undefined : text.trim());
  return (
    <Form
      place={place}
      loaded={loaded}
      part={({ policy }) => policy}
      onSave={save}
      onForget={() => setText(undefined)}
      verb={isEmpty && rules.policy ? "Delete policy" : "Save"}
    >
      <div class="row end-aligned">
        <label class="field">
          <span>Add a rule</span>
          <select
            value={template}
            onChange={(event) => setTemplate(Number(event.currentTarget.value))}
          >
            {TEMPLATES.map(({ name }, index) => (
              <option value={index}>{name}</option>
            ))}
          </select>
        </label>
        {TEMPLATES[template]!.asks && (
          <label class="field">
            <span>{TEMPLATES[template]!.asks}</span>
            <input
              name="answer"
              value={answer}
              onInput={(event) => setAnswer(event.currentTarget.value)}
              onKeyDown={(event) => {
                if (event.key !== "Enter") return;
                event.preventDefault();
                add();
              }}
              spellcheck={false}
            />
          </label>
        )}
        <button type="button" class="plain" onClick={add}>
          Add
        </button>
      </div>
      <Problem of={refusal} />
      <div class="beside">
        <JsonEditor text={text} onInput={setText} field={field} />
        <div role="status">
          {notes.map(({ line, text }) => (
            <p class="bad">
              {line && (
                <button type="button" class="plain" onClick={() => show(line)}>
                  Line {line}
                </button>
              )}{" "}
              <bdi>{text}</bdi>
            </p>
          ))}
          {told.map(({ text }) => (
            <p>
              <bdi>{text}</bdi>
            </p>
          ))}
          {isEmpty && <p class="quiet">No policy. Add a rule above, or write one as for AWS.</p>}
          {told.some(({ isPublic }) => isPublic) && isBlocked && (
            <p class="warning">
              This bucket blocks public access, so a public policy is rejected or ignored.{" "}
              <button type="button" class="plain" onClick={open}>
                Allow a public policy
              </button>
            </p>
          )}
        </div>
      </div>
    </Form>
  );
}

type EditorProps = {
  text: string;
  onInput: (text: string) => void;
  /** The name of the field in its form. */
  name?: string;
  field?: Ref<HTMLTextAreaElement>;
};

/** A field for the JSON of a policy, with the numbers of its lines. */
export function JsonEditor({ text, onInput, name, field }: EditorProps) {
  const lines = text.split("\n").length;
  return (
    <div class="editor">
      <pre aria-hidden="true">
        {Array.from({ length: lines }, (_, index) => `${index + 1}\n`).join("")}
      </pre>
      <textarea
        ref={field}
        name={name}
        aria-label="Policy as JSON"
        rows={Math.max(lines, 6)}
        wrap="off"
        spellcheck={false}
        value={text}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
    </div>
  );
}

/** A policy as text, with short lists on one line. */
function written(policy: object): string {
  const list = /\[\n([^[\]{}]+)\n\s*\]/g;
  return JSON.stringify(policy, null, 2).replace(
    list,
    (_, items: string) => `[${items.trim().replace(/\n\s*/g, " ")}]`,
  );
}

export function pretty(text: string): string {
  try {
    return text && written(JSON.parse(text));
  } catch {
    return text;
  }
}
