"""Finds what a copy loses of an XML tree that was stored as JSON, so that its XML is gone.

The losses that a plain copy would have are stored with the tree, in place of its documents.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Any
lazy from xml.etree.ElementTree import Element, SubElement

from esb.message.xml.xml_document import XmlDocument, list_strings
from esb.message.xml.xml_losses import Losses, Markup, XmlLoss, confirm_losses


class StoredTree(XmlDocument, kw_only=True, eq=False):
    """Stands in for the original XML of a body that was stored as JSON, to detect lost namespaces and element order in
    its copies.

    It is an `XmlDocument` that has the possible `losses` in place of the XML. The tree may have objects and JsonML side
    by side.
    """

    losses: Losses = ()

    @classmethod
    def of(cls, tree: Any, losses: Losses = ()) -> StoredTree:
        return cls(raw=b"", tree=tree, parse=bytes, losses=losses)

    def has_namespace(self, uri: str) -> bool:
        return any(loss.uri == uri for loss in self.losses if loss.kind == "element namespaces")

    def can_lose(self, copied: Collection[str]) -> bool:
        return True

    def find_losses(self, result: Markup, copied: Collection[str], inherited: Collection[str]) -> Iterator[XmlLoss]:
        return confirm_losses(self.losses, result, copied, inherited)

    def find_losses_in_texts(self, trees: list[Any], lossy: Collection[str]) -> Iterator[XmlLoss]:
        """Yields the namespaces and element orders that `toXml` has lost, if their names are still in a tag within a
        string of these trees.
        """
        for loss in self.losses:
            if not loss.is_in_text or loss.kind in lossy:
                continue
            names = "|".join(map(re.escape, loss.names))
            pattern = f' (?:{names})="' if loss.kind == "attribute namespaces" else f"<(?:{names})[ />]"
            if any(re.search(pattern, text) for text in list_strings(trees)):
                yield loss

    def list_elements(self) -> list[Any]:
        elements: list[Any] = []
        waiting = [self.tree]
        for value in waiting:  # the list grows
            if isinstance(value, dict):
                elements.append(value)
                waiting += value.values()
            elif isinstance(value, list):
                elements.append([name for name in value[:1] if isinstance(name, str)])
                waiting += value
        return elements

    def copy_plainly(self, *, is_jsonml: bool) -> Markup:
        """Returns the `Markup` (namespaces and element order) that the tree would have as XML without any namespace."""
        root = Element("")
        waiting = [(root, self.tree)]
        for element, value in waiting:  # the list grows
            if isinstance(value, list):
                if is_jsonml and value and isinstance(value[0], str):
                    attributes = next((item for item in value[1:2] if isinstance(item, dict)), {})
                    SubElement(element, value[0], {name: _to_text(item) for name, item in attributes.items()})
                waiting += [(SubElement(element, ""), item) for item in value]
                continue
            fields = value if isinstance(value, dict) else {"#text": value}
            for key, field in fields.items():
                name = str(key)
                if name == "#text":
                    element.text = _to_text(field)
                elif name.startswith("@"):
                    element.set(name[1:], _to_text(field))
                else:
                    items = field if isinstance(field, list) and not is_jsonml else [field]
                    waiting += [(SubElement(element, name), item) for item in items]
        return Markup([root])


def _to_text(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def join_losses(losses: Iterable[XmlLoss]) -> Losses:
    """Merges the lost namespaces and element orders of XML for the store: each namespace once, with all its names."""
    joined: defaultdict[XmlLoss, set[str]] = defaultdict(set)
    for loss in losses:
        key = loss if loss.kind == "order" else loss._replace(names=())
        joined[key].update(loss.names)
    return tuple(key._replace(names=tuple(sorted(names))) for key, names in joined.items())
