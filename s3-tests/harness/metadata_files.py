"""Reads the state files and logs of a stopped server, so that tests can damage bytes that are in
use. `lib/platform/src/database/pages.rs` and `docs/formats/log.md` describe the formats.
"""

import collections
import struct

PAGE = 4096
LEAF = 1

# `length` counts the bytes that the page's checksum covers. `values` is empty unless it is a leaf.
Page = collections.namedtuple("Page", "table offset length values")


def number(content, at, size):
    return int.from_bytes(content[at : at + size], "little")


def live_pages(path):
    """Returns the pages of a redb file that its last durable commit uses, except the header."""
    content = path.read_bytes()
    slot = 64 + 128 * (content[9] & 1)
    pages = []
    for flag, root, prefix in ((1, 8, ""), (2, 40, "redb ")):
        if content[slot + flag]:
            walk(content, number(content, slot + root, 8), prefix + "catalog", (None, None), pages)
    return pages


def walk(content, page_number, table, widths, pages):
    """Appends a page and those below it. `widths` are the fixed lengths of keys and values."""
    order = page_number >> 59
    offset = (1 + ((page_number & 0xFFFFF >> order) << order)) * PAGE
    page = content[offset : offset + (PAGE << order)]
    count = number(page, 2, 2)

    if page[0] != LEAF:
        keys_at = 8 + 24 * (count + 1)
        fixed = widths[0] is not None
        end = keys_at + widths[0] * count if fixed else number(page, keys_at + 4 * (count - 1), 4)
        pages.append(Page(table, offset, end, {}))
        for child in struct.unpack_from(f"<{count + 1}Q", page, 8 + 16 * (count + 1)):
            walk(content, child, table, widths, pages)
        return

    # The ends of all keys and values without a fixed length come first, then their bytes.
    ends, ends_at = [4 + 4 * count * widths.count(None)], 4
    for width in widths:
        if width is None:
            ends += struct.unpack_from(f"<{count}I", page, ends_at)
            ends_at += 4 * count
        else:
            ends += [ends[-1] + width * (row + 1) for row in range(count)]
    parts = [page[begin:end] for begin, end in zip(ends, ends[1:])]
    values = dict(zip(parts[:count], parts[count:]))
    pages.append(Page(table, offset, ends[-1], values))

    if table.endswith("catalog"):
        for name, row in values.items():
            if row[9]:
                fixed = tuple(number(row, at + 1, 4) if row[at] else None for at in (42, 47))
                name = table.removesuffix("catalog") + name.decode()
                walk(content, number(row, 10, 8), name, fixed, pages)


def checkpoint_index(directory):
    """Returns the last entry that the state file holds durably."""
    pages = [page for page in live_pages(directory / "state.redb") if page.table == "consensus"]
    # The row has a checksum, the head of a MessagePack array, and then the index.
    index = pages[0].values[b"progress"][5:]
    return index[0] if index[0] < 0x80 else int.from_bytes(index[1 : 1 + (1 << index[0] - 0xCC)])


def records_before(path, index):
    """Returns where the records of a segment end that precede the entry with this index."""
    content = path.read_bytes()
    at, epoch = PAGE, content[40:48]
    while content[at + 8 : at + 16] == epoch:
        is_entry = content[at + 32] == 1
        if is_entry and number(content, at + 40, 8) >= index:
            return at
        at += (32 + number(content, at + 4, 4) + 7) // 8 * 8

    # If the entry is in an earlier segment, this one has only later records.
    return at if number(content, 56, 8) < index else PAGE
