"""Reads and writes one line of fixed width without loss. Errors name the line or the row, and the field."""

import re
from collections.abc import Mapping
from datetime import date
from decimal import Decimal
from typing import Any, Final, NoReturn

from esb_plugins.formats.fixed.layout import Field, Record
from esb_plugins.formats.fixed.records import TextForm
from esb_plugins.formats.scalars import encode_value, spell_scalar

from esb import DecodeError, EncodeError, GuessedRows, note_guess, shown, time_of

_NUMBER: Final = re.compile(r"([+-]?)(\d+)(?:\.(\d+))?([+-]?)", re.ASCII)
_SAFE_DIGITS: Final = 18
"""Every integer with so many digits fits into 64 bits."""


def read_line(
    text: str, line: int, records: Mapping[str, Record], form: TextForm, pad: bool, *, has_end: bool = True
) -> dict[str, Any]:
    """Parses one line of fixed width to a row, by the kind of record that it begins as. Raises DecodeError.

    `text` is in the units of the form. With `pad` the blanks at its end may be missing.
    """
    name, record = next(
        ((name, record) for name, record in records.items() if text.startswith(record.begins)), ("", None)
    )
    if record is None:
        begins = ", ".join(f'"{form.from_units(record.begins)}"' for record in records.values())
        raise DecodeError(
            f"line {line} begins as no record of the layout. The records begin with {begins}", code="M387", line=line
        )
    if len(text) != record.width and not (pad and len(text) < record.width):
        message = f"line {line} has {len(text)} {form.unit}, but the layout has {record.width}"
        raise DecodeError(message, code="M387", line=line)
    row: dict[str, Any] = {"record": name} if name else {}
    at = 0
    is_bytes = form.counts_bytes
    for field in record.field:
        if field.name:
            value = text[at : at + field.width]
            row[field.name] = _parse_field(_decode_field(value, form, field, line) if is_bytes else value, field, line)
        at += field.width
    if len(text) < record.width and not has_end:
        _check_short_end(text, line, record)
    return row


def _check_short_end(text: str, line: int, record: Record) -> None:
    """Checks a short last line without its line end, which has either lost blanks or is cut off.

    Raises DecodeError if it ends within a value that is aligned to the right, which has no blanks behind it. Otherwise
    it notes the guess that the line is complete.
    """
    end = 0
    for field in record.field:
        start, end = end, end + field.width
        if field.name and field.is_right_aligned and len(text) < end and text[start:].strip():
            message = f"line {line} ends within {field.name} and has no line end. The file seems to be cut off"
            raise DecodeError(message, code="M388", line=line, place=f"body.{field.name}")
    meaning = "a short last line without a line end is taken as complete"
    remedy = "get the whole file, or let its sender end the last line, rename the file or send a trigger file"
    note_guess(meaning, remedy, is_notice=True, rows=GuessedRows(is_misread=True, proof="complete"))


def _decode_field(units: str, form: TextForm, field: Field, line: int) -> str:
    try:
        return form.from_units(units)
    except UnicodeDecodeError:
        message = f'line {line}: {field.name} ends within a character. Check whether count = "bytes" is right'
        raise DecodeError(message, code="M388", line=line, place=f"body.{field.name}") from None


def _parse_field(text: str, field: Field, line: int) -> Any:
    value = text.lstrip(field.fill_character) if field.is_right_aligned else text.rstrip(field.fill_character)
    if field.type == "text":
        return value
    if not text.strip():
        return None
    if len(text) < field.width and field.is_right_aligned and text[0] == "0" and text[1:2].isdigit():
        message = f"line {line} ends within the number {field.name}"
        raise DecodeError(message, code="M388", line=line, place=f"body.{field.name}")
    match = _NUMBER.fullmatch(text.strip() if field.fill_character in "0 " else value.strip())
    if match is None or (match[1] and match[4]) or (match[3] and (field.type == "int" or field.places is not None)):
        message = f"line {line}: {field.name} must be {'an integer' if field.type == 'int' else 'a number'}"
        raise DecodeError(f"{message}: {shown(text, field.name)}", code="M388", line=line, place=f"body.{field.name}")
    digits = match[2] + (match[3] or "")
    places = len(match[3] or "") if field.places is None else field.places
    sign = "-" if "-" in (match[1], match[4]) else ""
    if field.type == "int" and len(digits.lstrip("0")) <= _SAFE_DIGITS:
        return int(sign + digits)
    return Decimal(f"{sign}{digits}e-{places}") if places else Decimal(sign + digits)


