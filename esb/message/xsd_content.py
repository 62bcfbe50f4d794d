"""Reads from XML Schemas which children each element has. Names are tags of lxml: `{namespace}name`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from math import inf
from typing import Any, Final

from esb.message.xsd_particles import ANY, Particle

_XS: Final = "{http://www.w3.org/2001/XMLSchema}"
_MAX_NESTED_GROUPS: Final = 100
"""The schemas of a WSDL may be broken, with a group or a type that contains itself."""
Node = Any
"""An lxml element of a schema. It is only read, so that any thread may use it."""


class Content:
    """The children of a complex type: their order, and the declaration of each name."""

    def __init__(self, particle: Particle, declarations: dict[str, Node]) -> None:
        self.particle = particle
        self.declarations = declarations
        self._by_local_name = {local_name(name): name for name in reversed(declarations)}

    def name_of(self, tag: str) -> str:
        """The name of a child in the particle; "" when it has none. A wrong namespace is left to a check."""
        if tag in self.declarations:
            return tag
        return ANY if ANY in self.particle.names else self._by_local_name.get(local_name(tag), "")


class SchemaContents:
    """The contents of the types of some `xs:schema` elements, among which are all that they include and import."""

    def __init__(self, schemas: Iterable[Node]) -> None:
        self._named: dict[tuple[str, str], list[Node]] = defaultdict(list)
        """By kind and tag, and by kind and local name. A redefinition comes before its original."""
        self._substitutes: dict[Node, list[Node]] = defaultdict(list)
        self._contents: dict[Node, Content] = {}
        nodes = [node for schema in schemas for node in _children(schema)]
        nodes[:0] = [inner for node in nodes if _kind(node) == "redefine" for inner in _children(node)]
        for node in nodes:
            if name := node.get("name"):
                self._named[_kind(node), _declared_tag(node)].append(node)
                self._named[_kind(node), f"{ANY}{name}"].append(node)
        for node in nodes:
            if (head := self._referred(node, "substitutionGroup", "element")) is not None:
                self._substitutes[head].append(node)

    def find(self, kind: str, tag: str, *, besides: Iterable[Node] = ()) -> Node | None:
        """A global declaration. An included schema without a namespace takes any, so the local name is enough."""
        found = (*self._named.get((kind, tag), ()), *self._named.get((kind, f"{ANY}{local_name(tag)}"), ()))
        return next((node for node in found if node not in besides), None)

    def content_of(self, node: Node | None) -> Content | None:
        """The content of an element or a complex type; None when it has no complex type."""
        if node is not None and node not in self._contents and (definition := self._type_of(node)) is not None:
            declarations: dict[str, Node] = {}
            particle = Particle.group("sequence", list(self._particles(definition, declarations, 0)))
            self._contents[node] = Content(particle, declarations)
        return self._contents.get(node)

    def _type_of(self, node: Node) -> Node | None:
        for _ in range(_MAX_NESTED_GROUPS):
            if node is None or _kind(node) == "complexType":
                return node
            if node.get("type"):
                return self._referred(node, "type", "complexType")
            inline = [child for child in _children(node) if _kind(child) == "complexType"]
            node = inline[0] if inline else self._referred(node, "substitutionGroup", "element")
        return None

    def _referred(self, node: Node, attribute: str, kind: str) -> Node | None:
        if not (name := node.get(attribute)):
            return None
        prefix, _, local = name.strip().rpartition(":")
        tag = _tag(node.nsmap.get(prefix or None, ""), local)
        is_redefined = kind != "element" and attribute != "type"
        return None if tag.startswith(_XS) else self.find(kind, tag, besides=[*node.iterancestors()] * is_redefined)

    def _particles(self, parent: Node | None, declarations: dict[str, Node], depth: int) -> Iterator[Particle]:
        for node in () if parent is None or depth > _MAX_NESTED_GROUPS else _children(parent):
            least, most = _occurrences(node)
            match _kind(node) if most else "":
                case "element":
                    members = {_declared_tag(member): member for member in self._with_substitutes(node)}
                    declarations |= members
                    yield Particle.group("choice", [Particle.element(tag, 1, 1) for tag in members], least, most)
                case "any":
                    yield Particle.element(ANY, least, most)
                case "sequence" | "choice" | "all" as kind:
                    yield Particle.group(kind, list(self._particles(node, declarations, depth + 1)), least, most)
                case "group":
                    parts = self._particles(self._referred(node, "ref", "group"), declarations, depth + 1)
                    yield Particle.group("sequence", list(parts), least, most)
                case "extension":
                    yield from self._particles(self._referred(node, "base", "complexType"), declarations, depth + 1)
                    yield from self._particles(node, declarations, depth + 1)
                case "complexContent" | "restriction":
                    yield from self._particles(node, declarations, depth + 1)

    def _with_substitutes(self, element: Node) -> list[Node]:
        head = self._referred(element, "ref", "element") if element.get("ref") else element
        members = [] if head is None else [head]
        for member in members:
            members += [other for other in self._substitutes.get(member, ()) if other not in members]
        return members


def local_name(tag: str) -> str:
    return tag.rpartition("}")[2]


def _tag(namespace: str, name: str) -> str:
    return f"{{{namespace}}}{name}" if namespace else name


def _declared_tag(node: Node) -> str:
    schema = next(parent for parent in node.iterancestors() if _kind(parent) == "schema")
    is_global = _kind(node.getparent()) in ("schema", "redefine")
    is_qualified = is_global or node.get("form", schema.get("elementFormDefault")) == "qualified"
    return _tag(schema.get("targetNamespace", "") if is_qualified else "", node.get("name", ""))


def _occurrences(node: Node) -> tuple[int, float]:
    least, most = node.get("minOccurs", "1").strip(), node.get("maxOccurs", "1").strip()
    return int(least) if least.isdecimal() else 1, int(most) if most.isdecimal() else inf


def _children(node: Node) -> list[Node]:
    return [child for child in node if isinstance(child.tag, str)]


def _kind(node: Node) -> str:
    return str(node.tag).removeprefix(_XS)
