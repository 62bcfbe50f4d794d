"""Identifies the records that a delivery overwrites at its target: table rows, addresses such as URLs, or complete
lists. This is the one definition of a record.
"""

import re
import sqlite3
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import cached_property, lru_cache
from hashlib import blake2b
from itertools import accumulate, takewhile
from typing import Any, Final, NamedTuple

import msgspec

from esb.config.model import Config
from esb.config.sections.overwrites import (
    MESSAGE_ID,
    find_overwritten,
    has_key_in_query,
    may_name_many,
    names_of_values,
    place_of,
    takes_repeats,
)
from esb.config.specs.targets import TargetSpec
from esb.engine.store.outbox.ages import Age
from esb.engine.store.outbox.moved_targets import follow_move
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.body_table import file_of
from esb.errors import EsbError
from esb.expressions import Environment
from esb.message.csv.joined_rows import ANY_KEY, DeliveryRows
from esb.message.delivery_marks import DELETED_KEY, LISTED_KEY, placeholder_key, planned_values
from esb.message.values.value_rules import key_of
from esb.plugin.component import ListKey, OverwrittenKey
from esb.plugin.option_types import QUOTING, iter_templates
from esb.plugin.registry import is_shipped_file

NEEDS_STEPS: Final = re.compile(r"\b(body|raw|xpath\w*|header|local|part|parent|head|foot)\b")
"""Finds an expression whose value a step may change."""
NO_KEY: Final = ""
"""The key of a row that lacks its own, and so overwrites nothing."""
WHOLE_LIST: Final = "whole list"
"""The `detail` of a write that replaces all rows of a scope."""
_decode_row: Final = msgspec.json.Decoder(dict[str, Any], float_hook=Decimal).decode
_decode_rows: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_decode_table: Final = msgspec.json.Decoder(dict[str, list[msgspec.Raw]]).decode


class Write(NamedTuple):
    """Describes what a delivery changes in one record at its target, such as a table row. Two writes with the same
    `key` may change one record, and with the same `detail` they do.
    """

    target: str
    key: str
    """The key of a row or an address without capitals, or the scope of a whole list; ANY_KEY if it is not known."""
    age: Age
    scope: str = ANY_KEY
    """The key of the whole lists that overwrite this row too."""
    detail: str = ""
    """The key as it is spelled, with the query and the headers of a request. Empty where it proves nothing."""
    columns: frozenset[str] = frozenset()
    """The fields of an upsert or a PATCH beside its key. It leaves the others as they are."""
    route: str = ""
    """Set where not all columns are known, so that only a delivery of this route surely overwrites them."""
    line: str = ""
    """The value of the target's own `order_by`. Another detail in another line is another record."""
    order_key: str = ""
    """An order key that is not the `key`. Deliveries that cannot be read by this configuration are known by it."""
    content: str = ""
    """A digest of all that is written. Empty where that is not known."""
    row: bytes = b""
    """The JSON with the `columns` of an upsert."""

    def agrees_with(self, other: Write) -> bool:
        """Whether two upserts have the same value in each column that both write."""
        shared = self.columns & other.columns
        return _spell_cells(self.row, shared) == _spell_cells(other.row, shared)


