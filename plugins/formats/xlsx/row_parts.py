"""The bytes of one row of a split, and `NAME.bad.xlsx` with the rejected ones.

A part is a JSON object, which is small and can be edited in the quarantine. A faulty cell is an object in it.
"""

import re
from collections.abc import Sequence
from decimal import Decimal
from itertools import count
from typing import Any, Final

import msgspec
from esb_plugins.formats.xlsx.cells import Fault, cell_text
from esb_plugins.formats.xlsx.options import REJECTED_SHEET
from esb_plugins.formats.xlsx.table import UNNAMED
from esb_plugins.formats.xlsx.writer import SheetWriter, parse_moment

from esb import DecodeError, EncodeError, TimeText

_ENCODER: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=str)
_DECODER: Final = msgspec.json.Decoder(dict[str, Any], float_hook=Decimal)
_TIME: Final = r"(?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.(?!000)\d{3})?"
_MOMENT: Final = re.compile(rf"(?:19(?!00)|[2-9]\d)\d\d-\d\d-\d\d(?:T{_TIME})?|{_TIME}")
_MAX_REASON_CHARS: Final = 2000


def encode_row(values: dict[str, Any]) -> bytes:
    return _ENCODER.encode(values)


def decode_row(raw: bytes) -> dict[str, Any]:
    """The values of a part. Raises DecodeError."""
    try:
        values = _DECODER.decode(raw)
        return {
            name: msgspec.convert(cell, Fault) if type(cell) in (dict, list) else cell for name, cell in values.items()
        }
    except (ValueError, ArithmeticError, RecursionError, msgspec.MsgspecError) as error:
        message = f"a row of a workbook is a JSON object with one value for each column: {error}"
        raise DecodeError(message, code="M210") from None


def with_moments(values: dict[str, Any]) -> dict[str, Any]:
    """Marks the texts of a row that are spelled like dates or times as `TimeText`, and unmarks all others.

    The JSON of a part does not mark dates and times. This gives a row the same types before and after it was stored.
    """
    plain = ((name, str(value) if type(value) is TimeText else value) for name, value in values.items())
    return {name: TimeText(value) if _is_moment(value) else value for name, value in plain}


def _is_moment(value: Any) -> bool:
    try:
        return type(value) is str and bool(_MOMENT.fullmatch(value)) and parse_moment(value) is not None
    except EncodeError:
        return False


def format_rejected(rejected: Sequence[tuple[int | None, bytes, str]]) -> bytes:
    """A workbook with each rejected row, its line and its reason. Raises DecodeError or EncodeError for parts that are
    not rows of a workbook."""
    parts = [decode_row(raw) for _, raw, _ in rejected]
    columns = list(dict.fromkeys(name for values in parts for name in values))
    rows = []
    for (line, _, reason), values in zip(rejected, parts, strict=True):
        if UNNAMED in values:
            values[UNNAMED] = cell_text(values[UNNAMED])
        cells = map(with_moments(values).get, columns)
        rows.append([*cells, line, reason[:_MAX_REASON_CHARS]])
    endings = (f"_{number}" if number > 1 else "" for number in count(1))
    pairs = ([f"line{end}", f"reason{end}"] for end in endings)
    added = next(pair for pair in pairs if set(columns).isdisjoint(pair))
    return SheetWriter(REJECTED_SHEET, None).write([*columns, *added], rows)
