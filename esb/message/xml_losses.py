"""Compares an XML document with another that has copied parts of it. Pure functions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, groupby
from typing import Any, Literal, NamedTuple

Names = tuple[str, ...]


class Loss(NamedTuple):
    """A detail that a copy lacks. `name` is that of an element, or of an attribute with its `@`."""

    kind: Literal["order", "attribute namespaces", "element namespaces"]
    name: str


class Markup:
    """The namespaces and the order in some documents of lxml, by local names. "" stands for no namespace."""

    def __init__(self, roots: Iterable[Any]) -> None:
        self.elements: defaultdict[str, set[str]] = defaultdict(set)
        self.attributes: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        """The namespaces for each name and value."""
        self.parents: defaultdict[Names, list[Any]] = defaultdict(list)
        """The elements with enough children to be interleaved, by the names of these."""
        for element in chain.from_iterable(root.iter() for root in roots):
            uri, name = _split_tag(element.tag)
            self.elements[name].add(uri)
            for tag, value in element.items():
                uri, name = _split_tag(tag)
                self.attributes[name, value].add(uri)
            if len(element) > 2:
                self.parents[tuple([_split_tag(child.tag)[1] for child in element])].append(element)

    @property
    def uris(self) -> set[str]:
        """The namespaces of all elements."""
        return set().union(*self.elements.values())


def find_losses(source: Markup, result: Markup, copied: Collection[str], inherited: Collection[str]) -> Iterator[Loss]:
    """The losses of the `copied` names. An element may come into an `inherited` namespace by its new place alone; any
    other namespace was chosen for it."""
    for (name, value), uris in result.attributes.items():
        is_copied = f"@{name}" in copied or name in copied  # JsonML has no @
        if is_copied and "" in uris and "" not in source.attributes.get((name, value), uris):
            yield Loss("attribute namespaces", f"@{name}")
    for name, uris in source.elements.items():
        others = result.elements.get(name, uris) - uris
        if name in copied and "" not in uris and not others.isdisjoint(inherited):
            yield Loss("element namespaces", name)
    yield from _lost_orders(source, result, copied)


def _lost_orders(source: Markup, result: Markup, copied: Collection[str]) -> Iterator[Loss]:
    """Finds children that were interleaved, and now stand name by name."""
    interleaved: defaultdict[frozenset[str], set[Names]] = defaultdict(set)
    for children in source.parents:
        kept = [name for name in children if name in copied]
        if _is_interleaved(kept):
            interleaved[frozenset(kept)].add(tuple(sorted(kept)))
    for names, counts in interleaved.items():
        if _grouped_texts(result, names, counts) - _grouped_texts(source, names, counts):
            yield Loss("order", min(names))


def _grouped_texts(markup: Markup, names: Collection[str], counts: Collection[Names]) -> set[str]:
    """The text of each element whose children of these names are not interleaved, and sorted are one of `counts`."""
    texts = set()
    for children, parents in markup.parents.items():
        kept = [name for name in children if name in names]
        if tuple(sorted(kept)) in counts and not _is_interleaved(kept):
            texts |= {"".join(map(str.strip, parent.itertext())) for parent in parents}
    return texts


def _is_interleaved(names: Sequence[str]) -> bool:
    runs = [name for name, _ in groupby(names)]
    return len(set(runs)) < len(runs)


def _split_tag(tag: str) -> tuple[str, str]:
    uri, _, name = tag.rpartition("}")
    return uri[1:], name
