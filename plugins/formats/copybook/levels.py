"""Chooses the 01 level of each record, for files with several kinds of records."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from esb_plugins.formats.copybook.layout import Item
from esb_plugins.formats.copybook.records import RecordFormat
from msgspec.structs import replace

from esb import DecodeError, EncodeError, MissingField, Program

LEVEL_FIELD: Final = "record"
"""The field of a row that names its level, if there are several."""


class Levels:
    """The 01 levels that a file uses. They share their bytes, as the items of a REDEFINES do.

    The first level whose condition is true reads a record. The only level without a condition reads all others.
    """

    def __init__(
        self,
        items: Sequence[Item],
        conditions: Mapping[str, Program],
        format_of: Callable[[Item], RecordFormat],
        format_name: Callable[[str], str],
    ) -> None:
        self.items = items
        self.without_condition = [item for item in items if item.name not in conditions]
        self._names = {item.name: format_name(item.name) for item in items}
        self._formats = {format_name(item.name): format_of(item) for item in items}
        self._tests = [
            (item, conditions[item.name], format_of(_tested_part(item, conditions[item.name], format_name)))
            for item in items
            if item.name in conditions
        ]

    def choose(self, data: bytes, offset: int) -> Item:
        """Returns the level of the record at the beginning of the data. Raises DecodeError if it has none."""
        for item, condition, tested_part in self._tests:
            with suppress(MissingField):  # the bytes of that field are not valid in this level
                if condition.evaluate({"body": tested_part.read_valid_fields(data)}) is True:
                    return item
        if len(self.without_condition) == 1:
            return self.without_condition[0]
        message = f"no condition in when chooses one of {', '.join(self._names)} for the record (byte {offset})"
        raise DecodeError(message, code="M387", offset=offset)

    def read(self, item: Item, data: bytes, offset: int) -> tuple[dict[str, Any], int]:
        """Reads the first record in the data by this level. Returns its row and its length in bytes."""
        name = self._names[item.name]
        row, length = self._formats[name].read(data, offset)
        return (row if len(self.items) == 1 else {LEVEL_FIELD: name, **row}), length

    def write(self, row: Any, place: str) -> bytes:
        """Writes a row by the level that it names. Raises EncodeError."""
        if len(self.items) == 1:
            return next(iter(self._formats.values())).write(row, place)
        name = row.get(LEVEL_FIELD) if isinstance(row, Mapping) else None
        if not isinstance(name, str) or name not in self._formats:
            message = f"the field {LEVEL_FIELD} must be one of {', '.join(self._formats)}"
            raise EncodeError(message, code="M228", place=f"{place}.{LEVEL_FIELD}")
        return self._formats[name].write({key: value for key, value in row.items() if key != LEVEL_FIELD}, place)


def _tested_part(level: Item, condition: Program, format_name: Callable[[str], str]) -> Item:
    """The level up to the last field that its condition names, so that a test need not read the whole record."""
    ends = [
        end
        for end, child in enumerate(level.children, 1)
        for item in (child, *child.redefinitions)
        if any(format_name(name) in condition.text for name in item.names)
    ]
    return replace(level, children=level.children[: max(ends, default=None)])
