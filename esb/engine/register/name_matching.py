"""Finds the stored names of routes, or of targets, in the register. Pure.

A part keeps its first name as its stored name. The file has its written name, which `was` can change.
"""

from collections.abc import Iterable, Mapping
from itertools import count
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

MAX_NAME_LETTERS: Final = 48


class Naming(Struct, frozen=True, omit_defaults=True):
    """The rename history of one route or target: its present and former names in the configuration file.

    `name` is the last one, and is unique among the routes, or among the targets.
    """

    name: str
    former: tuple[str, ...] = ()
    is_set_aside: bool = False
    """It does not run, and another part has taken its name. So `name` is a made one."""
    displaced_by: str = ""
    """The stored name of that part, if it has declared with `was` that it is the right owner of the name."""
    revision: int = 0
    """Counts the changes, so that nodes find the newer record."""

    @property
    def is_displaced(self) -> bool:
        return bool(self.displaced_by)


Namings = Mapping[str, Naming]
"""By stored name. A removed part stays, as its memory stays in the store."""
Wanted = Mapping[str, str | None]
"""The written names of a configuration, each with its `was`."""


def match_names(known: Namings, wanted: Wanted, earlier: Mapping[str, str] = {}) -> dict[str, Naming]:
    """Gives each wanted route or target its stored name, following `was`, and returns the updated names by stored name.
    `earlier` has the stored names by written name, if this configuration has run before.
    """
    found = _Search(known, wanted, earlier).find_all()
    after = dict(known)
    for name, was in wanted.items():
        if name not in found:
            found[name] = _make_name(name, after, wanted) if name in after else name
        stored = found[name]
        after[stored] = _with_name(after.get(stored, Naming(name)), name, was)
    for stored, naming in known.items():
        winner = found.get(after[stored].name, stored)
        if winner != stored:
            displaced_by = winner if wanted[naming.name] else ""
            after[stored] = _set_aside(naming, after, displaced_by)
    return after


def with_unrenamed(known: Namings, names: Iterable[str]) -> dict[str, Naming]:
    """Returns the known names of routes or targets, with an entry added for each of `names` that none of them has ever
    had.
    """
    seen = list_names(known)
    return {**known, **{name: Naming(name) for name in names if name not in seen}}


def list_names(known: Namings) -> set[str]:
    """The stored, present and former names of all these routes or targets."""
    return {name for stored, naming in known.items() for name in (stored, naming.name, *naming.former)}


def merge_names(own: Namings, group: Namings) -> dict[str, Naming]:
    """Merges this node's history of route or target names with that of the cluster, and keeps the newer records.

    If two routes or two targets have one name, the one with more renames keeps it: a node has created the other one
    without knowing of those renames.
    """
    newer = {stored: ours for stored, ours in own.items() if ours.revision > group.get(stored, ours).revision}
    unknown = {stored: ours for stored, ours in own.items() if stored not in group}
    merged = {**group, **newer, **unknown}
    winners: dict[str, str] = {}
    most_renamed_first = sorted(merged.items(), key=lambda item: -item[1].revision)
    for stored, naming in most_renamed_first:
        winner = winners.setdefault(naming.name, stored)
        if winner != stored:
            merged[stored] = _set_aside(naming, merged, winner)
    return merged


def find_misnamed(own: Namings, group: Namings) -> list[str]:
    """Finds the routes or targets whose rename this node has missed, and returns the names under which it stores them.

    The other nodes of the cluster store them under another name.
    """
    merged = merge_names(own, group)
    return [stored for stored, naming in own.items() if merged[stored].is_displaced and not naming.is_set_aside]


