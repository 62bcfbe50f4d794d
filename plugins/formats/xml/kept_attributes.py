"""Keeps the attributes of an element whose content was replaced by a text or a number."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from esb_plugins.formats.xml.reader import TEXT_KEY

from esb import EncodeError


def keep_attributes(old: Any, new: Any, place: str, *, keep_null: bool = True) -> Any:
    """The new tree, in which a single value in the place of an element has the attributes of that element.

    `keep_null`: null is written as an element, so that it has attributes too. Raises EncodeError for a list of single
    values when it is not known which value belongs to which element.
    """
    if isinstance(old, list) or isinstance(new, (list, tuple)):
        return _keep_in_list(_as_list(old), new, place, keep_null)
    if not isinstance(old, Mapping):
        return new
    if not isinstance(new, Mapping):
        attributes = _attributes(old)
        if not attributes or (new is None and not keep_null):
            return new
        return attributes if new == "" else {**attributes, TEXT_KEY: new}
    changed = {}
    for key, value in new.items():
        if key in old and not key.startswith(("@", "#")):
            restored = keep_attributes(old[key], value, f"{place}.{key}", keep_null=keep_null)
            if restored is not value:
                changed[key] = restored
    return {**new, **changed} if changed else new


def _keep_in_list(old: list[Any], new: Any, place: str, keep_null: bool) -> Any:
    items = _as_list(new)
    if len(old) == len(items) == 1:
        restored = keep_attributes(old[0], items[0], place, keep_null=keep_null)
        return new if restored is items[0] else [restored]
    values = {repr(item) for item in items if not isinstance(item, Mapping)}
    if not values or not any(map(_attributes, old)):
        return new
    if [bool(_attributes(item)) for item in old] == [bool(_attributes(item)) for item in items]:
        return new  # each element with attributes has some again
    before, after = {repr(item) for item in old}, {repr(item) for item in items}
    if not values <= before and any(_attributes(item) and repr(item) not in after for item in old):
        message = (
            f"{place} had several elements with attributes, and single values are in their place. Write the values as "
            f'objects with their attributes, for example {{"{TEXT_KEY}": ..., "@id": ...}}'
        )
        raise EncodeError(message, code="M222", place=place)
    return new


def _as_list(value: Any) -> list[Any]:
    return list(value) if isinstance(value, (list, tuple)) else [value]


def _attributes(value: Any) -> dict[str, Any]:
    return {key: item for key, item in value.items() if key.startswith("@")} if isinstance(value, Mapping) else {}
