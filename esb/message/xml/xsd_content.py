"""Reads from XML Schemas which children each element has. Names are tags of lxml: `{namespace}name`."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from math import inf
from typing import Any, Final

from esb.message.xml.xsd_particles import ANY, Particle, arrange, ranks_of

_XS: Final = "{http://www.w3.org/2001/XMLSchema}"
MAX_NESTED_GROUPS: Final = 100
"""The schemas of a WSDL may be broken, with a group or a type that contains itself."""
Node = Any
"""An lxml element of a schema. It is only read, so that any thread may use it."""


class Content:
    """The content model of a complex type: the order of its children, and the declaration of each name.

    `uses` has the node at which each name is used, which may be a reference.
    """

    def __init__(self, particle: Particle, elements: dict[str, tuple[Node, Node]]) -> None:
        self.particle = particle
        self.declarations = {tag: declaration for tag, (declaration, _) in elements.items()}
        self.uses = {tag: use for tag, (_, use) in elements.items()}
        self._by_local_name = {local_name(name): name for name in reversed(elements)}

    def name_of(self, tag: str) -> str:
        """Returns the name under which the content model lists a child with this tag; "" when it has none.

        A wrong namespace is left to the validation.
        """
        if tag in self.declarations:
            return tag
        return ANY if ANY in self.particle.names else self._by_local_name.get(local_name(tag), "")

    def order_of(self, tags: Sequence[str]) -> list[int]:
        """The positions of children with these tags in the right order, unknown ones last. Raises UnclearOrder."""
        named = [(self.name_of(tag), at) for at, tag in enumerate(tags)]
        known = arrange(self.particle, [child for child in named if child[0]])
        return [at for _, at in known] + [at for name, at in named if not name]

    def rank_of(self, tag: str) -> int | None:
        """The number by which `order_of` sorts a child; None if its position depends on the other children."""
        return self._ranks.get(self.name_of(tag))

    @cached_property
    def _ranks(self) -> dict[str, int]:
        return ranks_of(self.particle)


class SchemaContents:
    """An index over some XML Schemas, which finds their declarations and the content model of each type.

    It takes the `xs:schema` elements, among which are all that they include and import.
    """

    def __init__(self, schemas: Iterable[Node]) -> None:
        self._named: dict[tuple[str, str], list[Node]] = defaultdict(list)
        """By kind and tag, and by kind and local name. A redefinition comes before its original."""
        self._substitutes: dict[Node, list[Node]] = defaultdict(list)
        self._contents: dict[Node, Content] = {}
        nodes = [node for schema in schemas for node in children_of(schema)]
        nodes[:0] = [inner for node in nodes if kind_of(node) == "redefine" for inner in children_of(node)]
        self.globals = nodes
        roots = dict.fromkeys(node.getparent() for node in reversed(nodes))
        self.prefixes = {uri: prefix for root in roots for prefix, uri in root.nsmap.items() if prefix}
        """The prefix that the schemas use for each namespace."""
        self._has_plain_names = any(kind_of(node) == "import" and not node.get("namespace") for node in nodes)
        for node in nodes:
            if name := node.get("name"):
                self._named[kind_of(node), declared_tag(node)].append(node)
                self._named[kind_of(node), f"{ANY}{name}"].append(node)
        for node in nodes:
            if (head := self.referred(node, "substitutionGroup", "element")) is not None:
                self._substitutes[head].append(node)

    def find(self, kind: str, tag: str, *, besides: Iterable[Node] = ()) -> Node | None:
        """Returns the global declaration of this kind and tag, or None.

        An included schema without a namespace takes any, so a match of the local name is enough.
        """
        found = (*self._named.get((kind, tag), ()), *self._named.get((kind, f"{ANY}{local_name(tag)}"), ()))
        return next((node for node in found if node not in besides), None)

    def may_inherit_namespace(self, node: Node) -> bool:
        """Whether an element is of a schema without a namespace, which gets that of the schema that includes it."""
        return not self._has_plain_names and _is_qualified(node) and "}" not in declared_tag(node)

    def content_of(self, node: Node | None) -> Content | None:
        """The content of an element or a complex type; None when it has no complex type."""
        if node is not None and node not in self._contents:
            definition = self._type_of(node)
            if definition is not None:
                elements: dict[str, tuple[Node, Node]] = {}
                particle = Particle.group("sequence", list(self._particles(definition, elements, 0)))
                self._contents[node] = Content(particle, elements)
        return self._contents.get(node)

    def _type_of(self, node: Node) -> Node | None:
        for _ in range(MAX_NESTED_GROUPS):
            if node is None or kind_of(node) == "complexType":
                return node
            if node.get("type"):
                return self.referred(node, "type", "complexType")
            inline = [child for child in children_of(node) if kind_of(child) == "complexType"]
            node = inline[0] if inline else self.referred(node, "substitutionGroup", "element")
        return None

    def referred(self, node: Node, attribute: str, kind: str, name: str = "") -> Node | None:
        """Resolves a reference in an XML Schema: returns the global declaration that a node's attribute names, or None.

        `name` is one name of an attribute that has several.
        """
        if not (name := name or node.get(attribute)):
            return None
        prefix, _, local = name.strip().rpartition(":")
        tag = _tag(node.nsmap.get(prefix or None, ""), local)
        is_redefined = kind != "element" and attribute != "type"
        return None if tag.startswith(_XS) else self.find(kind, tag, besides=[*node.iterancestors()] * is_redefined)

    def _particles(self, parent: Node | None, elements: dict[str, tuple[Node, Node]], depth: int) -> Iterator[Particle]:
        if parent is None or depth > MAX_NESTED_GROUPS:
            return
        for node in children_of(parent):
            least, most = _occurrences(node)
            match kind_of(node) if most else "":
                case "element":
                    members = {declared_tag(member): (member, node) for member in self._with_substitutes(node)}
                    elements |= members
                    yield Particle.group("choice", [Particle.element(tag, 1, 1) for tag in members], least, most)
                case "any":
                    yield Particle.element(ANY, least, most)
                case "sequence" | "choice" | "all" as kind:
                    yield Particle.group(kind, list(self._particles(node, elements, depth + 1)), least, most)
                case "group":
                    parts = self._particles(self.referred(node, "ref", "group"), elements, depth + 1)
                    yield Particle.group("sequence", list(parts), least, most)
                case "extension":
                    yield from self._particles(self.referred(node, "base", "complexType"), elements, depth + 1)
                    yield from self._particles(node, elements, depth + 1)
                case "complexContent" | "restriction":
                    yield from self._particles(node, elements, depth + 1)

    def _with_substitutes(self, element: Node) -> list[Node]:
        head = self.referred(element, "ref", "element") if element.get("ref") else element
        members = [] if head is None else [head]
        for member in members:
            members += [other for other in self._substitutes.get(member, ()) if other not in members]
        return members


def local_name(tag: str) -> str:
    return tag.rpartition("}")[2]


def _tag(namespace: str, name: str) -> str:
    return f"{{{namespace}}}{name}" if namespace else name


def declared_tag(node: Node) -> str:
    """Returns the tag that a node of a schema declares: `{namespace}name`, or the bare name if it is unqualified."""
    name = node.get("name") or node.get("ref", "").rpartition(":")[2]
    return _tag(_schema_of(node).get("targetNamespace", "") if _is_qualified(node) else "", name)


def _schema_of(node: Node) -> Node:
    return next(parent for parent in node.iterancestors() if kind_of(parent) == "schema")


def _is_qualified(node: Node) -> bool:
    is_global = kind_of(node.getparent()) in ("schema", "redefine")
    return is_global or node.get("form", _schema_of(node).get(f"{kind_of(node)}FormDefault")) == "qualified"


def _occurrences(node: Node) -> tuple[int, float]:
    least = node.get("minOccurs", "1").strip()
    most = node.get("maxOccurs", "1").strip()
    return int(least) if least.isdecimal() else 1, int(most) if most.isdecimal() else inf


def children_of(node: Node) -> list[Node]:
    return [child for child in node if isinstance(child.tag, str)]


def kind_of(node: Node) -> str:
    """Returns the kind of a node of a schema, such as `element` for `xs:element`."""
    return str(node.tag).removeprefix(_XS)
