"""Puts the elements of an XML document into the order and the namespaces of its XML Schema."""

import re
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, Literal
lazy from xml.parsers import expat

from esb.errors import DecodeError
from esb.message.shapes.xsd_shapes import xsd_shape
from esb.message.time_limit import extra_time
from esb.message.xml.xml_known_tags import KnownTags
from esb.message.xml.xml_namespaces import Naming, NewPrefixes, Renamer
from esb.message.xml.xml_pieces import UnusualDocument
from esb.message.xml.xml_sorter import Sorter
from esb.message.xml.xsd_content import SchemaContents

_MAX_S_PER_BYTE: Final = 2e-5
"""The time that ordering may take beyond `step_timeout`. The parser needs several seconds for a megabyte."""
_DECLARED_ENCODING: Final = re.compile(rb"""<\?xml\s[^>]*?encoding\s*=\s*["']([\w.-]+)""")


class ElementOrder:
    """Sorts the elements of XML documents into the order that their XML Schema demands.

    It takes the `xs:schema` elements of lxml, among which are all that they include and import. It may be used by
    several threads.
    """

    def __init__(self, schemas: Iterable[Any], roots: Sequence[str] = ()) -> None:
        """`roots` are the tags that the shape allows as the root; none means each global element."""
        self._contents = SchemaContents(schemas)
        self.shape = xsd_shape(self._contents, roots)
        """The shape of a body by the same schemas."""
        self._known = KnownTags(self._contents, self.shape)

    def apply(
        self,
        document: bytes,
        declared_as: str = "",
        namespaces: Literal["keep", "inner", "all"] = "keep",
        is_new: bool = False,
    ) -> bytes:
        """Returns the document with its elements in the order of the schema.

        Elements that the schema lacks come last in their parent, and elements within a text stay. `declared_as` is the
        tag of the root's declaration, if that is not its own. With `namespaces` the names get those of the schema:
        below a root that has its namespace, or with "all" also a root without one. `is_new` says that the document is
        written from a tree, so no sender has chosen its namespaces.

        Raises EncodeError for an unknown root and when the order is unclear, and DecodeError.
        """
        try:
            encoding = _encoding_of(document)
            text = document.decode(encoding)
            is_utf_8 = encoding.lower() == "utf-8"
            given = document if is_utf_8 else text.encode()
            with extra_time(len(given) * _MAX_S_PER_BYTE):
                ordered = self._in_order(given, Naming(declared_as, namespaces, is_new))
        except (expat.ExpatError, UnicodeError, LookupError) as error:
            raise DecodeError(f"not XML: {error}", code="M210") from None
        if ordered == given:
            return document
        return bytes(ordered) if is_utf_8 else ordered.decode().encode(encoding)

    def _in_order(self, document: bytes, naming: Naming) -> bytes | bytearray:
        if self._known.is_full:
            self._known = KnownTags(self._contents, self.shape)
        with suppress(UnusualDocument):
            return self._known.apply(document, naming)
        if naming.namespaces == "keep":
            return Sorter(self._contents, document, naming.declared_as).run()
        prefixes = NewPrefixes(self._contents.prefixes, document)
        renamer = Renamer(self._contents, self.shape, document, naming, prefixes.add)
        ordered = Sorter(self._contents, document, naming.declared_as, renamer).run()
        if renamer.edits:  # they move the offsets, so the new document is sorted again
            return Sorter(self._contents, renamer.edited(prefixes.declarations()), naming.declared_as).run()
        return ordered


def _encoding_of(document: bytes) -> str:
    """An encoding in which the bytes can be read, and written again as they are."""
    if document.startswith((BOM_UTF16_LE, b"<\0")):
        return "utf-16-le"
    if document.startswith((BOM_UTF16_BE, b"\0<")):
        return "utf-16-be"
    if declared := _DECLARED_ENCODING.match(document):
        return declared[1].decode()
    try:
        document.decode()
    except UnicodeDecodeError:
        return "latin-1"
    return "utf-8"