def write_line(row: Mapping[str, Any], records: Mapping[str, Record], form: TextForm, place: str) -> str:
    """Formats a row as a line of fixed width, with one character for each byte if the widths count bytes.

    Raises EncodeError for a missing, unknown or too long field.
    """
    name = row.get("record", "") if "" not in records else ""
    if name not in records:
        raise EncodeError(
            f"the field record must name one of {', '.join(records)}", code="M389", place=f"{place}.record"
        )
    record = records[name]
    known = {field.name for field in record.field} | ({"record"} if name else set())
    unexpected = next((key for key in row if key not in known), None)
    if unexpected is not None:
        raise EncodeError(
            f"the layout has no field {unexpected!r:.40}", code="M228", place=f"{place}.{unexpected}"[:100]
        )
    line = "".join(_format_field(row, field, form, f"{place}.{field.name}") for field in record.field)
    if not line.startswith(record.begins):
        begins = form.from_units(record.begins)
        raise EncodeError(f'the record {name} must begin with "{begins}"', code="M389", place=place)
    return line


def _format_field(row: Mapping[str, Any], field: Field, form: TextForm, place: str) -> str:
    if not field.name:
        return " " * field.width
    if field.name not in row:
        raise EncodeError("the field is missing, and the layout has it", code="M228", place=place)
    value = row[field.name]
    if value is None:
        return " " * field.width
    is_narrow = field.type == "int" or (field.type == "text" and field.width < len("2026-12-24"))
    if is_narrow:
        day = time_of(value)
        if type(day) is date:
            digits = day.isoformat().replace("-", "")
            value = int(digits) if field.type == "int" else digits
    text = _format_text(value, place) if field.type == "text" else _format_digits(value, field, place)
    if form.counts_bytes:
        text = encode_value(text, form.encoding, place).decode("latin-1")  # one character for each byte
    if len(text) > field.width:
        raise EncodeError(
            f"the value is too long: {len(text)} {form.unit} in a field of {field.width}", code="M389", place=place
        )
    if field.type != "text" and field.fill_character == "0" and text.startswith("-"):
        return "-" + text[1:].rjust(field.width - 1, "0")
    return (
        text.rjust(field.width, field.fill_character)
        if field.is_right_aligned
        else text.ljust(field.width, field.fill_character)
    )


def _format_text(value: Any, place: str) -> str:
    if isinstance(value, str):
        if "\n" in value or "\r" in value:
            raise EncodeError("there is a line break in a field, which would end the record", code="M225", place=place)
        if "\x1a" in value:
            raise EncodeError(
                "there is a Ctrl-Z in a field, which readers take for the end of the file", code="M225", place=place
            )
        return value
    try:
        return spell_scalar(value)
    except ValueError, AttributeError:
        raise EncodeError(f"a field holds no {type(value).__name__}", code="M227", place=place) from None


def _format_digits(value: Any, field: Field, place: str) -> str:
    if isinstance(value, bool) or not isinstance(value, (int, Decimal)):
        _refuse_value(value, place)
    text = _format_text(value, place)
    if field.type == "decimal" and field.places is None:
        return text
    places = field.places or 0
    whole, _, fraction = text.partition(".")
    if len(fraction.rstrip("0")) > places:
        raise EncodeError(
            f"the number has more than {places} decimal places. Round it before the write", code="M389", place=place
        )
    return whole + fraction.rstrip("0").ljust(places, "0")


def _refuse_value(value: Any, place: str) -> NoReturn:
    raise EncodeError(f"a number belongs here, not {type(value).__name__}", code="M389", place=place)
