"""Applies the changes of a tree to its original document. Everything that did not change stays, with its comments."""

import marshal
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from esb_plugins.formats.xml.parser import Element, has_text, parser_options
from esb_plugins.formats.xml.read_names import Namespace, Path, ReadNames, child_elements
from esb_plugins.formats.xml.reader import TEXT_KEY, Reader
from esb_plugins.formats.xml.tree_keys import NIL_TAG, attribute_keys
from esb_plugins.formats.xml.writer import Writer
from esb_plugins.formats.xml.written_names import is_declaration
from esb_plugins.formats.xml.written_values import escape
from lxml import etree

from esb import plain_text


class CannotPatch(Exception):
    """The change does not fit into the original document. A new document must be written."""


@dataclass(eq=False, repr=False)
class Patch:
    """Edits one document in place. `root` must be parsed with comments, and is changed. `reader` has read the original
    tree. `read_names` returns the namespaces of the document."""

    _root: Element
    _reader: Reader
    _writer: Writer
    _read_names: Callable[[], ReadNames]

    def apply(self, old: Any, new: Any) -> None:
        """Changes the content of the root from the old to the new value. After CannotPatch the document is unusable."""
        self._patch_element(self._root, old, new, (self._reader.elements[self._root.tag],))

    def _patch_element(self, element: Element, old: Any, new: Any, path: Path) -> Element:
        """Changes an element to the new value. Returns the element that is there afterwards."""
        if is_same(old, new):
            return element
        if _is_nil(new):
            return self._replace(element, new, path)
        if _is_nil(old):
            element.attrib.pop(NIL_TAG, None)
            old = {key: value for key, value in (old or {}).items() if key != TEXT_KEY}
        before = _as_object(old)
        after = _as_object(new)
        for tag, key in attribute_keys(element, self._reader.attributes).items():
            if key in before and key not in after:
                del element.attrib[tag]
        self._patch_attributes(element, before, after, path)
        self._patch_children(element, before, after, path)
        self._patch_text(element, before, after, f"body.{'.'.join(path)}")
        return element

    def _patch_attributes(
        self, element: Element, before: Mapping[str, Any], after: Mapping[str, Any], path: Path
    ) -> None:
        """Sets the attributes that are new or changed.

        Raises CannotPatch for a declaration, null, a list or an object.
        """
        tags = {key: tag for tag, key in attribute_keys(element, self._reader.attributes).items()}
        for key, value in after.items():
            if key.startswith("@") and not (key in before and is_same(before[key], value)):
                if value is None or isinstance(value, (Mapping, list, tuple)) or is_declaration(key):
                    raise CannotPatch
                text = self._checked_text(value, f"body.{'.'.join(path)}.{key}")
                if key in tags:
                    element.set(tags[key], text)
                else:
                    self._add_attribute(element, key, text, path)

    def _add_attribute(self, element: Element, key: str, text: str, path: Path) -> None:
        """Adds an attribute. The writer writes it in a document of its own, because only the writer handles
        namespaces."""
        elements = self._new_elements(element, key=path[-1], value={key: text}, path=path[:-1])
        for tag, value in elements[0].items():
            element.set(tag, value)

    def _patch_children(
        self, element: Element, before: Mapping[str, Any], after: Mapping[str, Any], path: Path
    ) -> None:
        """Removes, changes and inserts child elements, so that they match the fields of `after`."""
        keys = self._reader.elements
        children: dict[str, list[Element]] = {}
        for child in child_elements(element):
            children.setdefault(keys[child.tag], []).append(child)
        for key in children:
            if key not in after:
                for child in children[key]:
                    self._remove(element, child)
        last_sibling: Element | None = None
        for key, value in after.items():
            if key.startswith(("@", "#")):
                continue
            elements = children.get(key, [])
            old = before.get(key, [])
            wanted = list(value) if isinstance(value, (list, tuple)) else [value]
            old_values = old if isinstance(old, list) else [old]
            current = self._patch_repeated(element, elements, old=old_values, wanted=wanted, path=(*path, key))
            for item in wanted[len(current) :]:
                for new_element in self._new_elements(element, key=key, value=item, path=path):
                    anchor = current[-1] if current else last_sibling
                    self._insert(element, new_element, anchor)
                    current.append(new_element)
            last_sibling = current[-1] if current else last_sibling

    def _patch_repeated(
        self, parent: Element, elements: list[Element], old: list[Any], wanted: list[Any], path: Path
    ) -> list[Element]:
        """Changes the elements of one name to the wanted values, as far as there are elements.

        Surplus elements are removed from the middle, so that equal ones at the beginning and at the end stay.
        """
        excess = len(old) - len(wanted)
        if excess > 0:
            start = 0
            while start < len(wanted) and is_same(old[start], wanted[start]):
                start += 1
            for child in elements[start : start + excess]:
                self._remove(parent, child)
            elements = elements[:start] + elements[start + excess :]
            old = old[:start] + old[start + excess :]
        patched = []
        for child, old_value, new_value in zip(elements, old, wanted, strict=False):
            if isinstance(new_value, (list, tuple)):
                raise CannotPatch
            patched.append(self._patch_element(child, old_value, new_value, path))
        return patched

    def _checked_text(self, value: Any, place: str) -> str:
        """Returns the text of a value. Raises EncodeError for characters that XML does not allow."""
        text = self._writer.format_value(value, place)
        escape(text, place)
        return text

    def _new_elements(self, parent: Element, key: str, value: Any, path: Path) -> list[Element]:
        """Makes the elements for a new field of the parent at `path`, without inserting them."""
        names = self._writer.kept_names(self._read_names(), path, self._namespace_of(parent))
        place = f"body.{'.'.join((*path, key))}"
        fragments = self._writer.write_fragments(key, value, names, place)
        return self._parse_fragments(fragments)

    def _parse_fragments(self, documents: list[str]) -> list[Element]:
        return [
            etree.fromstring(text.encode(), etree.XMLParser(**parser_options(content_only=False, long_texts=True)))
            for text in documents
        ]

    def _namespace_of(self, element: Element) -> Namespace:
        return Namespace(etree.QName(element).namespace or "", element.prefix or "")

    def _replace(self, element: Element, new: Any, path: Path) -> Element:
        """Replaces an element by a new one. Used for null, whose form the writer decides."""
        parent = element.getparent()
        if parent is None:
            raise CannotPatch
        elements = self._new_elements(parent, key=path[-1], value=new, path=path[:-1])
        if len(elements) != 1:
            raise CannotPatch
        elements[0].tail = element.tail
        parent.replace(element, elements[0])
        return elements[0]

    def _insert(self, parent: Element, new_element: Element, anchor: Element | None) -> None:
        """Inserts an element behind the anchor, or as the first child, with the white space of its neighbours."""
        sibling_count = len(parent)
        if has_text(parent.text) and sibling_count:
            raise CannotPatch
        if anchor is None:
            new_element.tail = parent.text if sibling_count else None
            parent.insert(0, new_element)
        elif has_text(anchor.tail):
            raise CannotPatch
        else:
            new_element.tail = anchor.tail
            if anchor.getnext() is None:
                previous = anchor.getprevious()
                space = parent.text if previous is None else previous.tail
                anchor.tail = None if has_text(space) else space
            parent.insert(parent.index(anchor) + 1, new_element)

    def _remove(self, parent: Element, child: Element) -> None:
        """Removes a child, and keeps the indentation of the others. Raises CannotPatch if a text follows it."""
        if has_text(child.tail):
            raise CannotPatch
        previous = child.getprevious()
        if child.getnext() is None and previous is not None and not has_text(previous.tail):
            previous.tail = child.tail
        parent.remove(child)
        if not child_elements(parent) and not has_text(parent.text):
            parent.text = None
            for comment in parent:
                comment.tail = None

    def _patch_text(self, element: Element, before: Mapping[str, Any], after: Mapping[str, Any], place: str) -> None:
        """Sets the text of an element if it has changed. Raises CannotPatch if the element has children too."""
        old = before.get(TEXT_KEY, "")
        new = after.get(TEXT_KEY, "")
        has_children = bool(child_elements(element))
        if is_same(old, new) and not (has_children and before.keys() != after.keys() and TEXT_KEY in after):
            return
        if has_children or new is None or isinstance(new, (Mapping, list, tuple)):
            raise CannotPatch
        element.text = self._checked_text(new, place) or None
        for comment in element:
            comment.tail = None


