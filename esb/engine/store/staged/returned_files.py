"""Finds the bad rows that a returned file corrects, so that its rows have their age.

Only lines, names and cells connect the two files. The reason of a bad row is lost when an operator discards it."""

import re
import sqlite3
from collections import Counter
from collections.abc import Mapping
from typing import Final

from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.file_names import received_name
from esb.engine.store.outbox.rows import part_line, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import body_table
from esb.engine.store.staged import inherited
from esb.engine.store.staged.faulty_files import sender_of
from esb.engine.store.staged.stages import OpenMessage

MAX_ORIGINALS: Final = 5000
"""Further rows have the age of the last of these."""
BEFORE_ALL: Final = 0
"""Stands for the originals if their file is pruned: it came before the files that are left."""
_LINE: Final = re.compile(rb"\bline (\d{1,18})\b")
_WORD: Final = re.compile(rb"\w+")
_ENDINGS: Final = re.compile(r"(\.bad)?\.\w+$")
_COPY_NUMBER: Final = re.compile(r"^([^.]*)-\d+\b")
_FILES: Final = f"""SELECT m.id, {inherited.SOURCE} FROM file_name f CROSS JOIN message m ON m.id = f.message
WHERE f.message < ? AND m.route = ? AND m.parts"""
_BAD_ROWS: Final = f"""SELECT m.id, m.trace, {body_table.content()} FROM message m LEFT JOIN body b ON b.id = m.body
WHERE m.parent = ? AND m.made = 'part' AND (m.edited IS NOT NULL OR (+m.state NOT IN ('open', 'done')
AND m.cause IS NOT 'duplicate' AND (m.state <> 'dropped' OR m.cause <> ''
OR EXISTS (SELECT 1 FROM delivery WHERE message = m.id AND {IS_TO_RECIPIENT}))))
ORDER BY m.part LIMIT {MAX_ORIGINALS}"""


def find_originals(db: sqlite3.Connection, returned: OpenMessage, head: bytes) -> list[int]:
    """Finds the stored bad rows that a returned file corrects, and returns their row numbers in its order.

    The list is empty if the route has no files. Their file is chosen by its folder, then by the lines of its bad rows,
    its name, and their cells. Of equal files the last one counts, because each has returned these rows.
    """
    head, name = head.replace(b"\0", b""), received_name(returned.source)  # UTF-16 has these bytes
    words = set(_WORD.findall(head))
    stem = _stem(name)
    sender = sender_of(returned.route, returned.source)
    # A cell or the error of a database may name a line too.
    lines = [list(map(int, reversed(found))) for found in map(_LINE.findall, head.splitlines()) if found]
    may_lack_lines = not lines or ".bad." in name
    files = db.execute(_FILES, (returned.row, returned.route)).fetchall()
    best: tuple[tuple[float, ...], list[int]] = ((), [BEFORE_ALL] if files else [])
    for file, packed in files:
        source = unpack_values(packed)
        bad = db.execute(_BAD_ROWS, (file,)).fetchall()
        by_line = {part_line(trace): row for row, trace, *_ in bad}
        named = [row for some in lines if (row := next(filter(None, map(by_line.get, some)), None))]
        if named or (bad and may_lack_lines):
            has_name = _stem(received_name(source)) in (stem, _COPY_NUMBER.sub(r"\1", stem))
            cells = {row: set(_WORD.findall((raw or b"").replace(b"\0", b""))) for row, _, raw, _ in bad}
            own = set[bytes]().union(*cells.values())
            likeness = len(own & words) / (len(own | words) or 1)
            fit = (sender_of(returned.route, source) == sender, len(named), has_name, likeness, file)
            if fit > best[0]:
                best = fit, [*dict.fromkeys([*(named or _pair_by_cells(cells, head)), *cells])]
    return best[1]


def _pair_by_cells(cells: Mapping[int, set[bytes]], head: bytes) -> list[int]:
    """For each returned line, the bad row with which it shares most words that no other bad row has."""
    counts = Counter(word for words in cells.values() for word in words)
    owners = {word: row for row, words in cells.items() for word in words if counts[word] == 1}
    votes = (Counter(owners[word] for word in _WORD.findall(line) if word in owners) for line in head.splitlines())
    return [row for found in votes for row, _ in found.most_common(1)]


def _stem(name: str) -> str:
    """The part of a file name that an original file and the returned file of its bad rows have in common."""
    return _ENDINGS.sub("", name.replace("/", "-").casefold())


def save_originals(transaction: Transaction, returned: OpenMessage) -> int:
    """Saves which rejected rows a file corrects that their sender has sent back, as part of its decision log.

    Returns a new number for RELEASED_KEY.
    """
    transaction.db.execute("UPDATE message SET trace = ? WHERE id = ?", (returned.trace, returned.row))
    return transaction.numbers.next_delivery()
