"""Adds copies of each `[[test]]` that expect something slightly different. A comparison that has become weaker passes
such a copy."""

import tomllib
from collections.abc import Iterator, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any

from esb.config.toml.writer import format_value


def add_wrong_tests(folder: Path) -> None:
    """The tests of `esb test --generate` get no copies: they are many, alike, and retry for days."""
    written = (file for file in folder.glob("tests/*.toml") if not file.name.endswith("-faults.toml"))
    for file in (*folder.glob("routes.toml"), *written):
        text = file.read_text()
        for test in tomllib.loads(text, parse_float=Decimal).get("test", ()):
            for change, expect in _list_changes(test.get("expect", {})):
                wrong = {**test, "name": f"{test['name']} ({change})", "expect": expect}
                text += "\n[[test]]\n" + "".join(f"{key} = {format_value(value)}\n" for key, value in wrong.items())
        file.write_text(text)


def _list_changes(expect: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for key, value in expect.items():
        for change, wrong in _vary(key, value):
            yield f"{key}: {change}", {**expect, key: wrong}


def _vary(key: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Other values for a key of `expect`. In a table or a list the first value is changed."""
    match value:
        case {"file": str()} if key in ("bodies", "reply"):
            yield "exact", {**value, "exact": True}
        case {"body": body} if key == "reply":
            yield from ((change, {**value, "body": wrong}) for change, wrong in _vary(key, body))
        case dict() if value:
            name, first = next(iter(value.items()))
            yield from ((change, {**value, name: wrong}) for change, wrong in _vary(key, first))
        case [first, *rest]:
            yield from ((change, [wrong, *rest]) for change, wrong in _vary(key, first))
        case bool():
            yield "opposite", not value
        case int() | Decimal():
            yield "one more", value + 1
            if key == "bodies":
                yield "as a text", str(value)
        case str() if key == "holds":
            yield "opposite", f"!({value})"
        case str() if key in ("state", "ends"):
            yield "another state", "expired" if value == "dead" else "dead"
        case str() if key in ("bodies", "reply", "dropped"):
            yield "other case", value.swapcase()
            yield "line end", value + "\n"
