"""Finds the details of an original document that a plain tree lacks: its namespaces, comments and order."""

from collections import defaultdict
from collections.abc import Mapping
from itertools import groupby
from typing import Final, NamedTuple

from esb_plugins.formats.xml.options import Loss
from esb_plugins.formats.xml.parser import WHITESPACE, Element
from esb_plugins.formats.xml.tree_keys import TreeKeys, attribute_keys
from lxml import etree

Path = tuple[str, ...]

LOSSES: Final[Mapping[Loss, str]] = {
    "comments": "comments",
    "pi": "processing instructions",
    "order": "elements of one name between elements of another",
    "mixed": "texts between elements",
    "namespaces": "elements of one path in different namespaces",
}
"""The words for each kind of loss in an error message."""


class Namespace(NamedTuple):
    """The URI of a namespace and its prefix in the document. "" means none."""

    uri: str
    prefix: str


class ReadNames:
    """Records the namespace at each path of an original XML document, so that a write can restore it.

    `declared` are the prefixes that the root declares. `ambiguous`: one path has names in several namespaces.
    """

    def __init__(self, root: Element, elements: TreeKeys, attributes: TreeKeys) -> None:
        self._elements = elements
        self._attributes = attributes
        self.namespaces: dict[Path, Namespace] = {}
        self.declared: dict[str, str] = {prefix or "": uri for prefix, uri in root.nsmap.items()}
        self.ambiguous = False
        self._seen_tags: defaultdict[Path, set[str]] = defaultdict(set)
        self._collect_namespaces(root, ())

    def _collect_namespaces(self, element: Element, parent_path: Path) -> None:
        """Records the namespaces of an element, of its attributes and of the elements below it."""
        path = (*parent_path, self._elements[element.tag])
        namespace = Namespace(_uri_of(element.tag), element.prefix or "")
        first_namespace = self.namespaces.setdefault(path, namespace)
        if first_namespace.uri != namespace.uri:
            self.ambiguous = True
        if element.keys():
            for tag, key in attribute_keys(element, self._attributes).items():
                uri = _uri_of(tag)
                if uri:
                    prefixes = [prefix for prefix, known in element.nsmap.items() if known == uri and prefix]
                    self.namespaces.setdefault((*path, key), Namespace(uri, prefixes[0] if prefixes else "xml"))
        seen = self._seen_tags[path]
        for child in element.iterchildren(etree.Element):
            if child.tag not in seen or len(child) or child.keys():
                seen.add(child.tag)
                self._collect_namespaces(child, path)


def _uri_of(tag: str) -> str:
    return tag[1:].partition("}")[0] if tag.startswith("{") else ""


def child_elements(element: Element) -> list[Element]:
    """Returns the child elements, without comments and processing instructions."""
    return [child for child in element if isinstance(child.tag, str)]


def detect_losses(root: Element, *, ordered: bool) -> set[Loss]:
    """Returns the kinds of content in this document that a tree loses.

    `ordered` says that the tree is JsonML, which keeps order and mixed text.
    """
    lost: set[Loss] = set()
    for item in (*root.itersiblings(preceding=True), *root.itersiblings(), *root.iter()):
        if item.tag is etree.Comment:
            lost.add("comments")
        elif item.tag is etree.PI:
            lost.add("pi")
        elif not ordered and len(item):
            lost.update(_order_losses(item))
    return lost


def _order_losses(element: Element) -> set[Loss]:
    """Returns "mixed" if the element has text beside its children, and "order" if their names alternate."""
    lost: set[Loss] = set()
    tags = [child.tag for child in child_elements(element)]
    if tags and any(text and text.strip(WHITESPACE) for text in (element.text, *(child.tail for child in element))):
        lost.add("mixed")
    runs = [tag for tag, _ in groupby(tags)]
    if len(set(runs)) < len(runs):
        lost.add("order")
    return lost
