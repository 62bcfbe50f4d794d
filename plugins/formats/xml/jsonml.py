"""Reads XML as JsonML, which keeps order and mixed text: every element is a list `[name, {attributes}, content...]`."""

from collections.abc import Mapping
from typing import Any

from esb_plugins.formats.xml.parser import Element, too_many_attributes
from esb_plugins.formats.xml.tree_keys import TreeKeys, attribute_keys

from esb import DecodeError, EncodeError


class JsonmlReader:
    """Converts elements to JsonML. Texts keep their white space."""

    def __init__(self, *, prefixes: Mapping[str, str] | None, depth: int, max_attributes: int) -> None:
        self.prefixes = prefixes
        self.elements = TreeKeys("", prefixes)
        self._depth = depth
        self._max_attributes = max_attributes

    def document(self, root: Element) -> list[Any]:
        """Returns the root as `[name, {attributes}, content...]`."""
        self.elements = self.elements.limited()
        return self._read_element(root, self._depth)

    def content(self, element: Element) -> list[Any]:
        """Converts an element that a split has cut out like a whole document, since in JsonML it includes its name."""
        return self.document(element)

    def _read_element(self, element: Element, depth: int) -> list[Any]:
        """Converts an element and its content. `depth` is the number of levels left."""
        if depth <= 0:
            message = f"nested deeper than {self._depth} levels (option depth, line {element.sourceline})"
            raise DecodeError(message, code="M214", line=element.sourceline)
        items = element.items()
        if len(items) > self._max_attributes:
            raise too_many_attributes(self._max_attributes, element.sourceline)
        keys = attribute_keys(element, self.elements)
        attributes = {keys[name]: value for name, value in items}
        result: list[Any] = [self.elements[element.tag], attributes]
        if element.text:
            result.append(element.text)
        for child in element:
            result.append(self._read_element(child, depth - 1))
            if child.tail:
                result.append(child.tail)
        return result


def split_element(tree: Any, place: str) -> tuple[str, Mapping[str, Any], list[Any]]:
    """Returns the name, the attributes and the content of a JsonML element. Raises EncodeError for an invalid one."""
    if not isinstance(tree, (list, tuple)) or not tree or not isinstance(tree[0], str):
        raise EncodeError("JsonML is a list that begins with a name: [name, {attributes}, content...]", place=place)
    if len(tree) > 1 and isinstance(tree[1], Mapping):
        return tree[0], tree[1], list(tree[2:])
    return tree[0], {}, list(tree[1:])
