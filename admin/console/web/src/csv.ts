// Reads the beginning of a table in text form, as RFC 4180 describes it.

/** Returns the first rows. The last one may be cut off, so it is left out unless `isWhole`. */
export function rowsOf(text: string, separator: string, isWhole: boolean, max: number): string[][] {
  const rows: string[][] = [];
  let row: string[] = [];
  let cell = "";
  let isQuoted = false;
  const endRow = () => {
    rows.push([...row, cell]);
    row = [];
    cell = "";
  };
  for (let at = 0; at < text.length && rows.length < max; at += 1) {
    const character = text[at]!;
    if (isQuoted) {
      if (character !== '"') cell += character;
      else if (text[at + 1] === '"') cell += text[(at += 1)];
      else isQuoted = false;
    } else if (character === '"' && cell === "") {
      isQuoted = true;
    } else if (character === separator) {
      row.push(cell);
      cell = "";
    } else if (character === "\n") {
      if (cell.endsWith("\r")) cell = cell.slice(0, -1);
      endRow();
    } else {
      cell += character;
    }
  }
  if (isWhole && rows.length < max && (cell !== "" || row.length > 0)) endRow();
  return rows;
}
