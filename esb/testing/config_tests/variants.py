"""Varies a document as its shape allows. Each variant has one change, in all items of the lists above it. Pure."""

import copy
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import permutations
from typing import Any, Final, NamedTuple, cast

from lxml import etree

from esb.config.contracts.xsd_checker import parse_xml
from esb.config.sections.option_values import leaves
from esb.groups import group_by
from esb.message.shapes.shape import Shape, ShapeField
from esb.message.shapes.walks import Keys
from esb.message.xml.xsd_content import local_name
from esb.message.xml.xsd_particles import Particle
from esb.plugin.codecs import Codec

_NIL: Final = "{http://www.w3.org/2001/XMLSchema-instance}nil"
_EXAMPLES: Final = {"int": 1, "decimal": 1, "boolean": True, "date": "2024-01-31", "timestamp": "2024-01-31T12:00:00Z"}
_MAX_DEPTH: Final = 8
"""A required field may contain its own type."""


class DocumentEdit(NamedTuple):
    """One possible change of a sample, such as removing an optional field. `path` and `words` name it, and `apply`
    carries it out.
    """

    path: Keys
    words: str
    apply: Callable[[], object]


class XmlSample:
    """An XML sample from which variants are made. It changes the elements themselves, so that their namespaces and
    their order stay.
    """

    def __init__(self, body: bytes, shape: Shape) -> None:
        self._root = cast("Any", parse_xml(body))
        self._texts: list[str] = [text.strip() for text in self._root.xpath("//text() | //@*") if text.strip()]
        self._name = etree.QName(self._root)
        self._field = shape.field(self._name.localname)

    def changes(self, along: Keys = ()) -> Iterator[DocumentEdit]:
        """Yields the changes that the schema allows in the XML sample, each of which makes a test variant.

        With `along`, it descends only into the elements on that path.
        """
        if self._field is not None:
            yield from self._changes(self._root, self._field.shape, (self._field.name,), along)

    def encode(self) -> bytes:
        tree = self._root.getroottree()
        return bytes(etree.tostring(tree, encoding=tree.docinfo.encoding))

    def _changes(self, element: Any, shape: Shape, above: Keys, along: Keys) -> Iterator[DocumentEdit]:
        for key in element.attrib:
            field = shape.field(f"@{local_name(key)}")
            if field is not None and not field.least:
                yield DocumentEdit((*above, field.name), "is absent", partial(element.attrib.pop, key))
        children = group_by(element.iterchildren("{*}*"), lambda child: local_name(child.tag))
        chosen = {name for choice in shape.choices() if all(choice) for branch in choice for name in branch}
        for name, same in children.items():
            if (field := shape.field(name)) is None:
                continue
            path = (*above, name)
            if not field.least and name not in chosen:
                yield DocumentEdit(path, "is absent", partial(_remove, same))
            if field.most > len(same):
                yield DocumentEdit(
                    path, "comes twice", partial(_double, same[: int(min(len(same), field.most - len(same)))])
                )
            if field.shape.nullable:
                yield DocumentEdit(path, "is nil", partial(_make_nil, same[0]))
            if not along or path == along[: len(path)]:
                for child in same:
                    yield from self._changes(child, field.shape, path, along)
        for own, other in _pairs_of_branches(shape.content):
            old = [name for name in children if name in map(local_name, own.names)]
            new = [field for name in _fewest_names(other) if (field := shape.field(name)) is not None]
            if old and new and {field.name for field in new} != set(old):
                gone = [child for name in old for child in children[name]]
                words = f"gives way to {' and '.join(field.name for field in new)}"
                yield DocumentEdit((*above, old[0]), words, partial(self._replace, gone, new))

    def _replace(self, old: Sequence[Any], new: Sequence[ShapeField]) -> None:
        for field in new:
            old[0].addprevious(self._example(field, 0))
        _remove(old)

    def _example(self, field: ShapeField, depth: int) -> Any:
        """Builds an example element for a field, with its required attributes and children.

        It uses the sample's namespace, because a sample of another version has another namespace than the schema.
        """
        is_main = self._field is not None and field.namespace == self._field.namespace
        shape = field.shape
        namespace = self._name.namespace if is_main else field.namespace
        element = etree.Element(etree.QName(namespace or None, field.name))
        element.text = _as_text(_example_value(shape, self._texts)) if shape.type else None
        for own in (own for own in shape.fields().values() if own.least and own.name.startswith("@")):
            element.set(
                etree.QName(own.namespace or None, own.name[1:]), _as_text(_example_value(own.shape, self._texts))
            )
        if shape.content and depth < _MAX_DEPTH:
            for name in _fewest_names(shape.content):
                element.extend(self._example(child, depth + 1) for child in [shape.field(name)] if child is not None)
        return element


def _remove(elements: Sequence[Any]) -> None:
    for element in elements:
        element.getparent().remove(element)


def _double(elements: Sequence[Any]) -> None:
    for element in elements:
        element.addnext(copy.deepcopy(element))


def _make_nil(element: Any) -> None:
    element[:] = []
    element.text = None
    element.set(_NIL, "true")


