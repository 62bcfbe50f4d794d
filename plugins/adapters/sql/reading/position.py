"""The position of a source in its growing column: the watermarks of incremental polling. Pure functions.

A transaction takes its value of the column first, and commits later. So a row can appear below the highest value that
was read, but only within `overlap` after that value was first seen. Each poll therefore begins at the `floor`, the low
watermark: the highest value that was seen more than `overlap` before the last complete poll began.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal, InvalidOperation
from typing import Any, Final, Literal

import msgspec
from esb_plugins.adapters.sql.options import SqlSource, names_of
from msgspec import Struct
from msgspec.structs import replace

from esb import read_moment

GivenBy = Literal["", "start", "reset"]
Tally = tuple[tuple[int, int], ...]
"""The count and the checksum of each group."""
EMPTY: Final[Tally] = ((0, 0),) * 128

SHARED_VALUE_S: Final = 30 * 86400.0
"""Time in which new rows may get the same value as the floor, as in a column of dates. Afterwards the rows at the
floor are not read again: the bus recognises a row for 90 days only."""
MAX_OFFSET_S: Final = 15 * 3600.0
"""A time without an offset may be that far ahead of UTC."""

_READERS: Final[dict[str, Callable[[str], Any]]] = {
    "int": int,
    "float": float,
    "Decimal": Decimal,
    "datetime": read_moment,
    "date": date.fromisoformat,
    "bytes": bytes.fromhex,
}
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")


def with_places(tally: Tally, places: Iterable[bytes]) -> Tally:
    """Adds the digests of row keys to a fingerprint of a table's keys, and returns the new fingerprint.

    The fingerprint (`tally`) has a count and a checksum for each group of keys.
    """
    groups = list(tally)
    for place in places:
        count, checksum = groups[index := place[0] % len(groups)]
        groups[index] = count + 1, checksum ^ int.from_bytes(place[1:4])
    return tuple(groups)


def count_new(before: Tally, now: Tally) -> int:
    """Returns how many row keys were at least added between two tallies (counts and checksums) of a table's keys.

    A tally shows a new key also when some others have gone. The keys fall into groups by their digests. Deletions can
    only lower the count of a group. So a group has a new key if its count has grown, or if it has the same count and
    another checksum.
    """
    return sum(max(new[0] - old[0], 1) for old, new in zip(before, now, strict=True) if new != old and new[0] >= old[0])


class Watermark(Struct, frozen=True):
    """A watermark of incremental polling: a value of the growing column as its type and text, and when it was first
    seen.
    """

    kind: str
    text: str
    at: float = 0.0

    @property
    def value(self) -> Any:
        return _READERS.get(self.kind, str)(self.text)

    def equals(self, other: Watermark | None) -> bool:
        return other is not None and self.text == other.text


class Edge(Struct, frozen=True):
    """A lower or upper bound for reading rows: a value of the growing column, by which the source polls.

    With `is_closed` the rows with this value are below the bound.
    """

    mark: Watermark
    is_closed: bool = False


class Ledger(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The saved counts and checksums of the rows below the low watermark, by which late_rows.py notices late commits.

    Rows below `first` are not wanted. `older` counts the rows from there to `base`. The rows from `base` to `upper` are
    `watched`, so compared key by key, since a time, and `checksum` stands for their keys. `missed` counts the rows that
    were added to the older ones. `tally` sums up the keys of the older rows, unless they are too many.
    """

    first: Edge | None = None
    older: int | None = 0
    base: Edge | None = None
    since: float = 0.0
    upper: Edge | None = None
    watched: int = 0
    checksum: int = 0
    missed: int = 0
    tally: Tally = ()


class Ends(Struct, frozen=True, kw_only=True):
    """A fingerprint of a table's first and last rows, by which `check_ends` notices that the table was filled anew.

    It is from the last check that found any rows. `rows` has the digest of each content by that of its place, beginning
    with the `highest`. `columns` is a digest of the names. `storage` and `removals` are the result of
    `Dialect.storage`. `cells` has the digests of the values outside of the key, for the last rows. `changed_at` is a
    recent time at which rows looked like other rows.
    """

    highest: Watermark
    rows: dict[str, str]
    columns: str
    storage: str
    was_empty: bool = False
    removals: str = ""
    cells: dict[str, list[str]] = {}
    changed_at: float | None = None


class FormerColumns(Struct, frozen=True):
    """The columns that a source has read up to the value `last` of its growing column, before it got further ones."""

    names: Sequence[str]
    last: Watermark


