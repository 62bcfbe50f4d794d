"""The keys of elements and attributes in a plain tree."""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from esb_plugins.formats.xml.parser import Element

from esb import DecodeError

XSI: Final = "http://www.w3.org/2001/XMLSchema-instance"
XML: Final = "http://www.w3.org/XML/1998/namespace"
BUILT_IN: Final = {"xml": XML, "xsi": XSI}
NIL: Final = "@xsi:nil"
NIL_TAG: Final = f"{{{XSI}}}nil"
_MAX_KEYS: Final = 4096
"""Keys that are cached. Without a limit, a sender that invents names could fill the memory."""


class TreeKeys(dict[str, str]):
    """Maps the names of lxml, `{uri}local`, to keys. Computes each key once. `ambiguous` are keys that several names
    share."""

    def __init__(self, marker: str, prefixes: Mapping[str, str] | None) -> None:
        """Starts without any keys.

        `marker` begins each key: "@" for attributes. With `prefixes` (URI to prefix) keys have namespace prefixes.
        """
        super().__init__()
        self.marker = marker
        self._prefixes = prefixes
        self._tag_of_key: dict[str, str] = {}
        self.ambiguous: set[str] = set()

    def __missing__(self, tag: str) -> str:
        key = self.marker + self._name_of(tag)
        if tag == NIL_TAG and self.marker:
            key = NIL
        first_tag = self._tag_of_key.setdefault(key, tag)
        if first_tag != tag:
            self.ambiguous.add(key)
        self[tag] = key
        return key

    def _name_of(self, tag: str) -> str:
        """Returns the local name of a tag, with its configured prefix if keys have prefixes. Raises DecodeError."""
        if not tag.startswith("{"):
            return tag
        uri, _, local = tag[1:].partition("}")
        if self._prefixes is None:
            return local
        prefix = self._prefixes.get(uri)
        if prefix is None:
            message = f'"{local}" is in the namespace "{uri}", which has no prefix under [namespaces]'
            raise DecodeError(message, code="M292", place=f"body.{local}")
        return f"{prefix}:{local}"

    def limited(self) -> TreeKeys:
        """Returns this cache, or a new and empty one if it has too many keys."""
        return self if len(self) <= _MAX_KEYS else TreeKeys(self.marker, self._prefixes)


def attribute_keys(element: Element, keys: TreeKeys) -> dict[str, str]:
    """Returns the key of each attribute.

    When two differ only by namespace, the attributes in a namespace have the document's prefix.
    """
    key_of_tag = {tag: keys[tag] for tag in element.attrib}
    if len(set(key_of_tag.values())) == len(key_of_tag):
        return key_of_tag
    key_counts = Counter(key_of_tag.values())
    prefixes = {uri: prefix for prefix, uri in element.nsmap.items() if prefix}
    for tag, key in key_of_tag.items():
        if key_counts[key] > 1 and tag.startswith("{"):
            uri, _, local = tag[1:].partition("}")
            key_of_tag[tag] = f"{keys.marker}{prefixes.get(uri, 'xml')}:{local}"
    return key_of_tag
