// Fields for the tags of a bucket or an object, and forms of any length.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { element } from "./setting";

type Tag = readonly [name: string, value: string];

export function TagFields({ tags }: { tags: readonly Tag[] }) {
  return (
    <>
      <Lines count={tags.length}>
        {(index) => (
          <div class="row pair">
            <input
              name="key"
              aria-label={`Name of tag ${index + 1}`}
              placeholder="Name"
              maxLength={128}
              defaultValue={tags[index]?.[0]}
            />
            <input
              name="value"
              aria-label={`Value of tag ${index + 1}`}
              placeholder="Value"
              maxLength={256}
              defaultValue={tags[index]?.[1]}
            />
          </div>
        )}
      </Lines>
      <p class="quiet">Empty lines are ignored.</p>
    </>
  );
}

/** Returns the document for the tags that the fields name. Undefined if there are none. */
export function tagging(fields: FormData): string | undefined {
  const values = fields.getAll("value");
  const pairs = fields
    .getAll("key")
    .map((key, index) => ({ Key: String(key).trim(), Value: String(values[index]).trim() }));
  const tags = pairs.filter(({ Key, Value }) => Key || Value);
  return tags.length ? element("Tagging", { TagSet: { Tag: tags } }) : undefined;
}

/** Shows `count` lines of a form and an empty one, and one more when that is used. */
export function Lines({
  count,
  children,
}: {
  count: number;
  children: (index: number) => ComponentChildren;
}) {
  const [shown, setShown] = useState(count + 1);
  return (
    <>
      {Array.from({ length: shown }, (_, index) => (
        <div key={index} onInput={() => index === shown - 1 && setShown(shown + 1)}>
          {children(index)}
        </div>
      ))}
    </>
  );
}
