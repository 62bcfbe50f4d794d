"""Trees that differ from a sample in one place, and the comparison of a tree with its copy from a codec."""

from collections.abc import Iterator
from typing import Any

from msgspec import UNSET


def with_each_field(tree: Any, value: Any) -> Iterator[Any]:
    """Yields copies of a tree, each with another one of its fields set to `value`; UNSET removes the field.

    Of a list only the first item varies.
    """
    if isinstance(tree, dict):
        for key, item in tree.items():
            for other in (value, *with_each_field(item, value)):
                yield {name: kept for name, kept in {**tree, key: other}.items() if kept is not UNSET}
    elif isinstance(tree, list) and tree:
        yield from ([other, *tree[1:]] for other in with_each_field(tree[0], value))


def _fields(tree: Any, key: str = "") -> Iterator[tuple[str, str]]:
    """Yields each leaf of a tree that is not empty, as its key and its text."""
    if isinstance(tree, dict):
        for name, item in tree.items():
            yield from _fields(item, name)
    elif isinstance(tree, list):
        for item in tree:
            yield from _fields(item, key)
    elif isinstance(tree, bytes):
        yield from _fields(tree.decode(errors="surrogateescape"), key)
    elif tree is not None and tree != "":
        yield key, "true" if str(tree) == "True" else str(tree)


def find_loss(given: Any, read: Any, sample: Any) -> str:
    """Compares a tree with its copy that a codec has written and read. Describes a value that is gone or a field that
    is new; "" without one.

    The keys and values of the sample do not count: a format may compute them, as it does a count, or add them as its
    envelope.
    """
    before, after, usual = (list(_fields(tree)) for tree in (given, read, sample))
    for _, value in before:
        if all(value != other for _, other in (*after, *usual)):
            return f"the value {value!r:.40} is gone"
    for key, _ in after:
        if isinstance(given, dict) and all(key != name for name, _ in (*before, *usual)):
            return f"the key {key!r} is new"
    return ""
