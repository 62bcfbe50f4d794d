"""Reads and writes records by their copybook. Every error names the field, and the byte when reading."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from functools import reduce
from typing import Any, Final, NoReturn

from esb_plugins.formats.copybook.layout import FILLER, Item
from esb_plugins.formats.copybook.numbers import InvalidNumber, NumberFormat

from esb import DecodeError, EncodeError, Program, time_of

_CONTROL_CHARACTER: Final = re.compile("[\x80-\x9f]")

_Groups = tuple[Mapping[str, Any], ...]
"""The row, and the groups in it down to the current one."""


class RecordFormat:
    """Reads and writes records of one layout.

    `conditions` select a redefinition by the name of its item. `format_name` converts the names of the copybook to
    names in the tree. `blank_is_null`: a zoned number that consists of blanks is null.
    """

    def __init__(
        self,
        record: Item,
        encoding: str,
        numbers: NumberFormat,
        conditions: Mapping[str, Program],
        format_name: Callable[[str], str],
        blank_is_null: bool,
    ) -> None:
        self._record = record
        self._encoding = encoding
        self._numbers = numbers
        self._conditions = conditions
        self._format_name = format_name
        self._blank_is_null = blank_is_null
        self._space = " ".encode(encoding)
        self._is_iso = encoding.startswith("iso8859")

    def read(self, data: bytes, offset: int) -> tuple[dict[str, Any], int]:
        """The first row in the data, and its length in bytes. `offset` is the position of the data in the whole
        body."""
        row: dict[str, Any] = {}
        return row, self._read_group(self._record, data, 0, row, _Position((row,), offset, "body"))

    def read_valid_fields(self, data: bytes) -> dict[str, Any]:
        """Reads data that may be a record of another layout. A field whose bytes are not valid is null."""
        row: dict[str, Any] = {}
        with suppress(DecodeError):  # the fields behind an invalid count have no known position
            self._read_group(self._record, data, 0, row, _Position((row,), 0, "body", skips_faults=True))
        return row

    def _read_group(self, group: Item, data: bytes, at: int, fields: dict[str, Any], place: _Position) -> int:
        for item in group.children:
            selected = self._select(item, place) if item.redefinitions else item
            end = self._read_item(selected, data, at, fields, place)
            at = at + item.shared_size if item.redefinitions else end
        return at

    def _select(self, item: Item, place: _Position) -> Item:
        """Chooses among an item and its redefinitions: the one whose condition is true, else the first that has a
        name.
        """
        scope = {"body": place.groups[0], "item": place.groups[-1]}
        for other in item.redefinitions:
            for name in dict.fromkeys((other.name, *other.names)):
                if name in self._conditions and self._conditions[name].evaluate(scope) is True:
                    return other
        free = (one for one in item.redefinitions if one.names and self._conditions.keys().isdisjoint(one.names))
        return item if item.names else next(free, item)

    def _read_filler(self, item: Item, data: bytes, at: int, fields: dict[str, Any], place: _Position) -> int:
        """Adds the named fields below a FILLER to the group around it. With OCCURS each of them is a list."""
        count = 1 if item.max_count is None else self._count_occurrences(item, at, place)
        if item.kind != "group":
            if at + count * item.size > len(data):
                raise place.for_field(FILLER).error("the record ends in the middle of a field", at, "M387")
            return at + count * item.size
        if item.max_count is None:
            return self._read_group(item, data, at, fields, place)
        occurrences = []
        for _ in range(count):
            occurrence, at = self._read_value(item, data, at, place)
            occurrences.append(occurrence)
        for name in map(self._format_name, item.names):
            if not occurrences or any(name in one for one in occurrences):
                fields[name] = [one.get(name) for one in occurrences]
        return at

    def _read_item(self, item: Item, data: bytes, at: int, fields: dict[str, Any], place: _Position) -> int:
        if item.name == FILLER:
            return self._read_filler(item, data, at, fields, place)
        name = self._format_name(item.name)
        if item.max_count is None and item.kind == "group":
            inner = fields[name] = {}  # conditions and counts can name the fields of a group that is not complete
            return self._read_group(item, data, at, inner, place.for_field(name).for_group(inner))
        if item.max_count is None:
            value, end = self._read_value(item, data, at, place.for_field(name))
        else:
            value = []
            end = at
            for index in range(self._count_occurrences(item, at, place.for_field(name))):
                occurrence, end = self._read_value(item, data, end, place.for_field(f"{name}[{index}]"))
                value.append(occurrence)
        fields[name] = value
        return end

    def _count_occurrences(self, item: Item, at: int, place: _Position) -> int:
        """How often an item occurs. With OCCURS DEPENDING ON, another item holds the count."""
        if not item.count_item:
            return item.max_count or 0
        count = self._find_count(item, place.groups)
        if not isinstance(count, int) or not (item.min_count or 0) <= count <= (item.max_count or 0):
            message = f"{item.count_item} is {count}, and {item.name} occurs {item.min_count} to {item.max_count} times"
            raise place.error(message, at, "M387")
        return count

    def _find_count(self, item: Item, groups: _Groups) -> Any:
        """The value that OCCURS depends on, from the nearest group that has it; None when there is none."""
        path = [name for name in (*reversed(item.count_groups), item.count_item) if name != self._record.name]
        found = (reduce(_find_value, map(self._format_name, path), group) for group in reversed(groups))
        return next((count for count in found if count is not None), None)

    def _read_value(self, item: Item, data: bytes, at: int, place: _Position) -> tuple[Any, int]:
        if item.kind == "group":
            fields: dict[str, Any] = {}
            return fields, self._read_group(item, data, at, fields, place.for_group(fields))
        try:
            return self._read_field(item, data, at, place)
        except DecodeError:
            if not place.skips_faults:
                raise
            return None, at + item.size

    def _read_field(self, item: Item, data: bytes, at: int, place: _Position) -> tuple[Any, int]:
        end = at + item.size
        raw = data[at:end]
        if len(raw) < item.size:
            raise place.error("the record ends in the middle of a field", at, "M387")
        if item.kind == "text":
            text = raw.decode(self._encoding, "replace")
            if "\ufffd" in text:
                raise place.error(f"not {self._encoding}", at, "M213")
            if self._is_iso and _CONTROL_CHARACTER.search(text):
                message = (
                    f"the field has characters of Windows, which {self._encoding} lacks. Write for example encoding = "
                    '"windows-1252"'
                )
                raise place.error(message, at, "M213")
            return (text.lstrip(" ") if item.right_aligned else text.rstrip(" ")), end
        if self._blank_is_null and item.kind == "zoned" and raw == self._space * item.size:
            return None, end
        if item.blank_when_zero and raw == self._space * item.size:
            raw = self._numbers.write(0, item)
        try:
            return self._numbers.read(raw, item), end
        except ValueError as error:
            reason = f" ({error})" if isinstance(error, InvalidNumber) and error.args else ""
            raise place.error(f"no {item.kind} number: {raw.hex()[:40]}{reason}", at, "M388") from None

    def write(self, row: Mapping[str, Any], place: str) -> bytes:
        """The bytes of a row. Raises EncodeError for a field that is missing, unknown or does not fit."""
        record = bytearray()
        self._write_group(self._record, row, record, place, ())
        return bytes(record)

    def _write_group(self, group: Item, row: Any, record: bytearray, place: str, groups: _Groups) -> None:
        if not isinstance(row, Mapping):
            _refuse("an object belongs here", place)
        known: set[str] = set()
        groups = (*groups, row)
        for item in group.children:
            given = self._find_given(item, row, place) if item.redefinitions else item
            known.update(map(self._format_name, given.names))
            start = len(record)
            (self._write_filler if given.name == FILLER else self._write_item)(given, row, record, place, groups)
            if item.redefinitions:
                record += self._space * (start + item.shared_size - len(record))
        unexpected = next(
            (key for key in row if key not in known and not (group.name == FILLER and row[key] is None)), None
        )
        if unexpected is not None:
            _refuse(f"the copybook has no {unexpected!r:.40} here", place, "M228")

    def _find_given(self, item: Item, row: Mapping[str, Any], place: str) -> Item:
        """Chooses among an item and its redefinitions the one whose fields the row has, for writing. A field with a
        value goes before one with null.
        """
        items = (item, *item.redefinitions)
        names = [name for one in items for name in one.names if self._format_name(name) in row]
        names = [name for name in names if row[self._format_name(name)] is not None] or names[:1]
        given = next((one for one in items if set(names) <= set(one.names)), None)
        return given or _refuse(f"{' and '.join(names)} share one place", place)

    def _write_filler(self, item: Item, row: Mapping[str, Any], record: bytearray, place: str, groups: _Groups) -> None:
        fields = {name: row[name] for name in map(self._format_name, item.names) if name in row}
        occurrences: Sequence[Mapping[str, Any]] = [fields]
        if item.max_count is not None:
            for name, values in fields.items():
                self._check_list(item, values, f"{place}.{name}", groups)
            count = self._count_to_write(item, place, groups)
            occurrences = [{name: values[at] for name, values in fields.items()} for at in range(count)]
        for occurrence in occurrences:
            if item.kind == "group":
                self._write_group(item, occurrence, record, place, groups)
            else:
                record += self._space * item.size

    def _count_to_write(self, item: Item, place: str, groups: _Groups) -> int:
        count = self._find_count(item, groups) if item.count_item else item.max_count
        if not isinstance(count, (int, Decimal)) or not (item.min_count or 0) <= count <= (item.max_count or 0):
            _refuse(
                f"{item.count_item} is {count}, and {item.name} occurs {item.min_count} to {item.max_count} times",
                place,
            )
        return int(count)

    def _check_list(self, item: Item, values: Any, place: str, groups: _Groups) -> None:
        count = self._count_to_write(item, place, groups)
        if not isinstance(values, list) or len(values) != count:
            _refuse(f"a list of {count} belongs here", place)

    def _write_item(self, item: Item, row: Mapping[str, Any], record: bytearray, place: str, groups: _Groups) -> None:
        name = self._format_name(item.name)
        place = f"{place}.{name}"
        if name not in row:
            _refuse("the field is missing, and the copybook has it", place, "M228")
        if item.max_count is None:
            self._write_value(item, row[name], record, place, groups)
            return
        values = row[name]
        self._check_list(item, values, place, groups)
        for index, value in enumerate(values):
            self._write_value(item, value, record, f"{place}[{index}]", groups)

    def _write_value(self, item: Item, value: Any, record: bytearray, place: str, groups: _Groups) -> None:
        day = time_of(value)
        if type(day) is date:
            value = _spell_day(day, item)
        if item.kind == "group":
            self._write_group(item, value, record, place, groups)
        elif item.kind == "text":
            record += self._encode_text(item, value, place)
        elif (value is None and self._blank_is_null and item.kind == "zoned") or (
            item.blank_when_zero and value == 0 and not self._blank_is_null
        ):
            record += self._space * item.size
        else:
            try:
                record += self._numbers.write(value, item)
            except (InvalidNumber, OverflowError) as error:
                _refuse(str(error), place)

    def _encode_text(self, item: Item, value: Any, place: str) -> bytes:
        if not isinstance(value, str):
            _refuse(f"a string belongs here, not {value!r:.40}", place)
        try:
            data = value.encode(self._encoding)
        except UnicodeEncodeError as error:
            _refuse(f"U+{ord(value[error.start]):04X} is not in {self._encoding}", place, "M225")
        if len(data) > item.size:
            _refuse(f"the value is too long: {len(data)} bytes in a field of {item.size}", place)
        return data.rjust(item.size, self._space) if item.right_aligned else data.ljust(item.size, self._space)


@dataclass(eq=False, repr=False)
class _Position:
    """The position while reading: the row and the group read so far, and the field path for errors."""

    groups: _Groups
    offset: int
    path: str
    skips_faults: bool = False

    def for_field(self, name: str) -> _Position:
        return _Position(self.groups, self.offset, f"{self.path}.{name}", self.skips_faults)

    def for_group(self, group: dict[str, Any]) -> _Position:
        return _Position((*self.groups, group), self.offset, self.path, self.skips_faults)

    def error(self, message: str, at: int, code: str) -> DecodeError:
        where = self.offset + at
        message = f"{self.path.removeprefix('body.')}: {message} (byte {where})"
        return DecodeError(message, code=code, offset=where, place=self.path)


def _find_value(tree: Any, name: str) -> Any:
    """The first value with this name, in any group; None when there is none."""
    if not isinstance(tree, Mapping):
        return None
    if name in tree:
        return tree[name]
    return next((found for value in tree.values() if (found := _find_value(value, name)) is not None), None)


def _spell_day(day: date, item: Item) -> str | int:
    """Formats a day for a field: `2026-12-24` in a text that has room for it, else `20261224`."""
    digits = day.isoformat().replace("-", "")
    if item.kind != "text":
        return int(digits)
    return day.isoformat() if item.size >= len(day.isoformat()) else digits


def _refuse(message: str, place: str, code: str = "M389") -> NoReturn:
    raise EncodeError(message, code=code, place=place[:200])