def _as_text(value: object) -> str:
    return "true" if value is True else str(value)


def _pairs_of_branches(particle: Particle | None) -> Iterator[tuple[Particle, ...]]:
    if particle is not None:
        yield from permutations(particle.parts, 2) if particle.kind == "choice" else ()
        for part in particle.parts:
            yield from _pairs_of_branches(part)


def _fewest_names(particle: Particle) -> list[str]:
    """Lists the element names that one occurrence of an XSD particle needs at least, with the first branch of each
    choice.
    """
    if particle.kind == "element":
        return [local_name(tag) for tag in particle.names]
    parts = particle.parts[:1] if particle.kind == "choice" else particle.parts
    return [name for part in parts if part.least for name in _fewest_names(part) * part.least]


class JsonSample:
    """A JSON sample from which variants are made. It changes the tree that the codec of the route reads."""

    def __init__(self, body: bytes, shape: Shape, codec: Codec) -> None:
        self._shape = shape
        self._codec = codec
        self._holder = [codec.decode(body).tree]
        self._texts = [value for _, value in leaves(self._holder) if isinstance(value, str)]

    def changes(self, along: Keys = ()) -> Iterator[DocumentEdit]:
        """Yields each single edit, such as removing an optional field, after which the sample still fits its schema.

        With `along`, it descends only into the fields on that path.
        """
        return self._changes(self._holder, 0, self._shape, (), along)

    def encode(self) -> bytes:
        return self._codec.encode(self._holder[0], None)

    def _changes(self, owner: Any, key: str | int, shape: Shape, path: Keys, along: Keys) -> Iterator[DocumentEdit]:
        if along and path != along[: len(path)]:
            return
        value = owner[key]
        put = partial(owner.__setitem__, key)
        if isinstance(value, list):
            if value:
                yield DocumentEdit(path, "is empty", partial(put, []))
                yield DocumentEdit(path, "has each item twice", partial(put, value * 2))
            for at in range(len(value)):
                yield from self._changes(value, at, shape, path, along)
        if isinstance(value, dict):
            for name in value:
                field = shape.field(name)
                if field is not None and not field.least:
                    yield DocumentEdit((*path, name), "is absent", partial(value.pop, name))
                if field is not None and field.shape.nullable and field.shape.known and value[name] is not None:
                    yield DocumentEdit((*path, name), "is null", partial(value.__setitem__, name, None))
                yield from self._changes(value, name, field.shape, (*path, name), along) if field is not None else ()
        for number, branch in enumerate(shape.branches, 1):
            if (other := self._in_branch(value, shape, branch)) != value:
                yield DocumentEdit(path, f"takes branch {number} of its choice", partial(put, other))

    def _in_branch(self, value: Any, shape: Shape, branch: Shape) -> Any:
        """Changes a value to fit one branch of a choice: it gets the fields of that branch, in place of those of the
        others.
        """
        if isinstance(value, list) and shape.is_list and not any(one.is_list for one in shape.branches):
            return value  # the choice is that of its items
        fields = branch.fields()
        if not isinstance(value, dict) or not fields:
            example = self._example(branch, 0)
            return value if type(example) is type(value) and (not branch.codes or value in branch.codes) else example
        rivals = {name for one in shape.branches for name in one.fields()} - fields.keys()
        changed = {name: item for name, item in value.items() if name not in rivals}
        for name, field in fields.items():
            codes = field.shape.codes
            if (field.least and name not in value) or (codes and name in value and value[name] not in codes):
                changed[name] = self._example(field.shape if field.shape.known else shape.at([name]), 0)
        return changed

    def _example(self, shape: Shape, depth: int) -> Any:
        """Builds an example value for a shape, with its required fields."""
        fields = {**shape.fields(), **(shape.branches[0].fields() if shape.branches else {})}
        required = [name for name, field in fields.items() if field.least and depth < _MAX_DEPTH]
        is_object = bool(fields) or shape.limits.get("type") == "object"
        tree = {name: self._example(fields[name].shape, depth + 1) for name in required}
        item = tree if is_object else _example_value(shape, self._texts)
        return [item] if shape.is_list else item


def _example_value(shape: Shape, texts: Sequence[str]) -> Any:
    """A single value of this type. A text with a pattern or a length is looked for among the `texts` of the sample."""
    limits = shape.limits
    if shape.codes or shape.type in _EXAMPLES:
        return next(iter(shape.codes), limits.get("minimum", limits.get("minInclusive", _EXAMPLES.get(shape.type))))
    least, most = (int(limits.get("length", limits.get(name, 0))) for name in ("minLength", "maxLength"))
    patterns = limits.get("pattern", ())
    patterns = [f".*(?:{patterns}).*"] if isinstance(patterns, str) else patterns
    for text in ("X" * max(least, 1), *texts, *(letter * size for letter in "X1" for size in range(1, 36))):
        with suppress(re.error):
            if least <= len(text) <= (most or len(text)) and all(re.fullmatch(one, text) for one in patterns):
                return text
    return "X"