class TargetRecords:
    """Finds the records that a delivery overwrites at one target, from its address or the rows of its body."""

    def __init__(self, config: Config, spec: TargetSpec, key: OverwrittenKey) -> None:
        self._spec = spec
        self._key = key
        self._is_patch = not callable(key) and key[0].startswith("PATCH ")
        # Code of others may run only on the event loop.
        self._is_readable = is_shipped_file(getattr(key, "__module__", "")) if callable(key) else not may_name_many(key)
        self.list_key = key if self._is_readable and isinstance(key, ListKey) else None
        self.replaces = takes_repeats(config, spec) and (self._is_readable or spec.overwrites is not None)
        """Whether the key of a write names a record, whose value does not build on the one before."""
        self.is_certain = self.replaces and self._is_readable and not self._is_patch
        """Whether a later write can leave nothing of an earlier one."""
        self.has_rows = callable(key)
        self.has_columns = self.has_rows and not getattr(spec.options, "statement", None)
        """Whether a row writes only the columns that it has."""
        self.has_record_lines = spec.overwrites is not None and self.list_key is None
        """Whether the order key of a single write is its `key`."""
        self._passes_headers = any(
            getattr(target.options, "pass_headers", ()) or getattr(target.options, "passes_requests", False)
            for target in (spec, *config.find_targets(spec.members))
        )

    @cached_property
    def _names(self) -> tuple[list[str], list[str]]:
        """The names of the placeholders in a target's address that make up a `Write.key`, and of those that make up a
        `Write.detail`. The detail has all data in a request, because any of it may name a tenant.
        """
        if callable(self._key):
            return [], []
        environment = Environment(checked=False)  # only the texts of the placeholders are needed
        of_key = [name for text in self._key for name in names_of_values(text, environment)]
        templates = iter_templates(self._spec.options) if "http" in self._spec.traits else ()
        of_data = [
            placeholder_key(segment.text, QUOTING[type(template)])
            for _, template in templates
            for segment in environment.compile_template(template).segments
            if not isinstance(segment, str) and (NEEDS_STEPS.search(segment.text) or "source." in segment.text)
        ]
        return of_key, sorted({*of_key, *of_data})

    @property
    def has_one_record_per_key(self) -> bool:
        """Whether a key names exactly one record. That is not so for a collection, or where a query or header may name
        another record.
        """
        of_key, of_detail = self._names
        return self._is_readable and set(of_key) == set(of_detail)

    @property
    def is_named_by_key(self) -> bool:
        """Whether a later write with the same key surely overwrites an earlier one."""
        return self.is_certain and self.has_one_record_per_key

    @cached_property
    def stamp(self) -> int:
        """A checksum of how this target's records are identified. It changes with that part of the configuration."""
        fields = [getattr(self._key, name, ()) for name in ("fields", "scope")]
        facts = (fields, self._names, self.is_certain, self.has_record_lines, self._spec.is_unordered)
        return zlib.crc32(repr(facts).encode())

    def list_writes(
        self,
        values: Mapping[str, str],
        pieces: Iterable[bytes],
        age: Age,
        order_key: str | None,
        *,
        is_list: bool,
        whole: bytes | None,
        wanted: Collection[str] = (),
    ) -> list[Write]:
        """Returns a `Write` for each record that a delivery with this body changes. If the records cannot be read, its
        order key stands for them.

        `whole` is the body if it is in memory. A file is not read only to compare it.
        """
        unread = Write(self._spec.name, order_key or ANY_KEY, age)
        writes = None
        if is_list or self._passes_headers:  # the body is not all that is written
            whole = None
        if self._is_readable:
            line = (order_key or "") if self._spec.overwrites is None else ""
            blank = Write(
                target=unread.target,
                key=ANY_KEY,
                age=age,
                line="" if line == ANY_KEY else line,
                order_key="" if unread.key == ANY_KEY else unread.key,
                content="" if whole is None else _digest_content(self._spell_values(values), whole),
            )
            with suppress(EsbError, OSError):
                if callable(self._key):
                    writes = self._of_body(blank, self._key, values, pieces, is_list=is_list, wanted=wanted)
                else:
                    writes = self._of_address(blank, values, pieces)
        if writes is None:
            return [unread] if order_key else []
        if self._spec.is_unordered:  # the order does not matter, so a mere doubt holds nothing
            return [write._replace(line=write.detail) for write in writes if self.is_certain]
        return writes if self.is_certain else [write._replace(detail="") for write in writes]

    def _spell_values(self, values: Mapping[str, str]) -> str:
        """Returns the placeholders of a write as one text. In a request, the ID of the message is no value."""
        written = sorted(planned_values(values).items())
        if "http" in self._spec.traits:
            written = [(name, value) for name, value in written if name.rpartition(":")[2] != MESSAGE_ID]
        return repr(written)

    def widen(self, writes: list[Write]) -> list[Write]:
        """Makes the writes of a held PATCH request cover their whole records, by dropping their columns, so that they
        conflict with any later write to those records.

        An API can have several fields for one value, such as a net and a gross price.
        """
        return [write._replace(columns=frozenset()) for write in writes] if self._is_patch else writes

    def _of_address(self, blank: Write, values: Mapping[str, str], pieces: Iterable[bytes]) -> list[Write] | None:
        """Returns the record change of a delivery whose address, such as the URL of a PUT, names its record. Returns
        None if a placeholder of the address has no value.
        """
        assert not callable(self._key)
        of_key, of_detail = self._names
        if not values.keys() >= set(of_key):
            return None
        key = "=" + "/".join(key_of(values[name]) for name in of_key).casefold()
        if blank.line and has_key_in_query(self._key):  # only `order_by` tells the key from a version
            key = blank.line
        spelled = [(name, key_of(values[name])) for name in of_detail if name in values]
        columns = frozenset[str]()
        if self._is_patch:
            with suppress(ValueError, RecursionError):
                in_address = {name.rpartition(".")[2].strip() for name in of_key}
                columns = frozenset(_decode_row(b"".join(pieces))) - in_address
        detail = repr(spelled) if len(spelled) == len(of_detail) else ""
        return [blank._replace(key=key, detail=detail, columns=columns)]

    def _of_body(
        self,
        blank: Write,
        key: Callable[[bytes], str | None],
        values: Mapping[str, str],
        pieces: Iterable[bytes],
        *,
        is_list: bool,
        wanted: Collection[str] = (),
    ) -> list[Write] | None:
        """Returns the writes of a delivery whose body has the keys: one for each row, or for each scope of a whole
        list. Returns None for an empty body.
        """
        of_list = self.list_key
        if of_list and (is_list or not of_list.fields):
            # Each later list outdates all rows of its scopes, also those that it lacks. Its own rows do not.
            scopes = of_list.read_scopes(pieces)
            of_any_scope = Write(blank.target, ANY_KEY, blank.age[:1], detail=WHOLE_LIST, content=blank.content)
            return [of_any_scope._replace(key=f"={scope}") for scope in scopes]
        body = b"".join(pieces)
        if not body:
            return None
        joined = DeliveryRows.of(values)
        if of_list and joined is None and f"={key(body)}" == ANY_KEY:
            return self._of_body(blank, key, values, [body], is_list=True)
        rows = [(key(row), row, age) for row, age in _list_rows(body, joined, blank.age)]
        if wanted and not of_list:  # the scope of any row may be wanted
            rows = [(own, row, age) for own, row, age in rows if f"={own}" in wanted]
        placeholders = self._spell_values(values)
        writes = [self._of_row(blank, placeholders, *row) for row in rows]
        # The index cannot tell which of two rows with one key and one age is the last.
        counts = Counter((write.key, write.age) for write in writes)
        return [write if counts[write.key, write.age] == 1 else write._replace(content="") for write in writes]

    def _of_row(self, blank: Write, placeholders: str, key: str | None, row: bytes, age: Age) -> Write:
        """Returns the write of one row of a body, with its key, columns and digest."""
        scopes = self.list_key.read_scopes([row]) if self.list_key else ()
        scope = f"={min(scopes)}" if scopes else ANY_KEY
        if key is None or f"={key}" == ANY_KEY:
            return Write(blank.target, NO_KEY if key is None else ANY_KEY, age, scope)
        cells = _decode_row(row)
        names, columns = self._divide_names(tuple(cells))
        return Write(
            target=blank.target,
            key=f"={key}",
            age=age,
            scope=scope,
            detail=repr([(name.lower(), key_of(cells[name])) for name in names]),
            columns=columns,
            line=blank.line,
            order_key=blank.order_key,
            content=_digest_content(placeholders, repr(sorted(cells.items())).encode()),
            row=row if columns else b"",
        )

    @cached_property
    def _divide_names(self) -> Callable[[tuple[str, ...]], tuple[list[str], frozenset[str]]]:
        """Divides the names of a row into those of its key, and its other columns. The rows of a list share them."""
        fields = [name.lower() for name in getattr(self._key, "fields", ())]
        ignored = [name.lower() for name in getattr(self._spec.options, "ignore", ())]

        @lru_cache
        def divide(names: tuple[str, ...]) -> tuple[list[str], frozenset[str]]:
            spellings = {name.lower(): name for name in names}
            columns = frozenset(spellings if self.has_columns else ()).difference(fields, ignored)
            return [spellings[name] for name in fields], columns

        return divide


