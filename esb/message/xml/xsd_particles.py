"""The order in which an XML Schema allows the children of one element. Pure functions."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from math import ceil, inf
from typing import Final, Literal

from msgspec import Struct

ANY: Final = "*"
"""The name of every child that `xs:any` stands for."""
Child = tuple[str, int]
"""The name of a child, and its position in the document."""


class UnclearOrder(Exception):
    """Elements repeat in groups, and the children do not show which belong together."""


class Particle(Struct, frozen=True):
    """An element or a group of a content model. It occurs `least` to `most` times. `names` says how often each name
    can occur in one occurrence, and `required` how often it must."""

    kind: Literal["element", "sequence", "choice", "all"]
    least: int
    most: float
    parts: tuple[Particle, ...]
    names: Mapping[str, float]
    required: Mapping[str, int]

    @staticmethod
    def element(name: str, least: int, most: float) -> Particle:
        return Particle("element", least, most, (), {name: 1}, {name: 1})

    @staticmethod
    def group(
        kind: Literal["sequence", "choice", "all"], parts: Sequence[Particle], least: int = 1, most: float = 1
    ) -> Particle:
        names: defaultdict[str, float] = defaultdict(float)
        required: Counter[str] = Counter()
        for part in parts:
            for name in part.names:
                names[name] = max(names[name], part.room(name)) if kind == "choice" else names[name] + part.room(name)
                required[name] += part.need(name)
        if kind == "choice":
            required = Counter({name: min(part.need(name) for part in parts) for name in names})
        return Particle(kind, least, most, tuple(parts), dict(names), required)

    def room(self, name: str) -> float:
        """Returns the most times that this part of an XML Schema allows an element of this name, counting its own
        repetitions.
        """
        return self.names[name] * self.most

    def need(self, name: str) -> int:
        """Returns the fewest times that this part of an XML Schema requires an element of this name, counting its own
        repetitions.
        """
        return self.required.get(name, 0) * self.least

    @property
    def is_one_element(self) -> bool:
        """Whether this part of an XML Schema matches exactly one element each time: it is an element, or a choice of
        elements.
        """
        return self.kind == "element" or (self.kind == "choice" and all(part.is_one_element for part in self.parts))


def arrange(particle: Particle, children: list[Child]) -> list[Child]:
    """The children in the order of the particle, which has all their names. A valid order stays, and so does the order
    of children with one name. Raises UnclearOrder."""
    if len(children) < 2 or particle.is_one_element or particle.kind == "all":
        return children
    if len(children) in _ends(particle, [name for name, _ in children], {0}):
        return children
    # Each branch of a choice can take its own occurrences.
    if particle.most > 1 and (particle.kind == "choice" or len(particle.parts) == 1):
        shares = zip(particle.parts, _share(particle.parts, children), strict=True)
        return [child for part, share in shares for child in _arrange_repeated(part, share)]
    rounds = _rounds(particle, children) if particle.most > 1 else [children]
    return [child for one in rounds for child in _arrange_once(particle, one)]


def ranks_of(particle: Particle) -> dict[str, int]:
    """Returns a rank for each name, by which children can be sorted as `arrange` would, if all of them have one.

    A name has no rank if it is in a repeated group or in several places.
    """
    parts = list(_parts_in_turn(particle))
    if len(parts) > 1 and any(_has_all(part) for part in parts):
        return {}
    places = Counter(name for part in parts for name in part.names)
    ranks: dict[str, int] = {}
    for rank, part in enumerate(parts):
        if part.is_one_element or part.kind == "all":
            ranks |= {name: rank for name in part.names if places[name] == 1}
    return ranks


def _parts_in_turn(particle: Particle) -> Iterator[Particle]:
    if particle.is_one_element or particle.kind == "all" or particle.most > 1:
        yield particle
        return
    for part in particle.parts:
        yield from _parts_in_turn(part)


def _has_all(particle: Particle) -> bool:
    return particle.kind == "all" or any(map(_has_all, particle.parts))


def _arrange_repeated(part: Particle, children: list[Child]) -> list[Child]:
    return arrange(Particle(part.kind, part.least, inf, part.parts, part.names, part.required), children)


def _arrange_once(group: Particle, children: list[Child]) -> list[Child]:
    parts: Sequence[Particle] = group.parts
    if group.kind == "choice":
        parts = [part for part in parts if all(name in part.names for name, _ in children)][:1] or parts
    return [child for part, share in zip(parts, _share(parts, children), strict=True) for child in arrange(part, share)]


def _share(parts: Sequence[Particle], children: list[Child]) -> list[list[Child]]:
    """Distributes children among the parts of a group, and returns the children of each part.

    A name that several parts have fills the first, as far as the others can spare it.
    """
    shares: list[list[Child]] = [[] for _ in parts]
    for name, same in _by_name(children).items():
        *earlier, last = owners = [at for at, part in enumerate(parts) if name in part.names]
        for at in earlier:
            spare = len(same) - sum(parts[other].need(name) for other in owners if other > at)
            count = int(min(parts[at].room(name), max(spare, parts[at].need(name))))
            shares[at] += same[:count]
            del same[:count]
        shares[last] += same
    return [sorted(share, key=lambda child: child[1]) for share in shares]


def _rounds(sequence: Particle, children: list[Child]) -> list[list[Child]]:
    """Divides XML child elements among the repetitions of an `xs:sequence`: Key, Key, Value, Value are two pairs."""
    columns = _by_name(children)
    room = dict(sequence.names)
    for part in sequence.parts:
        if not part.is_one_element:
            continue
        names = [name for name in part.names if name in columns]
        if len(names) > 1:
            columns[names[0]] = sorted((child for name in names for child in columns.pop(name)), key=lambda c: c[1])
    count = max(ceil(len(column) / room[name]) for name, column in columns.items())
    if count <= 1:
        return [children]
    if any(len(column) not in (count, count * sequence.required.get(name, 0)) for name, column in columns.items()):
        raise UnclearOrder(*columns)
    sized = [(column, len(column) // count) for column in columns.values()]
    return [[child for column, size in sized for child in column[at * size : (at + 1) * size]] for at in range(count)]


def _by_name(children: list[Child]) -> dict[str, list[Child]]:
    found: dict[str, list[Child]] = {}
    for child in children:
        found.setdefault(child[0], []).append(child)
    return found


def _ends(particle: Particle, names: Sequence[str], starts: set[int]) -> set[int]:
    """Matches a particle of a content model against the child `names`, from each of the positions `starts`.

    Returns all positions at which a match can end.
    """
    ends = set(starts if particle.least == 0 else ())
    count = 0
    while starts and count < particle.most:
        before, starts, count = starts, _ends_once(particle, names, starts), count + 1
        if count >= particle.least or starts == before:
            starts = starts - ends
            ends |= starts
    return ends


def _ends_once(particle: Particle, names: Sequence[str], starts: set[int]) -> set[int]:
    if particle.kind == "sequence":
        for part in particle.parts:
            starts = _ends(part, names, starts)
        return starts
    if particle.kind == "choice":
        return {end for part in particle.parts for end in _ends(part, names, starts)}
    if particle.kind == "all":  # it is the whole content, in any order
        return {len(names)}
    return {at + 1 for at in starts if at < len(names) and names[at] in particle.names}
