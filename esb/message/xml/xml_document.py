"""An XML document that was read or written for a message, and the names that a written one has copied."""

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import chain
from typing import Any, Final

from msgspec import Struct

from esb.message.guesses import WORK
from esb.message.xml.xml_losses import (
    Markup,
    XmlLoss,
    find_lost_attribute_namespaces,
    find_lost_element_namespaces,
    find_lost_orders,
)

_ROOT_WITH_NAMESPACE: Final = re.compile(rb'(?:<\?xml [^>]*+>\s*+)?<[\w.-]++ xmlns="[^"]')
_PLAIN_URI: Final = re.compile(r"[\w:/.#-]+", re.ASCII)
_PREFIXED_ATTRIBUTE: Final = re.compile(rb":([^\s<>=:]++)\s*+=")


class XmlDocument(Struct, kw_only=True, eq=False):
    """An XML document with its tree. A codec calls `note` for it, so that esb can report the losses of a copy."""

    raw: bytes
    tree: Any
    parse: Callable[[bytes], Any]
    """Returns the root element of lxml, without comments and processing instructions."""
    lossy: Collection[str] = ()
    """The kinds of losses that are meant or impossible: "order", "attribute namespaces", "element namespaces"."""
    is_jsonml: bool = False
    is_written: bool = False
    edits: bytes | None = None
    """For a written document: the `raw` of the original, whose unchanged places it keeps."""
    place: tuple[str | int, ...] = ()
    """The step that has read or written it."""
    alike: list[XmlDocument] = []
    """Further documents of that step with the same rules. They are checked as one, since each row may have its own."""
    _markup: Markup | None = None
    _index: _NameIndex | None = None
    _declarations: int | None = None
    _prefixed: set[bytes] | None = None
    _has_namespace: dict[str, bool] = {}
    _has_ascii_names: bool | None = None

    def note(self) -> None:
        """Adds the document to the message that is being planned."""
        work = WORK.get()
        if work.documents is None:
            return
        for known in work.documents:
            if known._rules() == self._rules() and self.edits is None:
                known.alike.append(self)
                return
        self.place = work.place
        work.documents.append(self)

    def _rules(self) -> object:
        return self.parse, self.lossy, self.is_written, self.edits

    @property
    def markup(self) -> Markup:
        """The namespaces and the order of elements, which the tree lacks. They are parsed at the first use."""
        if self._markup is None:
            self._markup = Markup(self.parse(document.raw) for document in (self, *self.alike))
        return self._markup

    def has_namespace(self, uri: str) -> bool:
        """Whether an element has this namespace. The answer is cached, since each part of a split asks."""
        if uri not in self._has_namespace:
            self._has_namespace[uri] = self._may_spell(uri) and uri in self.markup.uris
        return self._has_namespace[uri]

    def _may_spell(self, uri: str) -> bool:
        if not self._is_searchable() or not _PLAIN_URI.fullmatch(uri):
            return True
        return uri.encode() in self.raw or b"&#" in self.raw or b"<xml:" in self.raw

    def _is_searchable(self) -> bool:
        """Whether `raw` has all names in ASCII, unlike UTF-16 or a document with declared defaults."""
        if self._has_ascii_names is None:
            self._has_ascii_names = b"xmlns" in self.raw and b"<!DOCTYPE" not in self.raw
        return self._has_ascii_names and not self.alike

    def find_losses(self, result: Markup, copied: Collection[str], inherited: Collection[str]) -> Iterator[XmlLoss]:
        """The losses of the names that a `result` has copied from this document, apart from those in `lossy`."""
        if "attribute namespaces" not in self.lossy and self._may_have_prefix(copied):
            yield from find_lost_attribute_namespaces(self.markup, result, copied)
        if "element namespaces" not in self.lossy and not result.uris.isdisjoint(inherited):
            yield from find_lost_element_namespaces(self.markup, result, copied, inherited)
        if "order" not in self.lossy:
            yield from find_lost_orders(self.markup, result, copied)

    def can_lose(self, copied: Collection[str]) -> bool:
        """Whether a copy of these names can lose a namespace or an order.

        Texts and attributes without a prefix cannot.
        """
        has_elements = not all(name.startswith(("@", "#")) for name in copied)
        return has_elements or self._may_have_prefix(copied)

    def _may_have_prefix(self, names: Collection[str]) -> bool:
        """Whether an attribute of these names may have a prefix. A search in the bytes spares the parser."""
        if not self._is_searchable() or not all(map(str.isascii, names)):
            return True
        if self._prefixed is None:
            self._prefixed = set(_PREFIXED_ATTRIBUTE.findall(self.raw))
        return any(name.removeprefix("@").encode() in self._prefixed for name in names)

    def has_one_namespace(self) -> bool:
        """Whether all elements certainly have the namespace of the root. This spares most copies the parser."""
        if self.alike or _ROOT_WITH_NAMESPACE.match(self.raw) is None:
            return False
        if self._declarations is None:
            self._declarations = self.raw.count(b"xmlns")
        return self._declarations == 1

    def list_elements(self) -> list[Any]:
        """The names in the tree, element by element."""
        trees = [document.tree for document in (self, *self.alike)]
        return list(chain.from_iterable(map(_jsonml_names, trees))) if self.is_jsonml else _objects_in(trees)

    def copied_names(self, sources: Sequence[XmlDocument]) -> list[set[str]]:
        """For each source, the names that this tree has taken from it to a new place.

        A copied name is the very string that the reader has made, also behind steps that rebuild the tree. A name that
        the configuration spells out is another string, and is meant as it is written."""
        original = next((source for source in sources if source.raw is self.edits), None)
        if original is None or self.is_jsonml:
            elements = self.list_elements()
        else:
            elements = list(_new_objects([original.tree], [self.tree]))
        return [source._own_names(elements) if elements else set() for source in sources]

    def _own_names(self, elements: Sequence[Any]) -> set[str]:
        if self._index is None:
            self._index = _NameIndex(self.list_elements())
        return self._index.find_in(elements)

    def is_text_in(self, trees: list[Any]) -> bool:
        """Whether the document is within a string of these trees, where `toXml` has put it."""
        text = self.raw.decode(errors="replace").strip()
        return any(text in value for value in list_strings(trees))


