"""Formats a value for a template, and escapes it for a URL, a header, HTML, a file name or a topic."""

import html
import json
import re
from datetime import date, timedelta
from decimal import Decimal
from typing import Any
from urllib.parse import quote as percent

from esb.errors import ExpressionError
from esb.expressions.library.conversions import to_string
from esb.expressions.values import Optional, describe_value
from esb.message.values.written_values import refuse_misread_numbers
from esb.message.xml.element_text import element_text

_FORBIDDEN = frozendict({"header": "\r\n\0", "file": "/\\\0", "topic": "/+#\0"})
_READ_BY_PROGRAMS = ("url", "header", "json", "filter")
"""Places whose receiver may read a number. A name or a key is only compared."""
_PLACES = frozendict({"header": "a header", "file": "a file's name", "topic": "one level of a topic"})
_ESCAPED_BYTE = re.compile(r"\\x[89a-f][0-9a-f]")
"""The form in which a source gives a byte of a name that is not UTF-8."""


def require_value(value: Any, text: str, offset: int = 0) -> Any:
    """Returns the value of a placeholder, unwrapped from an optional. Raises ExpressionError for null and none."""
    if type(value) is Optional:
        value = value.value if value.has_value else None
    if type(value) is dict:
        value = element_text(value)
    if value is None:
        raise ExpressionError(
            f"{{{text:.60}}} is null, and a template needs a value",
            code="M261",
            text=text,
            offset=offset,
            place=text[:80],
        )
    return value


def placeholder_text(value: Any, quote: str | None, text: str, offset: int = 0) -> str:
    """Returns the escaped text of a value. Raises ExpressionError for null, lists, maps and forbidden characters."""
    value = require_value(value, text, offset)
    if not isinstance(value, (str, bool, int, float, Decimal, bytes, date, timedelta)):
        raise ExpressionError(
            f"{{{text:.60}}} is {describe_value(value)}: it cannot be used in a string",
            code="M261",
            text=text,
            offset=offset,
            place=text[:80],
        )
    if quote in _READ_BY_PROGRAMS:
        refuse_misread_numbers(value, f"{{{text:.60}}}")
    if isinstance(value, float):
        digits = repr(float(value))
        if "e" in digits:
            value = Decimal(digits)  # a receiver expects no exponent
    try:
        return escape(str(to_string(value)), quote, text, offset)
    except ExpressionError as error:
        error.text = text
        error.offset = offset
        raise


def escape(raw: str, quote: str | None, text: str, offset: int = 0) -> str:
    """Escapes a text. `url` percent-encodes, `html` writes entities, `json` backslashes. `header`, `file`, `folder`
    and `topic` raise ExpressionError for special characters."""
    if quote is None:
        return raw
    if quote == "url":
        return percent(raw, safe="")
    if quote == "html":
        return html.escape(raw)
    if quote == "filter":
        return _escape_for_filter(raw, text, offset)
    if quote == "json":
        return json.dumps(raw, ensure_ascii=False)[1:-1]
    if quote == "folder":
        levels = filter(None, raw.split("/")) if text.strip() == "source.folder" else [raw]
        return "/".join(escape(level, "file", text, offset) for level in levels)
    bad = next((letter for letter in raw if letter in _FORBIDDEN[quote]), None)
    if bad is None and quote == "file" and (not raw or raw[0] in ".-"):
        bad = raw[:1]
    if bad is not None or (quote == "topic" and not raw):
        shown = f"holds {bad!r}" if bad and bad in _FORBIDDEN[quote] else f"begins with {bad!r}"
        byte = _ESCAPED_BYTE.search(raw) if bad == "\\" else None
        if byte:
            shown = f"holds {byte[0]}, which stands for a byte that is not UTF-8"
        raise ExpressionError(
            f"{{{text:.60}}} {shown if raw else 'is empty'}: it cannot be used in {_PLACES[quote]}",
            code="M262",
            text=text,
            offset=offset,
            place=text[:80],
        )
    return raw


def _escape_for_filter(raw: str, text: str, offset: int) -> str:
    """Escapes a value for an LDAP search filter. Raises ExpressionError for an empty value, which would turn
    `(cn={name}*)` into a search for everybody.
    """
    if not raw.strip():
        message = f"{{{text:.60}}} is empty: it cannot be used in a filter"
        raise ExpressionError(message, code="M262", text=text, offset=offset, place=text[:80])
    return "".join(f"\\{ord(letter):02x}" if letter in "\\*()\0=<>~: " else letter for letter in raw)
