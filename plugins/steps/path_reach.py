"""Reports the paths of `set` and `remove` that reach nothing."""

from collections.abc import Sequence

from esb import TreePath


def miss_notes(missed: Sequence[TreePath]) -> Sequence[str]:
    """Returns a note for the message's history for each path that reached no field."""
    return [f"{path.text} reached nothing" for path in missed] if missed else ()


def describe_misses(missed: Sequence[TreePath]) -> str:
    """Describes the result of a step for `esb explain`, with the paths that reached no field."""
    return f"done; nothing at {', '.join(path.text for path in missed)}" if missed else "done"
