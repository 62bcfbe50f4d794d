"""Follows a JSON pointer in the fragment of an address (RFC 6901)."""

from typing import Any
from urllib.parse import unquote


def resolve_pointer(tree: Any, pointer: str) -> Any:
    """The value at a JSON pointer. Raises ValueError when there is none."""
    for part in pointer.split("/")[1:]:
        name = unquote(part).replace("~1", "/").replace("~0", "~")
        try:
            tree = tree[int(name)] if isinstance(tree, list) else tree[name]
        except KeyError, IndexError, TypeError, ValueError:
            raise ValueError(f"it refers to #{pointer[:80]}, which is not there") from None
    return tree