class _Search:
    """Finds the stored name for each written name of a configuration, by a series of rules. Each rule returns the
    stored names that a written name may have, the best one first.
    """

    def __init__(self, known: Namings, wanted: Wanted, earlier: Mapping[str, str]) -> None:
        self._known = known
        self._wanted = wanted
        self._earlier = earlier
        self._holders = {naming.name: stored for stored, naming in known.items()}
        self._successors = {was: name for name, was in wanted.items() if was}
        self._renamed = {stored: naming for stored, naming in sorted(known.items()) if naming.former}

    def find_all(self) -> dict[str, str]:
        """Maps the name of each configured route or target to the name under which the store has it. New ones are left
        out. Each rule is tried for all names before the next.
        """
        rules = (
            self._as_it_ran_unless_displaced,
            self._renamed_already,
            self._named_by_was,
            self._formerly_named_by_was,
            self._with_same_name,
            self._with_former_name,
            self._as_it_ran,
        )
        found: dict[str, str] = {}
        free = set(self._known)
        for rule in rules:
            for name in sorted(self._wanted.keys() - found.keys()):
                candidates = [stored for stored in rule(name) if stored in free]
                if candidates:
                    found[name] = candidates[0]
                    free.remove(candidates[0])
        return found

    def _as_it_ran(self, name: str) -> list[str]:
        return [self._earlier[name]] if self._earlier.get(name) in self._known else []

    def _as_it_ran_unless_displaced(self, name: str) -> list[str]:
        """Returns the stored name that this route or target had when the same configuration last ran, unless a rename
        of another one has displaced it since.

        Removing a `was` that came late gives the file of the time before it. That must not undo the rename.
        """
        return [stored for stored in self._as_it_ran(name) if not self._known[stored].is_displaced]

    def _renamed_already(self, name: str) -> list[str]:
        """Returns the stored name of the route or target that already has this name, if its rename with `was` has been
        applied before. So a `was` that stays in the file takes nothing from a new one with the old name.
        """
        successor = self._successors.get(name)
        if successor and not self._renamed_already(successor):
            return []  # the part with this name is renamed now
        return [stored for stored in self._with_same_name(name) if self._wanted[name] in self._known[stored].former]

    def _named_by_was(self, name: str) -> list[str]:
        return self._with_same_name(self._wanted[name] or "")

    def _formerly_named_by_was(self, name: str) -> list[str]:
        """Finds the routes or targets that a `was` may refer to by a former name, among those that no longer run.

        An outdated `was` takes nothing from one that still runs.
        """
        candidates = self._with_former_name(self._wanted[name] or "")
        return [stored for stored in candidates if self._known[stored].name not in self._wanted]

    def _with_same_name(self, name: str) -> list[str]:
        return [self._holders[name]] if name in self._holders else []

    def _with_former_name(self, name: str) -> list[str]:
        """Returns the stored names of the routes or targets that had this name before a rename, as when the old file is
        back. A name that is in use again leads only to one that had to give it up.
        """
        is_free = name not in self._holders
        return [
            stored
            for stored, naming in self._renamed.items()
            if name in naming.former and not naming.is_displaced and (is_free or naming.is_set_aside)
        ]


def _with_name(naming: Naming, name: str, was: str | None = None) -> Naming:
    former = {*naming.former, naming.name, was or name} - {name}
    after = Naming(name, tuple(sorted(former)), revision=naming.revision)
    return naming if after == naming else replace(after, revision=naming.revision + 1)


def _set_aside(naming: Naming, known: Namings, displaced_by: str) -> Naming:
    """Gives a generated name, such as `orders--2`, to a route or target that has lost its name to another one, so that
    its messages can still be found.
    """
    others = {stored: other for stored, other in known.items() if other is not naming}
    renamed = _with_name(naming, _make_name(naming.name, others))
    return replace(renamed, is_set_aside=True, displaced_by=displaced_by)


def _make_name(name: str, known: Namings, reserved: Iterable[str] = ()) -> str:
    """The first free one of `NAME--2`, `NAME--3` and so on."""
    taken = list_names(known).union(reserved)
    suffixes = (f"--{number}" for number in count(2))
    candidates = (name[: MAX_NAME_LETTERS - len(suffix)] + suffix for suffix in suffixes)
    return next(candidate for candidate in candidates if candidate not in taken)
