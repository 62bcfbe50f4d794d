"""The renames between two bound configurations. Pure."""

from collections.abc import Collection

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.names.binding import bind
from esb.message.part_names import NO_NAMES, Names, PartKind


def list_parts(kind: PartKind, config: Config) -> Collection[str]:
    return config.routes if kind == "route" else config.targets


def find_renames(kind: PartKind, before: Config, after: Config) -> dict[str, str]:
    """Returns the routes or targets that were renamed between two configurations: each old name by its new one."""
    kept = [stored for stored in list_parts(kind, after) if stored in list_parts(kind, before)]
    names = {after.names.shown(kind, stored): before.names.shown(kind, stored) for stored in kept}
    return {new: old for new, old in names.items() if new != old}


def with_later_names(before: Config, after: Config) -> Config:
    """Returns the configuration `before` with its routes and targets renamed as in `after`, so that it can be compared
    with `after.written`.
    """
    names = find_later_names(before, after)
    return replace(bind(before.written, names), names=NO_NAMES, unbound=None) if names else before.written


def find_later_names(before: Config, after: Config) -> Names:
    """Returns the renames of routes and targets between two configurations. The method `stored` of the result turns a
    name as `before` writes it into the name that `after` writes.
    """
    return Names(_list_later_names("route", before, after), _list_later_names("target", before, after))


def _list_later_names(kind: PartKind, before: Config, after: Config) -> dict[str, str]:
    """Returns the earlier written name of each renamed route or target, by its later one. A removed part also gets
    another name if a renamed one takes its name.
    """
    renames = find_renames(kind, before, after)
    removed = [stored for stored in list_parts(kind, before) if stored not in list_parts(kind, after)]
    of_removed = {after.names.shown(kind, stored): before.names.shown(kind, stored) for stored in removed}
    return {made: old for made, old in of_removed.items() if old in renames} | renames
