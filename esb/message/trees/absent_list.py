"""Distinguishes a list that is absent, which counts as empty, from one that has another name."""

from collections.abc import Sequence
from difflib import SequenceMatcher
from functools import lru_cache
from itertools import islice
from typing import Any, Final

from esb.errors import MessageError
from esb.message.caches import sized_cache
from esb.message.xml.element_text import is_attribute

_MAX_COMPARED_NAMES: Final = 1000
_MAX_CACHED_CHARACTERS: Final = 2000
_MIN_SIMILARITY: Final = 0.8
"""Allows one wrong letter in a name of five."""


def find_similar_name(name: str, owner: Any, owner_name: str = "") -> str:
    """Returns the field of `owner` that has content and is probably meant by the absent `name`, or "".

    That is a field with a similar name, or the only child of an owner that is named like a list, such as `Item` in
    `Lines`.
    """
    if not isinstance(owner, dict):
        return ""
    keys = tuple(map(str, islice(owner, _MAX_COMPARED_NAMES)))
    is_small = len(name) + len(owner_name) + len(" ".join(keys)) <= _MAX_CACHED_CHARACTERS
    candidates, is_wrapper = (_cached_candidates if is_small else _candidates)(name, keys, owner_name)
    if not candidates and not is_wrapper:
        return ""
    fields = dict(zip(keys, owner.values(), strict=False))
    holders = [key for key, value in fields.items() if value and isinstance(value, (list, dict))]
    wanted = _letters(name)
    for key in candidates:
        found = _letters(key)
        if (fields[key] and found == wanted) or (key in holders and _is_typo(found, wanted)):
            return key
    children = list(filter(_is_child, holders))
    return children[0] if is_wrapper and len(children) == 1 else ""


def _candidates(name: str, keys: tuple[str, ...], owner_name: str) -> tuple[list[str], bool]:
    """Returns the keys of an object that may be misspellings of `name`, and whether the object is named like a list
    (`Lines`).
    """
    wanted = _letters(name)
    similar = [key for key in keys if _may_resemble(_letters(key), wanted)]
    children = list(filter(_is_child, keys))
    return similar, is_list_of(owner_name, name) or (len(children) == 1 and is_list_of(owner_name, children[0]))


_cached_candidates: Final = lru_cache(256)(_candidates)
"""Most items of a list have the same keys."""


def _is_child(key: str) -> bool:
    return not is_attribute(key) and key != "links"


@sized_cache(4096)
def is_misspelling(name: str, other: str) -> bool:
    """Whether a name may be another one with a typing error, or with other capitals, prefix or `@`. `Line1` and `Line2`
    are two fields."""
    one = _letters(name.removeprefix("@"))
    two = _letters(other.removeprefix("@"))
    has_same_digits = list(filter(str.isdigit, one)) == list(filter(str.isdigit, two))
    return one == two or (has_same_digits and not one.isdigit() and _is_typo(two, one))


@sized_cache(1024)
def is_list_of(owner: str, name: str) -> bool:
    """Whether `owner` is named like a list of `name`: `Lines`, `OrderLines`, `LineList` or `ArrayOfLine` for `Line`."""
    item = _letters(name)
    endings = (f"{item}s", f"{item}es", f"{item[:-1]}ies", f"{item}list", f"arrayof{item}", f"listof{item}")
    return len(item) > 1 and _letters(owner).endswith(endings)


def check_absent_list(tree: Any, keys: Sequence[str], place: str = "body", *, is_file: bool) -> None:
    """Raises MessageError if an absent list probably has another name, and so must not count as empty.

    That is so if a field with a similar name stands beside the missing key, or if a file has rows at another place.
    """
    if isinstance(tree, list):
        for branch in tree:
            check_absent_list(branch, keys, place, is_file=is_file)
    if not keys or not isinstance(tree, dict):
        return
    path = f"{place}.{keys[0]}"
    if keys[0] in tree:
        check_absent_list(tree[keys[0]], keys[1:], path, is_file=is_file)
    elif similar := find_similar_name(keys[0], tree, place.rpartition(".")[2]):
        raise MessageError(f'{path} is missing. Hint: did you mean "{similar:.80}"?', code="M283", place=path)
    elif is_file:
        rows = _find_rows(tree, place)
        if rows:
            raise MessageError(f"{path} is missing, but the file has rows at {rows:.200}", code="M283", place=path)


def _find_rows(tree: Any, place: str) -> str:
    if isinstance(tree, dict):
        return next(filter(None, (_find_rows(value, f"{place}.{key}") for key, value in tree.items())), "")
    return place if isinstance(tree, list) and dict in map(type, tree) else ""


def _letters(name: str) -> str:
    return name.rpartition(":")[2].casefold().replace("_", "").replace("-", "")


def _may_resemble(found: str, wanted: str) -> bool:
    """Whether one field name may be a misspelling of another.

    This quick filter passes equal names and all typing errors.
    """
    if abs(len(found) - len(wanted)) > 1:
        return False
    shared = sum(letter in wanted for letter in found)
    return not found or 2 * shared / (len(found) + len(wanted)) >= _MIN_SIMILARITY


def _is_typo(found: str, wanted: str) -> bool:
    if found == "links" or abs(len(found) - len(wanted)) > 1:  # many APIs send links, also when there are no lines
        return False
    return sorted(found) == sorted(wanted) or SequenceMatcher(None, found, wanted).ratio() >= _MIN_SIMILARITY