class _NameIndex:
    """Finds out which field names of another tree were copied from this tree, by the identity of their string objects.

    The identities are collected only when the other tree has an equal name.
    """

    def __init__(self, elements: Sequence[Any]) -> None:
        self._elements = elements
        self._names: set[str] = set().union(*elements)
        self._ids: set[int] = set()

    def find_in(self, elements: Sequence[Any]) -> set[str]:
        """Returns the names in these elements that were copied from the indexed tree.

        Python has only one string object for each single letter, so such a name counts only within an object of this
        tree.
        """
        if self._names.isdisjoint(chain.from_iterable(elements)):
            return set()
        ids = self._ids = self._ids or set(map(id, chain(self._elements, *self._elements)))
        names = {name for name in chain.from_iterable(elements) if id(name) in ids}
        letters = {name for name in names if len(name) == 1}
        if letters:
            letters.difference_update(*(element for element in elements if id(element) in ids))
        return names - letters


def list_strings(trees: list[Any]) -> list[str]:
    fields = [value for element in _objects_in(trees) for value in element.values()]
    return [value for value in _items_of([*trees, *fields]) if isinstance(value, str)]


def _objects_in(trees: list[Any]) -> list[dict[str, Any]]:
    objects = []
    waiting = list(trees)
    for value in waiting:  # the list grows
        if type(value) is str:
            continue
        if isinstance(value, dict):
            objects.append(value)
            waiting += value.values()
        elif isinstance(value, (list, tuple)):
            waiting += value
    return objects


def _items_of(values: list[Any]) -> list[Any]:
    """The values, with the items of each list in its place."""
    return [item for value in values for item in (value if isinstance(value, (list, tuple)) else (value,))]


def _new_objects(old: list[Any], new: list[Any]) -> Iterator[Collection[str]]:
    """Yields the field names that the new tree has at paths which the old tree lacks, object by object.

    Both lists have the values of one path.
    """
    before = {id(item): item for item in _items_of(old) if isinstance(item, dict)}
    if not before:
        yield from _objects_in(new)
        return
    changed = [item for item in _items_of(new) if isinstance(item, dict) and id(item) not in before]
    if not changed:
        return
    fields = _values_by_name(before.values())
    for name, values in _values_by_name(changed).items():
        if name not in fields:
            yield (name,)
        elif len(values) == 1 and values[0] is fields[name][0]:
            continue
        yield from _new_objects(fields.get(name, []), values)


def _values_by_name(objects: Collection[dict[str, Any]]) -> dict[str, list[Any]]:
    fields: dict[str, list[Any]] = {}
    for element in objects:
        for name, value in element.items():
            fields.setdefault(name, []).append(value)
    return fields


def _jsonml_names(element: Any) -> Iterator[Collection[str]]:
    """The name of each element, and the names of its attributes."""
    if isinstance(element, dict):
        yield element
    elif isinstance(element, (list, tuple)):
        yield [name for name in element[:1] if isinstance(name, str)]
        for content in element[1:]:
            yield from _jsonml_names(content)
