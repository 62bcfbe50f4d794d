"""Remembers the rows that a source with `growing` has submitted, and decides whether a row is new.

A row's *place* is its growing column and key. position.py explains the *floor*.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from esb_plugins.adapters.sql.options import SqlSource, names_of
from esb_plugins.adapters.sql.reading.pages import Row
from esb_plugins.adapters.sql.reading.position import GrowingPosition
from msgspec import Struct

MAX_KNOWN_ROWS: Final = 500_000
"""Rows that are recognised in memory. The store recognises the others by their source message ids."""
MAX_GONE_ROWS: Final = 20_000
MAX_SAVED_VERSIONS: Final = 1000
_UNKNOWN: Final = b""


class NewRow(Struct, frozen=True, gc=False):
    """A row that the source has yet to submit.

    `place` and `content` are digests. `is_certain`: the row is new even if the store knows its source message id,
    because it has changed back, or because its key is used again. `first_content` is the digest of the columns that
    the source had when it first came to this row, so that a new column gives it no new source message id.
    """

    row: Row
    place: bytes
    content: bytes
    is_certain: bool
    first_content: bytes


class KnownRows:
    """Remembers digests of the rows that a source has submitted, to tell new and changed rows from known ones.

    It has the digest of each row's content by that of its place. `versions` is the part that outlasts a restart: the
    rows that have changed while their growing column stayed the same.
    """

    def __init__(self, options: SqlSource, versions: Mapping[str, str], *, is_restart: bool) -> None:
        self.follows_changes = options.growing not in names_of(options.key)
        self.is_filtered = options.table is None or options.where is not None
        self.versions = dict(versions)
        self._saved_versions = dict(versions)
        self._above: dict[bytes, bytes] = {}
        self._below: dict[bytes, bytes] = {}
        self._gone: dict[bytes, bytes] = {}
        self._met: set[bytes] = set()
        self._is_restart = is_restart
        self._has_all_above = self._had_all_above = True
        self._has_all_below = False

    def new_among(self, rows: Iterable[Row], position: GrowingPosition, *, is_below: bool = False) -> list[NewRow]:
        """Returns the rows that are new or changed, and so must be submitted.

        With `is_below` they are late rows: below the low watermark at which a poll begins, and not there before.
        """
        new = []
        for row in rows:
            place = row.digest(with_content=False)
            if place in self._below and not is_below:
                self._above[place] = self._below.pop(place)
            if (earlier := self._above.get(place)) is not None:
                self._met.add(place)
            if earlier is not None and not self.follows_changes:
                continue
            content = row.digest(with_content=True)
            if content == earlier:
                continue
            names = position.first_names(row.place[0])
            first_content = row.with_only(names).digest(with_content=True) if names else content
            if first_content != content:
                earlier = self._adopt_columns(place, first_content, content)
            if content != earlier:
                is_certain = bool(earlier) if earlier is not None else self._has_returned(place, content, is_below)
                new.append(NewRow(row, place, content, is_certain, first_content))
        return new

    def _adopt_columns(self, place: bytes, first_content: bytes, content: bytes) -> bytes | None:
        """Replaces what is known of an unchanged row by its digest with the new columns. Returns its known digest."""
        if self._above.get(place) == first_content:
            self._above[place] = content
        if self.versions.get(short(place)) == short(first_content):
            self.versions[short(place)] = short(content)
        if self._saved_versions.get(short(place)) == short(first_content):
            self._saved_versions[short(place)] = short(content)
        return self._above.get(place)

    def add(self, new: NewRow, *, is_repeat: bool, is_below: bool) -> None:
        """Remembers a row that the store has accepted. With `is_repeat` the store had the row before."""
        has_changed = new.is_certain or (self._is_restart and not is_repeat)
        if self.follows_changes and has_changed and not is_below:
            self.versions.pop(short(new.place), None)
            self.versions[short(new.place)] = short(new.content)
            if len(self.versions) > MAX_SAVED_VERSIONS:
                del self.versions[next(iter(self.versions))]
        self._gone.pop(new.place, None)
        if is_below and len(self._below) < MAX_KNOWN_ROWS:
            self._below[new.place] = new.content
        elif is_below:
            self._has_all_below = False
        elif len(self._above) < MAX_KNOWN_ROWS or new.place in self._above:
            self._above[new.place] = new.content
            self._met.add(new.place)
        else:
            self._has_all_above = False

    def begin_poll(self) -> None:
        self._met.clear()

    def end_poll(self) -> None:
        """Ends a poll: the known rows that it has not read count from now on as below the low watermark, or as
        deleted.
        """
        for place in self._above.keys() - self._met:
            self._below[place] = self._above.pop(place)
        if len(self._below) > MAX_KNOWN_ROWS:
            self._below = {}
            self._has_all_below = False
        self._has_all_below &= self._has_all_above and self._had_all_above
        self._had_all_above, self._has_all_above = self._has_all_above, True
        self._is_restart = False
        self._saved_versions = {}
        if self.versions:
            present = set(map(short, self._above))
            self.versions = {place: content for place, content in self.versions.items() if place in present}

    def is_below(self, place: bytes) -> bool:
        """Whether the row with this key digest is known to be below the low watermark, at which a poll begins."""
        return place in self._below

    def trust(self, places: Iterable[bytes]) -> None:
        """Marks rows as submitted before a restart, so that they are not submitted again.

        `places` are the key digests of these rows, which are below the low watermark.
        """
        self._below = dict.fromkeys(places, _UNKNOWN) | self._below

    def keep_below(self, places: Sequence[bytes]) -> None:
        """Sets the known rows below the low watermark to exactly these key digests, and remembers the others as
        gone.
        """
        present = {place: self._below.pop(place, _UNKNOWN) for place in places}
        gone = self._gone | self._below
        self._gone = dict(islice(gone.items(), max(len(gone) - MAX_GONE_ROWS, 0), None))
        self._below = present
        self._has_all_below = True

    def _has_returned(self, place: bytes, content: bytes, is_below: bool) -> bool:
        """Whether a row that the last poll lacked must be submitted even if the store knows its source message id.

        A row may leave the filter of the source and enter it again: that is a change, but no new row.
        """
        if self.is_filtered and not self.follows_changes:
            return False
        if place in self._gone:
            return self.follows_changes or self._gone[place] != content
        if is_below:
            return self._has_all_below
        return bool(self._saved_versions) and self._saved_versions.get(short(place), short(content)) != short(content)


def short(digest: bytes) -> str:
    """Shortens the digest of a row's key or content to the 12 hex digits that the checkpoint saves."""
    return digest[:6].hex()