class RecordKeys:
    """Finds the records that deliveries overwrite, by the rules of one configuration. `targets` has the targets that
    overwrite.
    """

    def __init__(self, config: Config) -> None:
        self.config = config
        keys = {name: find_overwritten(config, target) for name, target in config.targets.items()}
        self.targets = {name: TargetRecords(config, config.targets[name], key) for name, key in keys.items() if key}
        self._places = {name: place_of(config.targets[name], key) for name, key in keys.items() if key}

    def list_neighbours(self, target: str) -> list[str]:
        """Returns the other targets that change the records of this one, such as the DELETE for the URL of a PUT."""
        return [name for name, place in self._places.items() if name != target and place == self._places.get(target)]

    def of_output(
        self,
        target: str,
        values: Mapping[str, str],
        body: bytes,
        age: Age,
        order_key: str | None = None,
        *,
        is_list: bool = False,
    ) -> list[Write]:
        """Returns the records that a delivery which is not stored yet would change at its target.

        With `is_list` its rows are part of a whole list.
        """
        if target not in self.targets:
            return []
        is_list = is_list or LISTED_KEY in values
        whole = body or None  # a preview leaves large bodies out
        return self.targets[target].list_writes(values, [body], age, order_key, is_list=is_list, whole=whole)

    def of_delivery(
        self, db: sqlite3.Connection, delivery: StoredDelivery, age: Age, wanted: Collection[str] = ()
    ) -> list[Write]:
        """Returns the records that a stored delivery or request changes at its target.

        With `wanted` it may leave out rows of other keys.
        """
        records = self.targets.get(follow_move(db, self.config, delivery.target))
        if records is None:
            return []
        is_list = LISTED_KEY in delivery.values
        writes = records.list_writes(
            delivery.values,
            _read_body(db, delivery),
            age,
            delivery.order_key,
            is_list=is_list,
            whole=delivery.content,
            wanted=wanted,
        )
        left_out = _read_left_out(db, delivery, records.list_key)
        return [write for write in writes if write.key not in left_out]


