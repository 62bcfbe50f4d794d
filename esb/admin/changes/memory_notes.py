"""The notes of a plan or a rollback on renames, and on the memory that is left behind."""

from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Final, get_args

from esb.admin.changes.new_routes import RouteNote
from esb.admin.changes.store_moves import plan_left_stores
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.names.renames import find_renames, list_parts
from esb.config.specs.access import Grant, Right, Role
from esb.engine.register.left_behind import find_left_behind
from esb.engine.register.matching import Register
from esb.engine.register.name_matching import list_names
from esb.engine.register.source_marks import number_both
from esb.engine.store.sqlite.locations import find_stores
from esb.message.part_names import PartKind

_OF_ROLES: Final[Mapping[Role, tuple[Right, ...]]] = {
    "editor": (),
    "viewer": ("see",),
    "operator": ("see", "replay", "pause", "edit"),
    "admin": ("see", "replay", "pause", "edit", "apply", "approve"),
}
"""The rights that a role has for all routes."""


def describe_memory(
    before: Config, after: Config, register: Register, now: float, moved: Mapping[str, str] = {}
) -> list[str]:
    """Returns warnings about the stored state that a change leaves behind, and about rights that a rename changes. Both
    configurations must be bound to their stored names. It blocks.
    """
    before, after, _ = number_both(register, before, after)
    folders = list(find_stores(bus_data_folder(after.data_folder)).values())
    left_stores = plan_left_stores(before, after, now)
    lines = [str(item) for item in find_left_behind(before, after, folders, now, moved, left_stores)]
    return [*lines, *_describe_rights(before, after)]


def describe_found_names(before: Config, after: Config, known: Register) -> list[RouteNote]:
    """Says for each renamed route or target whether it keeps the stored state of its old name. `known` records the
    names that routes and targets have in the store before the change.
    """
    texts = [text for kind in get_args(PartKind) for text in _describe_found(kind, before, after, known)]
    return [{"route": "", "text": text, "is_serious": False} for text in texts]


def _describe_found(kind: PartKind, before: Config, after: Config, known: Register) -> Iterator[str]:
    namings = known.routes if kind == "route" else known.targets
    specs = after.routes if kind == "route" else after.targets
    for stored in sorted(specs.keys() - list_parts(kind, before)):
        name = after.names.shown(kind, stored)
        was = specs[stored].was
        if stored in namings and namings[stored].name != name:
            yield f"{kind} {name} continues with the memory of {namings[stored].name}"
        elif stored not in namings and was and was not in list_names(namings):
            yield f'{kind} {name} starts without memory: no {kind} has run here as "{was}"'


def _describe_rights(before: Config, after: Config) -> Iterator[str]:
    """Yields a warning for each renamed route for which users gain or lose rights.

    Rights name routes by patterns, which a new name may match differently.
    """
    earlier = _list_grants(before)
    later = _list_grants(after)
    for new, old in find_renames("route", before, after).items():
        changes = []
        for holder in sorted(earlier.keys() & later.keys()):
            changes += _compare_rights(holder, _rights_for(earlier[holder], old), _rights_for(later[holder], new))
        if changes:
            yield f"route {old} has other rights as {new}: {'; '.join(changes)}"


def gives_more_rights(config: Config, old: str, new: str) -> bool:
    """Whether a user or group has a right for the new name of a route that it lacks for the old one."""
    return any(_rights_for(grant, new) - _rights_for(grant, old) for grant in _list_grants(config).values())


def _list_grants(config: Config) -> dict[str, Grant]:
    users = {f"user {name}": grant for name, grant in config.users.items()}
    groups = {f"group {name}": grant for name, grant in config.groups.items()}
    return {**users, **groups}


def _rights_for(grant: Grant, route: str) -> set[Right]:
    rights = {right for pattern, listed in grant.rights.items() if fnmatchcase(route, pattern) for right in listed}
    rights.update(_OF_ROLES[grant.role])
    if rights:
        rights.add("see")
    if rights and grant.payloads:
        rights.add("payloads")
    return rights


def _compare_rights(holder: str, old: set[Right], new: set[Right]) -> list[str]:
    changes = {"loses": old - new, "gains": new - old}
    return [f"{holder} {verb} {', '.join(sorted(rights))}" for verb, rights in changes.items() if rights]
