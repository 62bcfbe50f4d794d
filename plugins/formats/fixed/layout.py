"""Reads the layout of a fixed-width file: names and widths of its fields, from a TOML file beside the configuration."""

import tomllib
from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec import Struct

from esb import OptionError


class Field(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One field of a line of fixed width, as the layout file describes it.

    `width` counts characters, or bytes with the option `count`. `places` of a decimal are implied: `001050` with 2
    is 10.50; without them the point is written. `pad` fills a value up, on the side away from where it is aligned.
    """

    name: str
    width: int
    type: Literal["text", "int", "decimal"] = "text"
    places: int | None = None
    pad: str = ""
    align: Literal["left", "right", ""] = ""

    @property
    def is_right_aligned(self) -> bool:
        """Whether values are at the right end of the field. This is the default for numbers."""
        return self.align == "right" or (not self.align and self.type != "text")

    @property
    def fill_character(self) -> str:
        """The character that fills a field up. By default zeros before numbers, else spaces."""
        return self.pad or ("0" if self.type != "text" and self.is_right_aligned else " ")


class Record(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One kind of line in a layout, with its fields. `begins` is the prefix that identifies it."""

    field: list[Field]
    begins: str = ""

    @property
    def width(self) -> int:
        """The width of the whole line."""
        return sum(field.width for field in self.field)


class _File(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The content of a layout file: the fields of a single kind of line, or several named kinds."""

    field: list[Field] = []
    record: dict[str, Record] = {}


def read_layout(path: Path) -> dict[str, Record]:
    """Reads and checks a layout file, and returns its kinds of lines by name. Raises OptionError.

    The name is "" when the file has only [[field]].
    """
    try:
        given = tomllib.loads(path.read_text("utf-8-sig"))
        file = msgspec.convert(given, _File)
    except (tomllib.TOMLDecodeError, UnicodeError, msgspec.ValidationError) as error:
        raise _layout_error(path, str(error).replace("Object", "A section or { ... }")) from error
    if bool(file.field) == bool(file.record):
        raise _layout_error(path, "it must have either [[field]] or [record.NAME]")
    records = file.record or {"": Record(field=file.field)}
    for name, record in records.items():
        _check_record(path, name, record)
    prefixes = [record.begins for record in records.values()]
    if len(records) > 1 and any(
        one.startswith(other) for index, one in enumerate(prefixes) for at, other in enumerate(prefixes) if index != at
    ):
        raise _layout_error(path, "the records are told apart by begins, and two begin alike")
    return records


def _check_record(path: Path, name: str, record: Record) -> None:
    names = [field.name for field in record.field if field.name]
    doubled = next((name for name in names if names.count(name) > 1), None)
    if doubled is not None or (name and "record" in names):
        raise _layout_error(path, f'two fields are named "{doubled or "record"}"')
    for field in record.field:
        if field.width < 1 or len(field.pad) > 1 or (field.places is not None and not 0 <= field.places <= 30):
            raise _layout_error(
                path, f'field "{field.name}": width must be 1 or more, pad one character, and places at most 30'
            )
        if field.places is not None and field.type != "decimal":
            raise _layout_error(path, f'field "{field.name}": places are for type = "decimal"')


def _layout_error(path: Path, problem: Any) -> OptionError:
    return OptionError("layout", f"{path.name}: {problem}", "esb docs fixed-width shows a layout", code="E385")
