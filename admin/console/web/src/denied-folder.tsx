// Stands in place of a folder that the user may not list. A key often has only one prefix of a
// bucket, and S3 has no call that names it. So the page asks for it and remembers the answer.

import type { Failure } from "./api";
import { Name } from "./components";
import { type Route, go } from "./route";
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

  return (
    <section aria-label="Access denied">
      <h2>
        You may not list {deleted && "the deleted objects of "}
        <Name of={`${bucket}/${prefix}`} />
      </h2>
      <p>
        If your key is for one prefix of this bucket, go there. Whoever gave you the key knows the
        prefix. If you may only write here, you can still upload files.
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
