// Stands in place of a folder that the user may not list. A key often has only one prefix of a
// bucket. The page goes there if the user's policies name it. Otherwise it asks, and remembers.

import { useEffect, useState } from "preact/hooks";
import { type Failure, list } from "./api";
import { Name } from "./components";
import { type Route, address, go } from "./route";
import { Field, text } from "./setting";

export function DeniedFolder({ place, denial }: { place: Route; denial: Failure }) {
  const { page, bucket, prefix = "", deleted } = place;
  const item = `ferrozone-prefix ${location.pathname} ${bucket}`;
  const open = (event: SubmitEvent) => {
    event.preventDefault();
    const wanted = text(new FormData(event.currentTarget as HTMLFormElement), "prefix");
    localStorage.setItem(item, wanted);
    go({ page, bucket, prefix: wanted });
  };

  const [allowed, setAllowed] = useState<string[]>([]);
  useEffect(() => {
    let isOpen = true;
    const below = denial.prefixes.filter((other) => other !== prefix && other.startsWith(prefix));
    const tried = below.map((other) =>
      list(bucket!, other, { "max-keys": "1" }).then(
        () => [other],
        () => [],
      ),
    );
    void Promise.all(tried).then((found) => {
      if (!isOpen) return;
      const all = found.flat();
      // Back must not lead here again.
      if (all.length === 1 && !place.key) location.replace(address({ ...place, prefix: all[0] }));
      else setAllowed(all);
    });
    return () => (isOpen = false);
  }, [denial]);

  return (
    <section aria-label="Access denied">
      <h2>
        You may not list {deleted && "the deleted objects of "}
        <Name of={`${bucket}/${prefix}`} />
      </h2>
      {allowed.length > 0 && (
        <p class="row">
          You may list:
          {allowed.map((other) => (
            <a class="button plain" href={address({ page, bucket, prefix: other })}>
              <Name of={other} />
            </a>
          ))}
        </p>
      )}
      <p>
        If your access key is for one prefix of this bucket, go there. Whoever gave you the key
        knows the prefix. If you may only write here, you can still upload files.
      </p>
      <form class="row end-aligned" onSubmit={open}>
        <Field name="Prefix, such as reports/">
          <input
            name="prefix"
            required
            defaultValue={localStorage.getItem(item) ?? ""}
            spellcheck={false}
          />
        </Field>
        <button>Go to prefix</button>
      </form>
      <p class="quiet">
        {denial.message} (request {denial.requestId}).{" "}
        <a href="docs/errors/AccessDenied" target="_blank">
          What to do
        </a>
      </p>
    </section>
  );
}
