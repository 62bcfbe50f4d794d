"""Formats keys and values as TOML."""

import json
import re
from collections.abc import Iterator, Mapping
from datetime import date, time
from typing import Any, Final

from esb.config.toml.positions import KeyPath, Positions

_BARE: Final = re.compile(r"[A-Za-z0-9_-]+")


def format_key(name: str) -> str:
    """Returns a name as a TOML key, in quotes if it needs them."""
    return name if _BARE.fullmatch(name) else _format_text(name)


def format_value(value: Any) -> str:
    """Returns a value as TOML, on one line."""
    match value:
        case bool():
            return str(value).lower()
        case str():
            return _format_text(value)
        case list():
            return f"[{', '.join(map(format_value, value))}]"
        case Mapping():
            return f"{{ {', '.join(f'{format_key(key)} = {format_value(item)}' for key, item in value.items())} }}"
        case date() | time():
            return value.isoformat()
        case _:
            return str(value)


def format_document(values: Mapping[str, Any], model: Positions, path: KeyPath = ()) -> str:
    """Returns values as a whole TOML file, with headers for the first two levels. A deeper table has braces only if it
    has them in `model`: in a map they have a meaning.
    """
    tables = {key: value for key, value in values.items() if isinstance(value, Mapping) and len(path) < 2}
    lines = list(_format_pairs({key: value for key, value in values.items() if key not in tables}, model, path))
    header = [f"\n[{'.'.join(format_key(str(key)) for key in path)}]"] if path and (lines or not tables) else []
    inner = (format_document(value, model, (*path, key)) for key, value in tables.items())
    return "".join(f"{line}\n" for line in (*header, *lines)) + "".join(inner)


def _format_pairs(table: Mapping[str, Any], model: Positions, path: KeyPath) -> Iterator[str]:
    for key, value in table.items():
        if isinstance(value, Mapping) and value and not model.is_inline((*path, key)):
            yield from (f"{format_key(key)}.{pair}" for pair in _format_pairs(value, model, (*path, key)))
        else:
            yield f"{format_key(key)} = {_format_like(value, model, (*path, key))}"


def _format_like(value: Any, model: Positions, path: KeyPath) -> str:
    if isinstance(value, list):
        return f"[{', '.join(_format_like(item, model, (*path, at)) for at, item in enumerate(value))}]"
    if isinstance(value, Mapping):
        return f"{{ {', '.join(_format_pairs(value, model, path))} }}"
    return format_value(value)


def format_expression(text: str) -> str:
    """Returns an expression as a TOML string, in single quotes where they can hold it."""
    return f"'{text}'" if "'" not in text and text.isprintable() else format_value(text)


def _format_text(value: str) -> str:
    """A string, in single quotes if that avoids escapes."""
    if re.search(r'["\\]', value) and "'" not in value and value.isprintable():
        return f"'{value}'"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
