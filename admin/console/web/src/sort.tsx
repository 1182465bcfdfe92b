// Sorts a table by the column whose head was clicked.

import { ArrowDown, ArrowUp } from "lucide-preact";

export type Order = { column: string; isDescending: boolean };
/** The order in which S3 lists. */
export const BY_NAME: Order = { column: "name", isDescending: false };

export function isByName({ column, isDescending }: Order): boolean {
  return column === "name" && !isDescending;
}

/** Returns a sorted copy. Equal items keep their order. */
export function sorted<T>(items: T[], order: Order, value: (item: T) => string | number): T[] {
  const sign = order.isDescending ? -1 : 1;
  return [...items].sort((one, other) => {
    const [a, b] = [value(one), value(other)];
    return a < b ? -sign : a > b ? sign : 0;
  });
}

type Props = {
  column: string;
  title: string;
  order: Order;
  onOrder: (order: Order) => void;
  class?: string;
};

/** The head of a column. Numbers and times begin with the largest. */
export function SortHead({ column, title, order, onOrder, class: look }: Props) {
  const isSorted = order.column === column;
  const isDescending = isSorted ? !order.isDescending : column !== "name";
  const direction = order.isDescending ? "descending" : "ascending";
  return (
    <th class={look} aria-sort={isSorted ? direction : undefined}>
      <button class="sort" onClick={() => onOrder({ column, isDescending })}>
        {title}
        {isSorted && (order.isDescending ? <ArrowDown /> : <ArrowUp />)}
      </button>
    </th>
  );
}
