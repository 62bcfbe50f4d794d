"""Reads shapes from XML Schemas."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cache, cached_property, partial
from typing import Final

from msgspec.structs import replace

from esb.groups import group_pairs
from esb.message.shapes.shape import UNKNOWN_SHAPE, Branches, Shape, ShapeField, ValueType, either, either_field
from esb.message.xml.xsd_content import (
    MAX_NESTED_GROUPS,
    Content,
    Node,
    SchemaContents,
    children_of,
    declared_tag,
    kind_of,
    local_name,
)
from esb.message.xml.xsd_particles import ANY, Particle

_TYPES: Final[Mapping[str, ValueType]] = {
    **dict.fromkeys(("integer", "long", "int", "short", "byte", "positiveInteger", "negativeInteger"), "int"),
    **dict.fromkeys(("nonNegativeInteger", "nonPositiveInteger"), "int"),
    **dict.fromkeys(("unsignedLong", "unsignedInt", "unsignedShort", "unsignedByte"), "int"),
    **dict.fromkeys(("decimal", "double", "float"), "decimal"),
    "boolean": "boolean",
    "date": "date",
    "dateTime": "timestamp",
    "anySimpleType": "",
}
_FACETS: Final = frozenset(
    {
        "minInclusive",
        "maxInclusive",
        "minExclusive",
        "maxExclusive",
        "length",
        "minLength",
        "maxLength",
        "totalDigits",
        "fractionDigits",
        "whiteSpace",
    }
)


def xsd_shape(contents: SchemaContents, roots: Sequence[str] = ()) -> Shape:
    """The shape of a body, which has one of these tags as its root. Without `roots` it has any of the global elements,
    of which those of the first schema come first."""
    namespace = next((node.getparent().get("targetNamespace", "") for node in contents.globals), "")
    elements = [node for tag in roots if (node := contents.find("element", tag)) is not None] or contents.globals
    return Shape(
        closed=True,
        limits={"namespace": namespace},
        is_xml_body=True,
        fields=cache(partial(_XsdShapes(contents).roots, elements)),
    )


class _XsdShapes:
    """Builds and caches the shapes of the elements, attributes and types of some XML Schemas."""

    def __init__(self, contents: SchemaContents) -> None:
        self._contents = contents
        self._shapes: dict[Node, Shape] = {}
        self._built_in = cache(_built_in)  # not for all schemas: the `combinations` would keep each in memory

    def roots(self, declarations: Sequence[Node]) -> Mapping[str, ShapeField]:
        nodes = [node for node in declarations if kind_of(node) == "element" and not _is(node, "abstract")]
        return _by_local_name(self._field(node, node, int(len(nodes) == 1), 1) for node in nodes)

    def _field(self, node: Node, use: Node, least: int, most: float) -> ShapeField:
        namespace, _, name = declared_tag(node).lstrip("{").rpartition("}")
        name = f"@{name}" if kind_of(node) == "attribute" else name
        shape = partial(self._shape_of, use if use.get("fixed") is not None else node)
        return ShapeField(name, shape, least, most, namespace, _description(use) or _description(node))

    def _shape_of(self, node: Node | None, depth: int = 0) -> Shape:
        """The shape of an element, an attribute or a type."""
        if node is None or depth > MAX_NESTED_GROUPS:
            return UNKNOWN_SHAPE
        if node not in self._shapes:
            builders = {"complexType": self._complex_type, "simpleType": self._simple_type}
            self._shapes.setdefault(node, builders.get(kind_of(node), self._declared)(node, depth + 1))
        return self._shapes[node]

    def _declared(self, node: Node, depth: int) -> Shape:
        shape = self._type_in(node, "type", depth)
        for attribute in ("ref", "substitutionGroup"):
            if shape is UNKNOWN_SHAPE and node.get(attribute):
                shape = self._shape_of(self._contents.referred(node, attribute, kind_of(node)), depth)
        shape = shape if node.get("fixed") is None else replace(shape, codes=(node.get("fixed"),))
        return replace(shape, nullable=True) if _is(node, "nillable") else shape

    def _type_in(self, node: Node, attribute: str, depth: int) -> Shape:
        """Returns the shape of the type that a schema's node defines inline, or else names in this attribute."""
        for child in children_of(node):
            if kind_of(child) in ("complexType", "simpleType"):
                return self._shape_of(child, depth)
        return self._named_type(node, attribute, node.get(attribute, ""), depth)

    def _named_type(self, node: Node, attribute: str, name: str, depth: int) -> Shape:
        for kind in ("complexType", "simpleType"):
            if (definition := self._contents.referred(node, attribute, kind, name)) is not None:
                return self._shape_of(definition, depth)
        prefix, _, local = name.strip().rpartition(":")
        is_built_in = local not in ("", "anyType") and node.nsmap.get(prefix or None) == node.nsmap[node.prefix]
        return self._built_in(local) if is_built_in else UNKNOWN_SHAPE

    def _simple_type(self, node: Node, depth: int) -> Shape:
        shape = UNKNOWN_SHAPE
        for part in children_of(node):
            if kind_of(part) == "restriction":
                shape = _restricted(self._type_in(part, "base", depth), part)
            elif kind_of(part) == "union":
                named = [self._named_type(part, "type", name, depth) for name in part.get("memberTypes", "").split()]
                inline = [self._shape_of(one, depth) for one in children_of(part) if kind_of(one) == "simpleType"]
                shape = replace(either(named + inline), limits={"union": (*named, *inline)})
            elif kind_of(part) == "list":
                shape = Shape(type="text", closed=True, limits={"list": self._type_in(part, "itemType", depth)})
        return replace(shape, description=_description(node), subtypes=cache(partial(self._subtypes, node)))

    def _complex_type(self, node: Node, depth: int) -> Shape:
        content = self._contents.content_of(node)
        derivation = _derivation(node)
        assert content is not None
        text = UNKNOWN_SHAPE
        is_open = ANY in content.particle.names
        if derivation is not None and kind_of(derivation.getparent()) == "simpleContent":
            text = _restricted(self._type_in(derivation, "base", depth), derivation)
        elif derivation is not None and kind_of(derivation) == "extension":
            is_open = is_open or not self._type_in(derivation, "base", depth).closed
        attributes = {declared_tag(one): (one, use) for one, use in self._attributes(node, 0)}
        is_mixed = any(_is(part, "mixed") for part in (node, *children_of(node)))
        return Shape(
            type="text" if is_mixed and not content.declarations else text.type,
            codes=text.codes,
            limits={**text.limits, "mixed": True} if is_mixed else text.limits,
            description=_description(node),
            closed=not is_open and all(kind_of(one) == "attribute" for one, _ in attributes.values()),
            content=content.particle,
            choices=lambda: list(_required_choices(content.particle)),
            fields=cache(lambda: _by_local_name(self._fields(content, attributes))),
            subtypes=cache(partial(self._subtypes, node)),
        )

    def _fields(self, content: Content, attributes: Mapping[str, tuple[Node, Node]]) -> Iterator[ShapeField]:
        for node, use in attributes.values():
            if kind_of(node) == "attribute" and use.get("use") != "prohibited":
                yield self._field(node, use, int(use.get("use") == "required"), 1)
        for tag, node in content.declarations.items():
            if not _is(node, "abstract"):
                yield self._field(node, content.uses[tag], content.particle.need(tag), content.particle.room(tag))

    def _attributes(self, parent: Node | None, depth: int) -> Iterator[tuple[Node, Node]]:
        """The declaration and the use of each attribute and wildcard. A base type comes first."""
        if parent is None or depth > MAX_NESTED_GROUPS:
            return
        for node in children_of(parent):
            match kind_of(node):
                case "attribute" | "anyAttribute":
                    declaration = self._contents.referred(node, "ref", "attribute") if node.get("ref") else node
                    yield node if declaration is None else declaration, node
                case "attributeGroup":
                    yield from self._attributes(self._contents.referred(node, "ref", "attributeGroup"), depth + 1)
                case "simpleContent" | "complexContent" | "extension" | "restriction":
                    yield from self._attributes(self._contents.referred(node, "base", "complexType"), depth + 1)
                    yield from self._attributes(node, depth + 1)

    def _subtypes(self, node: Node) -> Mapping[str, Shape]:
        found = list(self._derived.get(node, ()))
        for one in found:
            found += [other for other in self._derived.get(one, ()) if other not in found]
        return {declared_tag(one): self._shape_of(one) for one in found}

    @cached_property
    def _derived(self) -> Mapping[Node, list[Node]]:
        derived = defaultdict(list)
        for node in self._contents.globals:
            derivation = _derivation(node) if kind_of(node) == "complexType" else None
            if derivation is not None:
                for kind in ("complexType", "simpleType"):
                    derived[self._contents.referred(derivation, "base", kind)].append(node)
        return derived


