"""The fields that a body has at a step: by a contract, by the shape of a read, or by the map that has built it."""

from collections.abc import Sequence
from typing import Final, Literal

from msgspec import Struct

from esb.message.shapes.shape import Shape

_XML_ONLY: Final = frozenset(("#text", "#mixed", "@type", "@nil", "@schemaLocation", "@noNamespaceSchemaLocation"))
"""Names in a tree of XML that no schema declares."""


class KnownFields(Struct, frozen=True):
    """The fields of a body. `declarer` names their source: `contract order@1`, `shape order@1` or `map order_to_erp`.
    `changed`: a step has set or removed some since. `values` is "xml" for XML Schema, "typed" when the contract tells
    numbers from texts, and "texts" when all single values are texts."""

    declarer: str
    shape: Shape
    values: Literal["", "xml", "typed", "texts"] = ""
    changed: bool = False
    is_certain: bool = True
    """Whether a name outside of the shape is an error. Documents may break the shape of a read."""

    def type_at(self, keys: Sequence[str]) -> str:
        """The type of a field in expressions; "" when it is not certain."""
        shape = self.shape.at(keys)
        if self.values == "typed" and shape.limits.get("type") in ("number", "integer") and not shape.nullable:
            return "decimal"
        return "string" if self.values == "texts" else str(shape.limits.get("result", ""))

    def lacks(self, keys: Sequence[str]) -> bool:
        """Whether the body's shape has no field at a path.

        The name "" matches any field, and XML prefixes are ignored.
        """
        *above, name = (key.rpartition(":")[2] for key in keys)
        return "" not in keys and self.shape.at(above).field(name) is None

    def has_names(self, shape: Shape, key: str) -> bool:
        """Whether the shape can tell if a field with this name exists. In contracts other than XML Schema, a single
        value may be an element with attributes, or have components.
        """
        if self.values == "xml":
            return shape.known and key not in _XML_ONLY and not key.startswith("@xmlns") and ":" not in key
        is_dotted = "." in key and key.partition(".")[0] in shape.fields()  # a column, in a field list
        return not is_dotted and (bool(shape.fields()) or (shape.closed and not shape.type))