class GrowingPosition(Struct, frozen=True, kw_only=True):
    """The checkpoint of a source with `growing`: its watermarks, and the state of the checks for missed rows.

    `latest` is the highest value that was read, `pending` the next floor. `is_closed`: the rows at the floor itself
    are complete. `column` names the table and column of the values. `reset` is the id and time of the last reset.

    `fillings` counts how often the keys of the table have begun again; `is_doubtful`: they may have done so once more.
    `versions` are those of KnownRows. `names` are the columns of the last read. With `given_by` the floor is a time
    that a person has written, and that has not yet been converted for the column.
    """

    column: str = ""
    floor: Watermark | None = None
    pending: Watermark | None = None
    latest: Watermark | None = None
    is_closed: bool = False
    reset: tuple[str, int] = ("", 0)
    ledger: Ledger | None = None
    ends: Ends | None = None
    fillings: int = 0
    is_doubtful: bool = False
    versions: dict[str, str] = {}
    names: Sequence[str] = ()
    former: Sequence[FormerColumns] = ()
    given_by: GivenBy = ""

    @property
    def floor_edge(self) -> Edge | None:
        """The bound in the growing column at which a poll begins: the low watermark."""
        return _edge(self.floor, self.is_closed)

    @property
    def latest_edge(self) -> Edge | None:
        """The bound in the growing column at which reading begins after a NOTIFY: the highest value that was read."""
        return self.floor_edge if self.latest is None or self.latest.equals(self.floor) else Edge(self.latest)

    @property
    def id_prefix(self) -> str:
        """The beginning of each source message id."""
        return f"{self.column} {self.reset[0]}{f'/{self.fillings}' if self.fillings else ''}"

    def problem(self, growing: str) -> str:
        """Describes the rows that may have been passed over; "" if there are none. Only a reset ends it."""
        reset = f"To end this problem, reset the source to the value of {growing} from which it is to read"
        if self.is_doubtful:
            return (
                f"rows that were read have other values now, or the highest {growing} is below the position. If the "
                f"table was restored or filled anew, rows are passed over. {reset}"
            )
        if self.ledger is not None and self.ledger.missed:
            missed = self.ledger.missed
            rows = "1 row has" if missed == 1 else f"{missed} rows have"
            return f"{rows} appeared too far below the position to be read. {reset}"
        return ""

    def begun_again(self) -> GrowingPosition:
        """Returns the position from which polling starts over, before the first row of a table that was filled anew."""
        ledger = Ledger(missed=self.ledger.missed if self.ledger else 0)
        return GrowingPosition(
            column=self.column,
            reset=self.reset,
            ledger=ledger,
            fillings=self.fillings + 1,
            is_doubtful=self.is_doubtful,
        )

    def beginning_at(self, value: Any) -> GrowingPosition:
        """Returns this first position with the converted value in the place of the time that a person has written."""
        return _first_position(self.column, mark_of(value), self.reset, "")

    def with_names(self, names: Sequence[str]) -> GrowingPosition:
        """The position after a read with these columns. It keeps the earlier ones while their rows are read again."""
        if list(names) == list(self.names):
            return self
        former = [known for known in self.former if self.floor is None or _is_up_to(self.floor.value, known.last)]
        if self.names and self.latest is not None:
            former.append(FormerColumns(self.names, self.latest))
        return replace(self, names=list(names), former=[known for known in former if set(known.names) <= set(names)])

    def first_names(self, value: Any) -> Sequence[str]:
        """Returns the columns with which a row with this growing value was first read, or () for the present ones."""
        return next((known.names for known in self.former if _is_up_to(value, known.last)), ())

    def with_latest(self, value: Any, now: float) -> GrowingPosition:
        """The position after a row with this value was read. Some ODBC drivers read a wrong date as None."""
        if value is None:
            return self
        mark = mark_of(value, now)
        mark = next((known for known in (self.latest, self.pending) if known and mark.equals(known)), mark)
        return replace(self, latest=mark, pending=self.pending or mark)

    def after_poll(self, begun: float, options: SqlSource) -> GrowingPosition:
        """Returns the position after a complete poll that began at `begun`.

        The low watermark (`floor`) rises to a value that was first seen at least `overlap` before that.
        """
        ripe = [mark for mark in (self.latest, self.pending) if mark and mark.at + options.overlap <= begun]
        if not ripe:
            return self
        is_unique = names_of(options.key) == (options.growing,)
        is_closed = is_unique or ripe[0].at + options.overlap + SHARED_VALUE_S <= begun
        return replace(self, floor=ripe[0], pending=self.latest, is_closed=is_closed)


