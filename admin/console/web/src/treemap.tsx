// Draws sizes as areas, two levels deep. It is only for the eye: a table has the same numbers.

import { hierarchy, treemap } from "d3-hierarchy";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { size, visible } from "./format";

export type Tile = { name: string; bytes: number; href?: string; children?: Tile[] };

const COLORS = 6;
/** The height of the name of a tile that has children. */
const TITLE_PX = 26;
/** Tiles that are narrower or lower than this show neither a name nor children. */
const LABEL_PX = { width: 56, height: 24 };

export function Treemap({ tiles }: { tiles: Tile[] }) {
  const box = useRef<HTMLDivElement>(null);
  const [area, setArea] = useState<[number, number]>([0, 0]);
  useLayoutEffect(() => {
    const element = box.current!;
    const observer = new ResizeObserver(() => setArea([element.clientWidth, element.clientHeight]));
    observer.observe(element);
    return () => observer.disconnect();
  }, []);

  const tree = hierarchy<Tile>({ name: "", bytes: 0, children: tiles }).sum((tile) =>
    tile.children?.length ? 0 : tile.bytes,
  );
  const layout = treemap<Tile>()
    .size(area)
    .round(true)
    .paddingInner(({ depth }) => (depth === 0 ? 4 : 2))
    .paddingOuter(({ depth }) => (depth === 0 ? 0 : 4))
    .paddingTop(({ depth }) => (depth === 0 ? 0 : TITLE_PX));

  const drawn = (layout(tree).children ?? []).flatMap((top, index) =>
    top.descendants().map(({ data, depth, children, x0, x1, y0, y1 }) => {
      const [width, height] = [x1 - x0, y1 - y0];
      if (width < 2 || height < 2 || (depth > 1 && top.x1 - top.x0 < LABEL_PX.width)) return null;
      const color = top.data.href ? `color${index % COLORS}` : "";
      return (
        <a
          class={`tile depth${depth} ${color} ${children ? "" : "leaf"}`}
          href={data.href ?? top.data.href}
          tabIndex={-1}
          title={`${visible(depth > 1 ? top.data.name + data.name : data.name)}: ${size(data.bytes)}`}
          style={{ left: `${x0}px`, top: `${y0}px`, width: `${width}px`, height: `${height}px` }}
        >
          {width >= LABEL_PX.width && height >= LABEL_PX.height && (
            <span>
              <bdi class="clip">{visible(data.name)}</bdi> <span>{size(data.bytes)}</span>
            </span>
          )}
        </a>
      );
    }),
  );
  return (
    <div class="treemap" ref={box} aria-hidden="true">
      {drawn}
    </div>
  );
}
