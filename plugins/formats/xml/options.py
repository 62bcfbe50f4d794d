"""The options of the codec `xml`."""

from __future__ import annotations

from typing import Literal

from esb_plugins.formats.xml.path_types import LeafType
from msgspec import Struct

from esb import Encoding, Size

Loss = Literal["comments", "pi", "order", "mixed", "namespaces"]


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How XML is read and written.

    Reading: `encoding` replaces the declared one. `arrays` are paths that are always lists, even with one element.
    `types` gives elements and attributes (`"Order.@id"`) a type. `prefixes`: names have the prefixes of `[namespaces]`.
    `mode = "jsonml"` keeps the order of elements and mixed text, as lists. `depth`, `max_attributes` (of one element)
    and `max_size` (of a document that is read as a whole) are limits.

    Writing: `root` names the root element for a body that has none. `declaration`: whether the XML declaration is
    written. `encoding`: default is that of the original, else UTF-8. `indent`: spaces per level. `namespaces`: more
    prefixes than those of `[namespaces]`, and `default`. `empty`: `<a/>` or `<a></a>`. `nulls`: how null is written (no
    default). `lossy`: which parts of the original document may be lost.
    """

    format: Literal["xml"] = "xml"
    encoding: Encoding | None = None
    arrays: list[str] = []
    types: dict[str, LeafType] = {}
    prefixes: bool = False
    mode: Literal["tree", "jsonml"] = "tree"
    depth: int = 100
    max_attributes: int = 256
    max_size: Size = Size(64_000_000)
    root: str | None = None
    declaration: bool | None = None
    indent: int = 0
    namespaces: dict[str, str] = {}
    empty: Literal["short", "long"] = "short"
    nulls: Literal["nil", "omit", "empty"] | None = None
    lossy: list[Loss] = []
