"""Merges two changes of one text, line by line."""

from __future__ import annotations

from difflib import SequenceMatcher


def merge_lines(base: str, first: str, second: str) -> str:
    """The text with both changes. Raises ValueError when they touch the same line."""
    old = base.splitlines(keepends=True)
    edits = {
        (start, stop, "".join(new[low:high]))
        for new in (first.splitlines(keepends=True), second.splitlines(keepends=True))
        for tag, start, stop, low, high in SequenceMatcher(None, old, new).get_opcodes()
        if tag != "equal"
    }
    parts: list[str] = []
    end = 0
    for start, stop, text in sorted(edits):
        if parts and start <= end:
            raise ValueError(f"both have changed the text at line {start + 1}")
        parts += [*old[end:start], text]
        end = stop
    return "".join([*parts, *old[end:]])
