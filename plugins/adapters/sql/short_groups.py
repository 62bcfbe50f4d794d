"""Takes the short groups out of a list, so that the others are written. A group is the rows with the same values in the
columns of `replace`. Each short one becomes a list of its own, which waits for an operator."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from esb_plugins.adapters.sql.database import Database
from esb_plugins.adapters.sql.list_bodies import Piece, bind_piece
from esb_plugins.adapters.sql.row_writers import BoundRow, TableWriter
from esb_plugins.adapters.sql.table_changes import count_rows
from msgspec import Struct

from esb import Codec

USUAL_SHARE: Final = 0.75
"""The other groups must keep this share of their rows. A file that is cut off may have lost rows of each group."""
MAX_WAITING_LISTS: Final = 100
"""Further groups share the last of these lists."""
MAX_WAITING_BYTES: Final = 8_000_000
"""The lists are part of the receipt, which a node sends in one message."""


class Shrinkage(Struct, frozen=True):
    """How many rows a group had in the table (`replaced`), and how many a list leaves of them (`left`).

    Without a `scope` it counts all groups of the list.
    """

    replaced: int
    left: int
    scope: BoundRow = ((), ())


def are_others_usual(whole: Shrinkage, short: Sequence[Shrinkage]) -> bool:
    """Whether the rest of a list looks complete, apart from the `short` groups that would lose too many rows.

    There must be other groups, and they must keep at least `USUAL_SHARE` of their rows in the table.
    """
    replaced = whole.replaced - sum(group.replaced for group in short)
    left = whole.left - sum(group.left for group in short)
    return left > 0 and left >= USUAL_SHARE * replaced


class Spellings(Struct, frozen=True):
    """Finds the scope values in a list that the database takes for the same group, such as "a" and "A".

    `counts` has the scopes as the list writes them, with their numbers of rows.
    """

    database: Database
    table: str
    finder: TableWriter
    counts: Mapping[BoundRow, int]
    renew_timeout: Callable[[], None]

    async def find(self, group: Shrinkage) -> list[BoundRow]:
        """Returns each spelling, such as "a" and "A", that the list has for this group's values of `replace`.

        The database decides which values are equal. The group must have rows in the table.
        """
        if self.counts.get(group.scope) == group.left:
            return [group.scope]
        return [scope for scope in self.counts if await self._are_equal(scope, group.scope)]

    async def _are_equal(self, *scopes: BoundRow) -> bool:
        self.renew_timeout()
        condition = " AND ".join(self.finder.has_values(names) for names, _ in scopes)
        given = [value for _, values in scopes for value in values]
        return await count_rows(self.database, f"{self.table} WHERE {condition}", given) > 0


class WaitingGroups:
    """Holds back the groups of a list that have suspiciously few rows, as lists of their own that wait for an operator.

    Each group is given by all spellings of its values in the columns of `replace`. With `are_written` their rows are in
    the table already, and only their deletions wait.
    """

    def __init__(self, groups: Sequence[Sequence[BoundRow]], finder: TableWriter, json: Codec, *, are_written: bool):
        self._numbers = {scope: min(at, MAX_WAITING_LISTS - 1) for at, some in enumerate(groups) for scope in some}
        self._finder = finder
        self._json = json
        self._are_written = are_written
        self._lines: dict[int, list[bytes]] = {number: [] for number in self._numbers.values()}
        self._positions: dict[int, list[int]] = {number: [] for number in self._lines}
        self._size = 0

    @property
    def is_too_large(self) -> bool:
        return self._size > MAX_WAITING_BYTES

    def collect(self, piece: Piece) -> None:
        """Adds each row of a batch whose group has suspiciously few rows to the waiting list of that group.

        Each list gets the keys of all held rows, because their groups are not known.
        """
        if piece.kind in ("held", "unended"):
            for number in self._lines:
                self._add(number, piece.kind, piece)
            return
        places: dict[int, list[int]] = {}
        for at, scope in enumerate(bind_piece(self._finder, piece)):
            if scope in self._numbers:
                places.setdefault(self._numbers[scope], []).append(at)
        for number, chosen in places.items():
            own = piece.with_only(chosen)
            self._add(number, "sent" if self._are_written else "new", own)
            self._positions[number] += () if self._are_written else own.positions

    def _add(self, number: int, kind: str, piece: Piece) -> None:
        if not self.is_too_large:
            line = self._json.encode({"esb list": kind, "lines": piece.lines, "rows": piece.rows})
            self._lines[number].append(line)
            self._size += len(line)

    def divide(self, piece: Piece) -> tuple[Piece, Piece]:
        """Splits a batch of rows in two: the rows to write now, and the rows of the groups that wait for an
        operator.
        """
        waits = [scope in self._numbers for scope in bind_piece(self._finder, piece)]
        others = [at for at, is_waiting in enumerate(waits) if not is_waiting]
        waiting = [at for at, is_waiting in enumerate(waits) if is_waiting]
        return piece.with_only(others), piece.with_only(waiting)

    def bodies(self, scope: Sequence[str]) -> list[bytes]:
        """Encodes each group of rows that waits for an operator as the body of a list of its own, in JSON Lines."""
        bodies = []
        for number, lines in self._lines.items():
            head = self._json.encode({"esb list": "group", "of": list(scope), "positions": self._positions[number]})
            bodies.append(b"\n".join([head, *lines, b""]))
        return bodies
