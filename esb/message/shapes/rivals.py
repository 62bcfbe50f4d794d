"""Finds the fields that a schema allows in the place of another: `xs:choice`, derived types, `oneOf` and `anyOf`."""

from collections.abc import Iterator, Sequence
from math import inf

from esb.message.shapes.shape import Shape
from esb.message.xml.xsd_content import local_name
from esb.message.xml.xsd_particles import Particle


def list_rivals(owner: Shape, name: str) -> Iterator[tuple[set[str], set[str]]]:
    """Compares a field's branch of a schema's choice (`xs:choice`, `oneOf`) with each alternative branch.

    Yields a pair for each: the names that only the field's own branch has, and those that only the alternative has.
    """
    shapes = (owner.branches, list(owner.subtypes().values()))
    choices = [*(_list_choices(owner.content) if owner.content else owner.choices())]
    for branches in (*choices, *([list(one.fields()) for one in some] for some in shapes)):
        own = {one for branch in branches if name in branch for one in branch}
        yield from ((own - {*other}, {*other} - own) for other in branches if name in own and {*other} - own)


def _list_choices(particle: Particle) -> Iterator[Sequence[Sequence[str]]]:
    """Yields the branches of each choice in an XML content model.

    A choice that is optional and can repeat without limit is skipped, because it only allows any order of its elements.
    """
    if particle.least or particle.most != inf:
        if particle.kind == "choice":
            yield list(_list_branches(particle))
        for part in particle.parts:
            yield from _list_choices(part)


def _list_branches(particle: Particle) -> Iterator[list[str]]:
    if particle.kind == "choice":
        yield from (branch for part in particle.parts for branch in _list_branches(part))
    else:
        yield [local_name(tag) for tag in particle.names]
