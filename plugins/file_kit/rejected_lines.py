"""Formats the rejected lines of a JSON Lines file as JSON Lines, so that the corrected file can be read again."""

from __future__ import annotations

import codecs
from collections.abc import Sequence

from esb_plugins.file_kit.new_names import fit_name


def is_json_lines(name: str) -> bool:
    """Whether a file has an ending of JSON Lines."""
    return name.lower().endswith((".jsonl", ".ndjson"))


def format_rejected_lines(name: str, rejected: Sequence[tuple[int | None, bytes, str]]) -> dict[str, bytes]:
    """`NAME.bad.jsonl` with the lines as they came, and `NAME.bad.jsonl.reason.txt` with their reasons."""
    stem, _, ending = name.rpartition(".")
    encoding = "utf-16" if rejected[0][1].startswith(codecs.BOM_UTF16) else "latin-1"  # latin-1 keeps any bytes
    lines = "".join(f"{raw.decode(encoding)}\n" for _, raw, _ in rejected).encode(encoding)
    name = fit_name(stem, f".bad.{ending}")
    reasons = "".join(f"{reason}\n" if line is None else f"line {line}: {reason}\n" for line, _, reason in rejected)
    return {name: lines, fit_name(name, ".reason.txt"): reasons.encode()}
