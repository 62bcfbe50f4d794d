"""Finds the namespaces and the order of elements that an XML document has lost in copying parts of another. Pure."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, groupby
from operator import attrgetter
from typing import Any, Literal, NamedTuple

Names = tuple[str, ...]


class XmlLoss(NamedTuple):
    """A namespace or an order of elements that a copy of XML has lost.

    It has local names and their namespace, and no value of the message.
    """

    kind: Literal["order", "attribute namespaces", "element namespaces"]
    names: Names
    uri: str = ""
    is_in_text: bool = False
    """It has happened in a string of `toXml`, which is stored with its tree."""


Losses = tuple[XmlLoss, ...]


class Interleaving(NamedTuple):
    """A set of element names that alternate among siblings somewhere in a document, as in Head, Line, Head, Line.

    `counts` has the sorted children of each such place, and `grouped` the texts of the places where as many are grouped
    by name.
    """

    names: frozenset[str]
    counts: set[Names]
    grouped: set[str]


class Markup:
    """An index of the namespaces and the element order in lxml documents, to find what a copy has lost.

    It is keyed by local names, and "" stands for no namespace. Attributes and order are collected at their first use,
    because most copies cannot lose them.
    """

    def __init__(self, roots: Iterable[Any]) -> None:
        self._roots = list(roots)
        self.elements: defaultdict[str, set[str]] = defaultdict(set)
        self._local_names: dict[str, str] = {}
        for tag in dict.fromkeys(map(attrgetter("tag"), self._walk())):
            uri, name = _split_tag(tag)
            self.elements[name].add(uri)
            self._local_names[tag] = name
        self._attributes: dict[tuple[str, str], set[str]] | None = None
        self._parents: dict[Names, list[Any]] | None = None
        self._alternating: set[str] | None = None
        self._interleavings: dict[frozenset[str], list[Interleaving]] = {}

    def _walk(self) -> Iterator[Any]:
        return chain.from_iterable(root.iter() for root in self._roots)

    @property
    def attributes(self) -> dict[tuple[str, str], set[str]]:
        """The namespaces of the attributes, by their local name and value."""
        if self._attributes is None:
            attributes = defaultdict(set)
            pairs = (pair for element in self._walk() for pair in element.items())
            for tag, value in dict.fromkeys(pairs):
                uri, name = _split_tag(tag)
                attributes[name, value].add(uri)
            self._attributes = attributes
        return self._attributes

    @property
    def parents(self) -> dict[Names, list[Any]]:
        """Indexes the XML elements that have at least three children, by the names of their children.

        Only such children can be interleaved, as in A, B, A.
        """
        if self._parents is None:
            parents = defaultdict(list)
            for element in self._walk():
                if len(element) > 2:
                    parents[tuple([self._local_names[child.tag] for child in element])].append(element)
            self._parents = parents
        return self._parents

    def find_interleaved(self, copied: Collection[str]) -> list[Interleaving]:
        """Returns the sets of `copied` element names that alternate among siblings.

        They are cached, since each part of a split asks.
        """
        if self._alternating is None:
            self._alternating = set().union(*map(_alternating_names, self.parents))
        names = frozenset(self._alternating.intersection(copied))
        if names not in self._interleavings:
            self._interleavings[names] = _list_interleaved(self, names)
        return self._interleavings[names]

    @property
    def uris(self) -> set[str]:
        """The namespaces of all elements."""
        return set().union(*self.elements.values())


def find_lost_attribute_namespaces(source: Markup, result: Markup, copied: Collection[str]) -> Iterator[XmlLoss]:
    """Finds the `copied` attributes that had a namespace, and now have none."""
    for (name, value), uris in result.attributes.items():
        is_copied = f"@{name}" in copied or name in copied  # JsonML has no @
        if is_copied and "" in uris and "" not in source.attributes.get((name, value), uris):
            yield XmlLoss("attribute namespaces", (name,), min(source.attributes[name, value]))


def find_lost_element_namespaces(
    source: Markup, result: Markup, copied: Collection[str], inherited: Collection[str]
) -> Iterator[XmlLoss]:
    """Finds the `copied` elements that have lost their namespace, and are now in an `inherited` one.

    An element comes into an inherited namespace by its new place alone. Any other namespace was chosen for it.
    """
    for name, uris in source.elements.items():
        others = result.elements.get(name, uris) - uris
        if name in copied and "" not in uris and not others.isdisjoint(inherited):
            yield from (XmlLoss("element namespaces", (name,), uri) for uri in sorted(uris))


def confirm_losses(
    possible: Losses, result: Markup, copied: Collection[str], inherited: Collection[str]
) -> Iterator[XmlLoss]:
    """Yields the namespaces and element orders that copying XML into `result` has really lost, out of the `possible`
    losses.

    Only the `copied` names count. It is for a source whose XML is gone, and of which only these losses are known.
    """
    plain = {name for (name, _), uris in result.attributes.items() if "" in uris}
    for loss in possible:
        if loss.kind == "attribute namespaces":
            lost = [name for name in loss.names if name in plain and (f"@{name}" in copied or name in copied)]
        elif loss.kind == "element namespaces":
            others = {name: result.elements.get(name, set()) - _uris_of(name, possible) for name in loss.names}
            lost = [name for name, uris in others.items() if name in copied and not uris.isdisjoint(inherited)]
        else:
            names = [name for name in loss.names if name in copied]
            lost = names if any(_is_grouped(children, names) for children in result.parents) else []
        if lost:
            yield loss._replace(names=tuple(lost))


def _uris_of(name: str, losses: Losses) -> set[str]:
    return {loss.uri for loss in losses if loss.kind == "element namespaces" and name in loss.names}


def _is_grouped(children: Names, names: Collection[str]) -> bool:
    """Whether the children of these names are grouped by name (A, A, B), although they could alternate (A, B, A)."""
    kept = [name for name in children if name in names]
    return 1 < len(set(kept)) < len(kept) and not _is_interleaved(kept)


def find_lost_orders(source: Markup, result: Markup, copied: Collection[str]) -> Iterator[XmlLoss]:
    """Finds copied elements whose names alternated in `source` (A, B, A), and which are grouped by name in `result`."""
    for names, counts, grouped in source.find_interleaved(copied):
        if _grouped_texts(result, names, counts) - grouped:
            yield XmlLoss("order", tuple(sorted(names)))


def _list_interleaved(source: Markup, copied: Collection[str]) -> list[Interleaving]:
    found: defaultdict[frozenset[str], set[Names]] = defaultdict(set)
    for children in source.parents:
        kept = [name for name in children if name in copied]
        if _is_interleaved(kept):
            found[frozenset(kept)].add(tuple(sorted(kept)))
    return [Interleaving(names, counts, _grouped_texts(source, names, counts)) for names, counts in found.items()]


def _grouped_texts(markup: Markup, names: Collection[str], counts: Collection[Names]) -> set[str]:
    """Returns the joined text of the children with these names, for each element in which they are not interleaved.

    An element counts only if the sorted names of these children are among `counts`.
    """
    texts = set()
    for children, parents in markup.parents.items():
        kept = [name for name in children if name in names]
        if tuple(sorted(kept)) in counts and not _is_interleaved(kept):
            texts |= {_text_of_children(parent, names) for parent in parents}
    return texts


def _text_of_children(parent: Any, names: Collection[str]) -> str:
    children = [child for child in parent if _split_tag(child.tag)[1] in names]
    return "".join(text.strip() for child in children for text in child.itertext())


def _alternating_names(names: Names) -> list[str]:
    """Returns the stretch of a sequence of names in which they alternate: from the first to the last that comes
    again.
    """
    runs = [name for name, _ in groupby(names)]
    times = Counter(runs)
    places = [place for place, name in enumerate(runs) if times[name] > 1]
    return runs[places[0] : places[-1]] if places else []


def _is_interleaved(names: Sequence[str]) -> bool:
    runs = [name for name, _ in groupby(names)]
    return len(set(runs)) < len(runs)


def _split_tag(tag: str) -> tuple[str, str]:
    uri, _, name = tag.rpartition("}")
    return uri[1:], name