def is_same(one: Any, other: Any) -> bool:
    """Returns whether two values are written in the same way: 1 differs from true, and 1.0 from 1.00."""
    if one is other:
        return True
    if type(plain_text(one)) is not type(plain_text(other)):
        return False
    if isinstance(one, (dict, list)):
        if one != other:
            return False
        exact = exact_form(one)
        if exact is not None and exact == exact_form(other):
            return True
    if isinstance(one, dict):
        return list(one) == list(other) and all(is_same(value, other[key]) for key, value in one.items())
    if isinstance(one, list):
        return len(one) == len(other) and all(map(is_same, one, other))
    return bool(one == other) and str(one) == str(other)


def exact_form(tree: Any) -> bytes | None:
    """Serializes a tree to bytes that are equal only for the same types, values and order.

    Returns None for a tree with a decimal or another type that is not built in.
    """
    try:
        return marshal.dumps(tree, 2)  # later versions depend on which objects are shared
    except ValueError:
        return None


def _is_nil(value: Any) -> bool:
    """Returns whether the value of an element is null, with or without attributes."""
    return value is None or (isinstance(value, Mapping) and value.get(TEXT_KEY, "") is None)


def _as_object(value: Any) -> Mapping[str, Any]:
    """Returns the value of an element as an object, in which a single value is the `#text`."""
    if isinstance(value, Mapping):
        return value
    return {} if value == "" and isinstance(value, str) else {TEXT_KEY: value}
