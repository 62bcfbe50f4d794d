"""Finds the sources of a changed `from` in the register. Pure.

A source gets a number when it first runs, and keeps it wherever it moves in the list. Its name is made of that number
(`esb.message.source_names`), and all that is stored for the source is under this name.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.config.specs.fingerprints import Marks
from esb.engine.register.name_matching import Naming, merge_names

REGISTER_OWNER: Final = "register"
"""The register is saved as the checkpoint of this name, so that workers share it and a backup has it."""


class RegisteredSource(Struct, frozen=True):
    """One source in the register: its permanent number within its route, and its fingerprints."""

    number: int
    marks: Marks


Rule = Literal["settings", "options", "address", "place"]
"""The fact by which a source is recognised. Only "place" does not say that it has the same address as before."""


class Match(NamedTuple):
    """The result of recognising a configured source as one that has run before: its `entry` in the register, as it was
    before the change, and the `rule` that has matched them.
    """

    entry: RegisteredSource
    rule: Rule


class RouteSources(Struct, frozen=True):
    """The sources of a route in the order of `from`, and the removed ones, whose numbers no other source gets.

    `revision` counts the changes of `numbers`. With `had_common_ids` it had several sources before 0.9.
    """

    present: tuple[RegisteredSource, ...] = ()
    left_behind: tuple[RegisteredSource, ...] = ()
    revision: int = 0
    had_common_ids: bool = False

    @property
    def numbers(self) -> tuple[int, ...]:
        return tuple(entry.number for entry in self.present)


_Search = Callable[[RouteSources, Sequence[Marks], int], list[RegisteredSource]]


class Register(Struct, frozen=True):
    """The saved record of all routes, targets and sources that have run, with their stored names and numbers.

    All keys are stored names. A removed route stays in it, as its positions stay in the store.
    """

    sources: dict[str, RouteSources] = {}
    routes: dict[str, Naming] = {}
    targets: dict[str, Naming] = {}

    @property
    def has_renames(self) -> bool:
        return any(naming.former for naming in (*self.routes.values(), *self.targets.values()))

    @property
    def displaced_targets(self) -> dict[str, str]:
        """Maps each duplicate target, which arose from a rename without `was`, to the target that gets its deliveries.

        Such a target ran under the new name before `was` declared the rename.
        """
        return {stored: naming.displaced_by for stored, naming in self.targets.items() if naming.is_displaced}


def decode_register(saved: bytes | None) -> Register:
    return msgspec.json.decode(saved or b"{}", type=Register)


def match(register: Register, wanted: Mapping[str, Sequence[Marks]]) -> Register:
    """Assigns permanent numbers to the sources of a configuration, and returns the updated record of them.

    Each source in `wanted`, by route, gets its earlier number or a new one.
    """
    routes = dict(register.sources)
    for route, marks in wanted.items():
        routes[route] = match_sources(routes.get(route, RouteSources()), marks)
    return replace(register, sources=routes)


def merge(own: Register, group: Register) -> Register:
    """Merges this node's record of permanent names and source numbers with that of the cluster.

    The newer record of each route and target wins. Where the numbers agree, a node keeps its own fingerprints of the
    sources, because its addresses may differ from those of other nodes.
    """
    routes = dict(own.sources)
    for route, theirs in group.sources.items():
        ours = routes.get(route, RouteSources())
        is_rival = theirs.revision == ours.revision and _gives_other_numbers(theirs, ours)
        if theirs.revision > ours.revision or is_rival:
            routes[route] = theirs
    return Register(routes, merge_names(own.routes, group.routes), merge_names(own.targets, group.targets))


def find_renumbered(own: Register, group: Register) -> set[str]:
    """Returns the routes whose sources this node has numbered otherwise than it would have, had it known the register
    of the other nodes.
    """
    merged = merge(own, group).sources
    return {route for route, ours in own.sources.items() if _gives_other_numbers(merged[route], ours)}


def find_reassigned(before: RouteSources, after: RouteSources) -> list[int]:
    """Returns the permanent numbers of a route's sources that pass to another source, although the source that had them
    is still there.
    """
    found = []
    for entry in before.present:
        numbers = [other.number for other in after.present if other.marks.options == entry.marks.options]
        if numbers and entry.number not in numbers and entry.number in after.numbers:
            found.append(entry.number)
    return found


def _gives_other_numbers(theirs: RouteSources, ours: RouteSources) -> bool:
    return match_sources(theirs, [entry.marks for entry in ours.present]).numbers != ours.numbers


def match_sources(before: RouteSources, wanted: Sequence[Marks]) -> RouteSources:
    """Assigns permanent numbers to the configured sources of one route.

    Each source in `wanted` gets the number that it had before, or one that the route has never used.
    """
    known = (*before.present, *before.left_behind)
    numbers = {place: found.entry.number for place, found in find_matches(before, wanted).items()}
    unused = count(len(known))
    present = []
    for place, marks in enumerate(wanted):
        present.append(RegisteredSource(numbers[place] if place in numbers else next(unused), marks))
    left_behind = tuple(entry for entry in known if entry.number not in numbers.values())
    after = replace(before, present=tuple(present), left_behind=left_behind)
    return after if after.numbers == before.numbers else replace(after, revision=before.revision + 1)


def find_matches(before: RouteSources, wanted: Sequence[Marks]) -> dict[int, Match]:
    """Matches the wanted sources with the known ones, and returns the matches by position in `from`. A new source has
    none. Each rule is tried for all sources before the next, weaker one.
    """
    rules: Sequence[tuple[Rule, _Search]] = (
        ("settings", _with_equal_settings),
        ("options", _with_equal_options),
        ("address", _with_sole_address),
        ("place", _edited_in_place),
        ("place", _moved_in_place),
    )
    matches: dict[int, Match] = {}
    for rule, search in rules:
        for place in range(len(wanted)):
            taken = {found.entry.number for found in matches.values()}
            free = [entry for entry in search(before, wanted, place) if entry.number not in taken]
            if free:
                matches.setdefault(place, Match(free[0], rule))
    return matches


def find_rule(old: Marks, new: Marks) -> Rule:
    """The rule by which a changed source would be recognised as the old one, if each were the only source of its
    route.
    """
    return find_matches(RouteSources(present=(RegisteredSource(0, old),)), [new])[0].rule


def _with_equal_settings(before: RouteSources, wanted: Sequence[Marks], place: int) -> list[RegisteredSource]:
    return [entry for entry in (*before.present, *before.left_behind) if entry.marks == wanted[place]]


def _with_equal_options(before: RouteSources, wanted: Sequence[Marks], place: int) -> list[RegisteredSource]:
    return [entry for entry in (*before.present, *before.left_behind) if entry.marks.options == wanted[place].options]


def _with_sole_address(before: RouteSources, wanted: Sequence[Marks], place: int) -> list[RegisteredSource]:
    """Recognises an edited source by its address, and returns the earlier source with that address.

    That holds only if no other source has the address, before or after the change.
    """
    address = wanted[place].address
    found = [entry for entry in before.present if entry.marks.address == address]
    is_sole = len(found) == 1 and [marks.address for marks in wanted].count(address) == 1
    return found if is_sole else []


def _edited_in_place(before: RouteSources, wanted: Sequence[Marks], place: int) -> list[RegisteredSource]:
    """Recognises an edited source by its position in `from`, and returns the earlier source at that position.

    So a source with a new address continues, as after the move of a server. That holds only if the list has kept its
    length, or the positions of all sources of this kind.
    """
    earlier = [entry.marks.kind for entry in before.present]
    later = [marks.kind for marks in wanted]
    kind = later[place]
    has_same_shape = len(earlier) == len(later) or _places_of(kind, earlier) == _places_of(kind, later)
    return [before.present[place]] if has_same_shape else []


def _moved_in_place(before: RouteSources, wanted: Sequence[Marks], place: int) -> list[RegisteredSource]:
    """Recognises a source whose address has changed: returns the known source at the same position in `from`, if its
    other options are the same and tell it from all other sources.

    This rule also works when sources were added to `from` or removed from it.
    """
    earlier = [entry.marks.other_options for entry in before.present]
    later = [marks.other_options for marks in wanted]
    options = later[place]
    is_sole = _places_of(options, earlier) == _places_of(options, later) == [place]
    return [before.present[place]] if is_sole else []


def _places_of(mark: str, marks: Sequence[str]) -> list[int]:
    return [place for place, other in enumerate(marks) if other == mark]
