// Shows Markdown as text with headings, lists and tables. What it says becomes text nodes alone, so
// nothing of it can run.

import MarkdownIt from "markdown-it";
import { type ComponentChildren, h } from "preact";
import { lines, visible } from "./format";

/** Takes time in proportion to the text, whatever it is. HTML stays text. */
const parser = new MarkdownIt();
/** All elements that Markdown makes. Headings are lower than those of the page. */
const TAGS: Record<string, string> = {
  ...{ h1: "h3", h2: "h4", h3: "h5", h4: "h6", h5: "h6", h6: "h6", s: "del" },
  ...Object.fromEntries(
    "p ul ol li blockquote table thead tbody tr th td strong em hr br"
      .split(" ")
      .map((tag) => [tag, tag]),
  ),
};

type Token = ReturnType<typeof parser.parse>[number];

export function Markdown({ text }: { text: string }) {
  return (
    <div class="preview document" tabIndex={0} role="region" aria-label="Preview">
      {nodes(parser.parse(text, {}))}
    </div>
  );
}

/** Makes a tree of the tokens, which open and close elements one after another. */
function nodes(tokens: Token[]): ComponentChildren[] {
  const open: { token?: Token; inside: ComponentChildren[] }[] = [{ inside: [] }];
  for (const token of tokens) {
    if (token.nesting > 0) {
      open.push({ token, inside: [] });
    } else if (token.nesting < 0) {
      const { token: opening, inside } = open.pop()!;
      open.at(-1)!.inside.push(element(opening!, inside));
    } else {
      open.at(-1)!.inside.push(leaf(token));
    }
  }
  return open[0]!.inside;
}

function element(token: Token, inside: ComponentChildren[]): ComponentChildren {
  // In a short list, paragraphs are not shown as such.
  if (token.hidden) return inside;
  const address = String(token.attrGet("href") ?? "");
  if (/^https?:\/\//.test(address))
    return h("a", { href: address, target: "_blank", rel: "noreferrer", title: address }, inside);
  const tag = TAGS[token.tag];
  return tag ? h(tag, {}, inside) : inside;
}

function leaf(token: Token): ComponentChildren {
  switch (token.type) {
    case "inline":
      return nodes(token.children ?? []);
    case "softbreak":
      return "\n";
    case "fence":
    case "code_block":
      return <pre>{lines(token.content)}</pre>;
    case "code_inline":
      return <code>{visible(token.content)}</code>;
    default:
      return TAGS[token.tag] ? h(TAGS[token.tag]!, {}) : visible(token.content);
  }
}

/** The first rows of a table. */
export function Grid({ head, rows }: { head: ComponentChildren[]; rows: ComponentChildren[][] }) {
  return (
    <table>
      <thead>
        <tr>
          {head.map((cell) => (
            <th scope="col">{cell}</th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row) => (
          <tr>
            {row.map((cell) => (
              <td>{cell}</td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
