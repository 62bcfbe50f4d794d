"""Converts the headers and media types from a plugin or a step to strings, which the store and all protocols need."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

import msgspec
from msgspec.structs import force_setattr

from esb.message.values.scalar_format import spell_moment, spell_number


def header_text(value: object) -> str:
    r"""Converts a header's value to a string, as expressions write it.

    That gives `2`, `true`, a time by RFC 3339, and JSON for a list or a map. None gives "". Bytes are read as UTF-8,
    with `\xNN` for other bytes.
    """
    if value is None:
        return ""
    if isinstance(value, (bytes, bytearray, memoryview)):
        return str(value, "utf-8", "backslashreplace")
    if isinstance(value, (date, timedelta)):
        return spell_moment(value)
    with suppress(TypeError, ValueError):  # for example NaN, which gets Python's own text
        if isinstance(value, (bool, list, tuple, dict)):
            return msgspec.json.encode(value, enc_hook=str).decode()
        if isinstance(value, (int, float, Decimal)):
            return spell_number(value)
    return (value if isinstance(value, str) else str(value)).encode("utf-8", "backslashreplace").decode()


def header_texts(headers: Any) -> dict[str, str]:
    """Converts a map or a list of pairs to headers whose names and values are strings. A value of None is left out."""
    return {header_text(name): header_text(value) for name, value in dict(headers or ()).items() if value is not None}


def are_texts(headers: Mapping[str, str], media_type: str) -> bool:
    """Whether all names, all values and the media type are texts that UTF-8 can hold."""
    try:
        "".join((media_type, *headers, *headers.values())).encode()
    except AttributeError, TypeError, UnicodeEncodeError:
        return False
    return True


def set_texts(new: Any) -> None:
    """Converts the `headers` and the `media_type` of a frozen Struct to strings, in place, while it is being
    constructed.
    """
    if not are_texts(new.headers, new.media_type):
        force_setattr(new, "headers", header_texts(new.headers))
        force_setattr(new, "media_type", header_text(new.media_type))