def _built_in(name: str) -> Shape:
    return Shape(type=_TYPES.get(name, "text"), closed=True, limits={"base": name})


def _restricted(base: Shape, restriction: Node) -> Shape:
    facets = group_pairs((kind_of(facet), facet.get("value")) for facet in children_of(restriction))
    limits = {**base.limits, **{name: values[0] for name, values in facets.items() if name in _FACETS}}
    if "pattern" in facets:  # each step of a derivation adds a pattern, and all must match
        limits["pattern"] = (*base.limits.get("pattern", ()), "|".join(facets["pattern"]))
    return replace(base, codes=tuple(facets.get("enumeration", ())) or base.codes, limits=limits)


def _derivation(complex_type: Node) -> Node | None:
    """The `xs:extension` or `xs:restriction` of a complex type."""
    parts = (part for content in children_of(complex_type) for part in children_of(content))
    return next((part for part in parts if kind_of(part) in ("extension", "restriction")), None)


def _required_choices(particle: Particle) -> Iterator[Branches]:
    if particle.least and particle.kind == "choice":
        yield list(_branches(particle))
    elif particle.least:
        yield from (choice for part in particle.parts for choice in _required_choices(part))


def _branches(particle: Particle) -> Iterator[list[str]]:
    if particle.least and (particle.kind == "choice" or len(particle.parts) == 1):
        yield from (branch for part in particle.parts for branch in _branches(part))
    else:
        yield [local_name(tag) for tag in particle.names if tag != ANY and particle.need(tag)]


def _by_local_name(fields: Iterator[ShapeField]) -> Mapping[str, ShapeField]:
    """Returns the fields by their local names. Elements of one name in several namespaces are merged, as in a tree."""
    found: dict[str, ShapeField] = {}
    for field in fields:
        if (other := found.get(field.name)) is not None:
            field = replace(either_field([other, field]), least=other.least + field.least, most=other.most + field.most)
        found[field.name] = field
    return found


def _description(node: Node) -> str:
    """The first text of the documentation. UBL and CII have a record of CCTS there, with a `Definition`."""
    documentation = node.find("{*}annotation/{*}documentation")
    if documentation is None:
        return ""
    definitions = (one for one in documentation.iter("{*}*") if local_name(one.tag) == "Definition")
    labelled = (one for one in documentation.itersiblings("{*}documentation") if one.get("source") == "Definition")
    return " ".join("".join(next(definitions, next(labelled, documentation)).itertext()).split())


def _is(node: Node, attribute: str) -> bool:
    return node.get(attribute, "").strip() in ("true", "1")