def _is_up_to(value: Any, mark: Watermark) -> bool:
    """Whether a value of the growing column is at most a watermark. One of another type is not."""
    try:
        return bool(value <= mark.value)
    except TypeError:
        return False


class Reset(Struct, frozen=True):
    """An operator's request to reset the position, which is saved as the checkpoint "reset".

    Each worker saves it with the same `id` and its own time `at`.
    """

    id: str
    at: int
    values: dict[str, str]


def mark_of(value: Any, now: float = 0.0) -> Watermark:
    """Returns the watermark for a value of the growing column that was first seen at `now`."""
    return Watermark(type(value).__name__, value.hex() if isinstance(value, bytes) else str(value), now)


def read_position(options: SqlSource, checkpoint: bytes | None, reset: bytes | None) -> GrowingPosition:
    """Decodes the saved position, and applies a new reset or the option `start`.

    Raises ValueError for a wrong reset, and for the position of another column.
    """
    column = f"{options.table or 'a query'}.{options.growing}"
    start = None if options.start is None else mark_of(options.start)
    saved = GrowingPosition() if checkpoint is None else msgspec.json.decode(checkpoint, type=GrowingPosition)
    wanted = None if reset is None else msgspec.json.decode(reset, type=Reset)
    if wanted is not None and wanted.id != saved.reset[0] and wanted.at >= saved.reset[1]:
        like = (saved.latest or saved.floor if saved.column == column else None) or start
        floor = _parse_mark(str(options.growing), wanted.values, like) if wanted.values else start
        return _first_position(column, floor, (wanted.id, wanted.at), "reset" if wanted.values else "start")
    if saved.column not in ("", column):
        raise ValueError(f"the saved position belongs to {saved.column}. Reset the source to give it a new one")
    if not saved.column:
        return _first_position(column, start, saved.reset, "start")
    # Without a ledger it is unknown when the rows below the floor were read, so they are only counted.
    ledger = Ledger(first=_edge(start), base=saved.floor_edge, older=0 if saved.floor is None else None)
    return replace(saved, ledger=saved.ledger or ledger)


def describe_position(options: SqlSource, checkpoint: bytes | None, reset: bytes | None) -> dict[str, str]:
    """Describes the position for `esb sources`: with `growing` the highest value that was read.

    Raises ValueError for a reset that does not apply to the source.
    """
    if options.growing is None:
        names = set() if reset is None else set(msgspec.json.decode(reset, type=Reset).values)
        if options.export is not None and options.mark:
            if names not in (set(), {"delivered"}, {"undelivered"}):
                raise ValueError("this export takes the ID of its last file, either as delivered or as undelivered")
        elif reset is not None and (options.export is None or names):
            raise ValueError("only a source with growing has a position that can be reset")
        return {"position": "in the table" if options.table else "none" if options.export is None else "all rows"}
    position = read_position(options, checkpoint, reset)
    mark = position.latest or position.floor
    return {options.growing: "the first row" if mark is None else mark.text}


def is_in_the_future(value: Any, now: float) -> bool:
    """Whether the value is a time that has not come yet. As a position it would hide all rows until then."""
    if isinstance(value, date) or (isinstance(value, str) and _DATE.match(value)):
        with suppress(ValueError):
            moment = value if isinstance(value, datetime) else read_moment(str(value))
            if moment.tzinfo is None:
                return moment.replace(tzinfo=UTC).timestamp() > now + MAX_OFFSET_S
            return moment.timestamp() > now
    return bool(value == "infinity")


def _edge(mark: Watermark | None, is_closed: bool = False) -> Edge | None:
    return None if mark is None else Edge(mark, is_closed)


def _first_position(column: str, floor: Watermark | None, reset: tuple[str, int], given_by: GivenBy) -> GrowingPosition:
    ledger = Ledger(first=_edge(floor), base=_edge(floor))
    is_time = floor is not None and _DATE.match(floor.text) is not None
    return GrowingPosition(column=column, floor=floor, reset=reset, ledger=ledger, given_by=given_by if is_time else "")


def _parse_mark(column: str, values: dict[str, str], like: Watermark | None) -> Watermark:
    """Parses the value that an operator has set in a reset, in the type of `like`. Raises ValueError."""
    if unknown := [name for name in values if name != column]:
        raise ValueError(f'the position has no "{unknown[0]:.40}". It has {column}')
    text = values[column]
    mark = Watermark(like.kind if like else "int" if text.isdecimal() else "str", text)
    try:
        _ = mark.value
    except ValueError, InvalidOperation:
        raise ValueError(f'{column} is a value such as {like.text if like else 1}, not "{text:.40}"') from None
    return mark
