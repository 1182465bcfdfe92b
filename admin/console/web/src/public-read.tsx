// Makes a bucket or a folder public in one step, and private again. Both need a change of the
// policy and one of the block of public access.

import { Globe, Lock } from "lucide-preact";
import { useRef, useState } from "preact/hooks";
import { Confirm, Problem } from "./components";
import { publicRead } from "./policy";
import {
  BLOCKS,
  type Block,
  type Policy,
  type Rules,
  letsEverybodyIn,
  policySentences,
} from "./rules";
import { type LoadState, element, write } from "./setting";

function writeBlock(bucket: string, block: Partial<Block>) {
  return write(bucket, "publicAccessBlock", element("PublicAccessBlockConfiguration", block));
}

async function makePublic(bucket: string, rules: Rules, folder: string) {
  // Public statements that the block holds back must not begin to count with the new one.
  if (rules.isPolicyPublic && rules.block.RestrictPublicBuckets)
    throw new Error(
      "The policy has public statements that are blocked now and would take effect too. Nothing was changed. Edit the policy below.",
    );

  const policy: Policy = JSON.parse(rules.policy || "{}");
  const Statement = [policy.Statement ?? [], publicRead(bucket, folder)].flat();
  const open = { ...rules.block, BlockPublicPolicy: false, RestrictPublicBuckets: false };
  await writeBlock(bucket, open);
  try {
    await write(bucket, "policy", JSON.stringify({ Version: "2012-10-17", ...policy, Statement }));
  } catch (error) {
    await writeBlock(bucket, rules.block);
    throw error;
  }
}

async function makePrivate(bucket: string, rules: Rules) {
  const policy: Policy = JSON.parse(rules.policy || "{}");
  const told = policySentences(bucket, policy, {});
  const all = [policy.Statement ?? []].flat();
  const kept = all.filter((_, index) => !(rules.isPolicyPublic && told[index]!.isPublic));
  // A condition may limit such a statement to an application, which would lose its access.
  if (all.some((statement) => statement.Condition && !kept.includes(statement)))
    throw new Error(
      "The policy has statements for everybody with conditions, which may be private. Nothing was changed. Edit the policy below.",
    );

  const rest = kept.length > 0 ? JSON.stringify({ ...policy, Statement: kept }) : undefined;
  if (rules.policy) await write(bucket, "policy", rest);
  await writeBlock(bucket, Object.fromEntries(BLOCKS.map((name) => [name, true])));
}

type Props = { bucket: string; rules: Rules; loaded: LoadState<Rules> };

export function PublicSwitch({ bucket, rules, loaded }: Props) {
  const [isAsking, setAsking] = useState(false);
  const [problem, setProblem] = useState<unknown>();
  const field = useRef<HTMLInputElement>(null);
  const isPublic = letsEverybodyIn(bucket, rules);
  const change = async () => {
    const folder = field.current?.value.trim() ?? "";
    setAsking(false);
    setProblem(undefined);
    try {
      const now = await loaded.load();
      await (isPublic ? makePrivate(bucket, now) : makePublic(bucket, now, folder));
    } catch (error) {
      setProblem(error);
    }
    await loaded.reload();
  };
  return (
    <>
      <button class="plain" onClick={() => setAsking(true)}>
        {isPublic ? <Lock /> : <Globe />}
        {isPublic ? "Make private" : "Make public"}
      </button>
      <Problem of={problem} />
      {isAsking && (
        <Confirm
          title={`Make ${bucket} ${isPublic ? "private" : "public"}`}
          verb={isPublic ? "Block public access" : "Let anyone read"}
          isHarmless
          onYes={change}
          onNo={() => setAsking(false)}
        >
          {isPublic ? (
            <p>
              This removes the policy’s public statements, and blocks public access. Public links
              and the website stop working.
            </p>
          ) : (
            <>
              <p>
                Anyone who knows an object’s name can download it without an access key. This does
                not allow listing, uploading or deleting.
              </p>
              <label>
                Only this folder
                <input ref={field} placeholder="the whole bucket" spellcheck={false} />
              </label>
            </>
          )}
        </Confirm>
      )}
    </>
  );
}
