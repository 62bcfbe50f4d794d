"""Words the steps that rename the fields of a tree which cannot be XML names, such as `Order No`."""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

_MAX_NAMES: Final = 20


def advise_renaming(tree: Any, key: str, is_name: Callable[[str], bool]) -> str:
    """Returns the steps that rename the field `key` and its invalid siblings, as a sentence to append, or ""."""
    found = next(_find_owners(tree, "body", key), None)
    if found is None:
        return ""
    path, owner = found
    invalid = [name for name in owner if isinstance(name, str) and not is_name(name.removeprefix("@"))]
    old_names = [name for name in invalid if name != "#text"][:_MAX_NAMES]
    new_names = list(map(_to_name, old_names))
    is_distinct = len({*owner, *new_names}) == len(owner) + len(new_names)
    if not old_names or not is_distinct or "'" in path + "".join(old_names):
        return ". Give it another name in a map"
    _, is_in_list, rest = path.rpartition("[*]")
    origin = f"item{rest}" if is_in_list else path
    pairs = zip(old_names, new_names, strict=True)
    lines = ", ".join(f"'{path}{_select(new)}' = '{origin}{_select(old)}'" for old, new in pairs)
    removed = ", ".join(f"'{path}{_select(old)}'" for old in old_names)
    return f". Rename it before the write: {{ set = {{ {lines} }} }}, {{ remove = [{removed}] }}"


def _find_owners(tree: Any, path: str, key: str) -> Iterator[tuple[str, Mapping[Any, Any]]]:
    if isinstance(tree, Mapping):
        if key in tree or f"@{key}" in tree:
            yield path, tree
        for name, value in tree.items():
            yield from _find_owners(value, path + _select(str(name)), key)
    elif isinstance(tree, list):
        for item in tree:
            yield from _find_owners(item, f"{path}[*]", key)


def _select(name: str) -> str:
    return f".{name}" if name.isidentifier() and name.isascii() else f"[{json.dumps(name, ensure_ascii=False)}]"


def _to_name(key: str) -> str:
    name = "_".join(re.findall(r"[^\W_]+", key))
    return ("@" if key.startswith("@") else "") + (name if name[:1].isalpha() else f"_{name}")
