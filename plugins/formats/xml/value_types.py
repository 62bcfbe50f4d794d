"""`xsi:type="xsd:string"` and the other types of XML Schema: they are not in the tree, and stay in the document."""

from __future__ import annotations

from collections import defaultdict, deque
from typing import Any, Final

from esb_plugins.formats.xml.parser import Element
from esb_plugins.formats.xml.tree_keys import XSI

TYPE_TAG: Final = f"{{{XSI}}}type"
_BUILT_IN_TYPES: Final = ("http://www.w3.org/2001/XMLSchema", "http://schemas.xmlsoap.org/soap/encoding/")


def has_built_in_type(element: Element) -> bool:
    """Whether the element's `xsi:type` is a type of XML Schema. A type of the sender, such as `Card`, is content."""
    name = element.get(TYPE_TAG)
    return name is not None and element.nsmap.get(name.strip().rpartition(":")[0] or None) in _BUILT_IN_TYPES


def restore_types(seen: Any, typed: Any, new: Any) -> Any:
    """The new tree with the types of the original. `seen` is the original tree without them, `typed` with them."""
    if seen == typed:
        return new
    if isinstance(seen, list) or isinstance(new, list):
        return _restore_in_list(*(item if isinstance(item, list) else [item] for item in (seen, typed, new)))
    if not isinstance(new, dict):
        return new if isinstance(seen, dict) or (new is None and seen is not None) else _with_text(typed, new)
    known = seen if isinstance(seen, dict) else {}
    made = {key: restore_types(known[key], typed[key], item) if key in known else item for key, item in new.items()}
    if all(key.startswith(("@", "#")) for key in made):
        return {**{key: item for key, item in typed.items() if key.startswith("@") and key not in known}, **made}
    return made


def _with_text(element: dict[str, Any], text: Any) -> dict[str, Any]:
    attributes = {key: item for key, item in element.items() if key.startswith("@")}
    return attributes if text == "" else {**attributes, "#text": text}


def _restore_in_list(seen: list[Any], typed: list[Any], new: list[Any]) -> list[Any]:
    """An unchanged item keeps its types wherever it stands, a changed one only in a list of the same length."""
    unchanged: defaultdict[str, deque[Any]] = defaultdict(deque)
    for item, with_types in zip(seen, typed, strict=True):
        unchanged[repr(item)].append(with_types)
    made = []
    for index, item in enumerate(new):
        if same := unchanged[repr(item)]:
            made.append(same.popleft())
        else:
            made.append(restore_types(seen[index], typed[index], item) if len(new) == len(seen) else item)
    return made