def _spell_cells(row: bytes, columns: Collection[str]) -> set[tuple[str, str]]:
    """Returns these columns with their values as texts, because `1` and `true` are equal in Python."""
    return {(name.lower(), repr(value)) for name, value in _decode_row(row).items() if name.lower() in columns}


def _digest_content(placeholders: str, body: bytes) -> str:
    return blake2b(placeholders.encode() + body, digest_size=12).hexdigest()


def _read_body(db: sqlite3.Connection, delivery: StoredDelivery) -> Iterable[bytes]:
    """Yields the pieces of a body. Raises OSError or StoreError if it is pruned or damaged."""
    if delivery.body_file is not None:
        yield from file_of(db, delivery.body_file).pieces()
    elif delivery.content is None:
        raise FileNotFoundError("its body is deleted")
    else:
        yield delivery.content


def _read_left_out(db: sqlite3.Connection, whole: StoredDelivery, key: ListKey | None) -> set[str]:
    """Returns the keys of the groups of rows that the delivery of a complete list has skipped, because they had too few
    rows. Each such group has a delivery of its own.

    A list whose rows have keys writes them all.
    """
    if DELETED_KEY not in whole.values or key is None or key.fields:
        return set()
    query = "SELECT id, round FROM delivery WHERE message = ? AND +target = ? AND +id > ? ORDER BY +id"
    rounds = dict(db.execute(query, (whole.message, whole.target, whole.row)).fetchall())
    before_next_round = takewhile(lambda row: not rounds[row], rounds)
    groups = read_deliveries(db, list(before_next_round))
    return {f"={scope}" for group in groups for scope in key.read_scopes([group.content or b""])}


def _list_rows(body: bytes, joined: DeliveryRows | None, age: Age) -> list[tuple[bytes, Age]]:
    """Returns the rows of a body that go to the target, with their ages. Any body but a JSON list is one row."""
    rows = [body]
    with suppress(ValueError, RecursionError):
        table = {"rows": _decode_rows(body)} if body.lstrip().startswith(b"[") else _decode_table(body)
        if table.keys() == {"rows"}:
            rows = list(map(bytes, table["rows"]))
    if joined is None or joined.layout is None or len(rows) != len(joined.index_steps):
        return [(row, age) for row in rows]
    numbers = list(accumulate(joined.index_steps))
    return [(rows[at], (*age[:-1], numbers[at])) for at in joined.sent_positions()]
