"""The options of the codec `xml`."""

from typing import Literal

from msgspec import Struct

from esb import Encoding, FieldType, Size

Loss = Literal["comments", "pi", "order", "mixed", "namespaces"]


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options for reading and writing XML."""

    format: Literal["xml"] = "xml"
    encoding: Encoding | None = None
    """Reading: replaces the declared encoding. Writing: the default is the encoding of the original, else UTF-8."""
    arrays: list[str] = []
    """Reading: paths that are always lists, even with one element. With `[*]` also without any."""
    types: dict[str, FieldType] = {}
    """Reading: the types of elements and attributes (`"Order.@id"`)."""
    prefixes: bool = False
    """Reading: whether names have the prefixes of `[namespaces]`."""
    mode: Literal["tree", "jsonml"] = "tree"
    """Reading: "jsonml" keeps the order of elements and mixed text, as lists."""
    depth: int = 100
    max_attributes: int = 256
    """The most attributes of one element."""
    max_size: Size = Size(64_000_000)
    """The largest document that is read as a whole."""
    root: str | None = None
    """Writing: the root element for a body that has none."""
    declaration: bool | None = None
    """Writing: whether the XML declaration is written."""
    indent: int = 0
    """Writing: spaces per level."""
    namespaces: dict[str, str] = {}
    """Writing: prefixes in addition to `[namespaces]`, and `default`."""
    empty: Literal["short", "long"] = "short"
    """Writing: `<a/>` or `<a></a>`."""
    cdata: list[str] = []
    """Writing: the paths of the elements whose text is a CDATA section."""
    nulls: Literal["nil", "omit", "empty"] | None = None
    """Writing: the form of null. It has no default."""
    lossy: list[Loss] = []
    """Writing: the parts of the original document that may be lost. Reading: with "order", another format may lose the
    order of elements without a warning."""
    order: str | None = None
    """Writing: the contract in XML Schema that gives the order and the namespaces of the elements."""
