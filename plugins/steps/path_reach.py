"""Reports the paths of `set` and `remove` that reach nothing."""

from __future__ import annotations

from collections.abc import Sequence

from esb import TreePath


def miss_notes(missed: Sequence[TreePath]) -> Sequence[str]:
    """The notes for the message."""
    return [f"{path.text} reached nothing" for path in missed] if missed else ()


def describe_misses(missed: Sequence[TreePath]) -> str:
    """The result of a step for `esb explain`."""
    return f"done; nothing at {', '.join(path.text for path in missed)}" if missed else "done"
