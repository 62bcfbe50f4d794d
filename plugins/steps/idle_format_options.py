"""Finds the options of a format that have no effect beside the other keys of their `read` or `write`.

An option that belongs to the other step is found by `reading` and `writing` of the format's `Component`.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from esb import OptionError


def idle_option_warnings(format: str, given: Mapping[str, Any], *, is_read: bool) -> Iterator[OptionError]:
    """Yields W309 for each option of a `read` or `write` that has no effect.

    `given` are the keys of the step as they are written.
    """
    idle_options = _idle_in_read(format, given) if is_read else _idle_in_write(format, given)
    for name, reason in idle_options:
        if name in given:
            yield OptionError(
                name,
                f"it has no effect {reason}",
                f"remove {name}, or change the options that it depends on",
                code="W309",
            )


def _idle_in_read(format: str, given: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yields each format option that would have no effect in a `read` step, with the reason for the warning."""
    if format == "csv":
        yield from () if given.get("escape") else [("lone_escape", "without escape")]
        for name, kind in (("dates", "date"), ("true", "bool"), ("false", "bool")):
            if not given.get("shape") and kind not in given.get("types", {}).values():
                yield name, f'without a shape, or types = {{ COLUMN = "{kind}" }}'
        if given.get("formula") in ("quote", "refuse"):
            yield "formula", "with this value, which is for a write"
    if format == "xml" and not given.get("prefixes"):
        yield "namespaces", "on a read without prefixes = true"
    if format == "xml" and set(given.get("lossy", ())) - {"order"}:
        yield "lossy", 'on a read, except for "order"'
    if format == "hl7" and given.get("newline") != "\r":
        yield "newline", 'on a read, except for "\\r"'
    if format == "copybook" and given.get("ends") != "line":
        yield "short", 'without ends = "line"'
    if format in ("avro", "protobuf") and given.get("framing") != "registry":
        yield "registry", 'without framing = "registry"'


def _idle_in_write(format: str, given: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yields each option that would have no effect in this `write`, with the end of the warning's sentence."""
    if format == "fixed" and given.get("lines") is False:
        yield "newline", "with lines = false"
    if format == "copybook" and "0".encode(given.get("encoding", "cp037")) != b"0":
        yield "signs", "with an encoding of EBCDIC"
    if format == "xlsx" and {"decimal", "int"}.isdisjoint(given.get("types", {}).values()):
        yield "decimal", 'on a write without types = { COLUMN = "decimal" }'
    if format == "avro" and given.get("framing", "file") != "file":
        yield "packing", 'without framing = "file"'
    if format in ("avro", "protobuf") and given.get("framing") != "registry":
        yield "registry", 'without framing = "registry"'
