"""Compares two configurations: each change in words, and its effect on a running bus. Pure."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product
from typing import Any, Final, Literal, get_args

from msgspec import Struct, field
from msgspec.structs import replace

from esb.config.map_fields import MapSpec
from esb.config.model import Config
from esb.config.names.renames import find_renames, with_later_names
from esb.config.sections.tables.lookups import read_queries
from esb.config.specs.access import Grant
from esb.config.specs.bus import Listener
from esb.config.specs.checks import Waiver
from esb.config.specs.routes import ClassRetention, RouteSpec
from esb.config.tables.database_lookup import DatabaseLookup
from esb.config.tables.decision import Decision
from esb.config.tables.lookup import Lookup
from esb.config.tools import describe as facts
from esb.config.tools.describe import Fact
from esb.config.tools.hot_reload_rules import NO_RESTART, same_source, same_target
from esb.config.tools.row_changes import compare_template_rows
from esb.config.ways import list_changed_cases
from esb.message.masking import Mask
from esb.message.part_names import PartKind
from esb.message.topic_names import TOPIC_PREFIX
from esb.redaction import mask_login, one_line

_HIDDEN: Final = "changed, the value is hidden"
Effect = Literal["in place", "drain", "refuse"]
"""The effect of a change on a running bus. `in place`: nothing stops. `drain`: a source or target finishes its current
messages, closes, and opens again. `refuse`: the bus must be restarted."""

MAX_TEXT_LENGTH: Final = 160
"""Longer texts are cut."""
MAX_LOOKUP_ROWS: Final = 10
"""Changed rows of a lookup that are listed; the others are counted."""


class PartChange(Struct, frozen=True):
    """One change of a route, target, map or other part. `kind` and `name` identify the part, `text` describes the
    change."""

    kind: str
    name: str
    text: str = field(name="said")
    how: Effect


class ChangedFact(Struct, frozen=True):
    """A setting that differs between two configurations: its path, and the change in words."""

    path: tuple[str, ...]
    text: str


def compare_facts(
    before: Mapping[str, Fact], after: Mapping[str, Fact], path: tuple[str, ...] = ()
) -> list[ChangedFact]:
    """Compares two descriptions of settings, and returns the settings that differ, in the order of the new ones."""
    changed: list[ChangedFact] = []
    for name in [*after, *(name for name in before if name not in after)]:
        old = before.get(name)
        new = after.get(name)
        fact_path = (*path, name)
        if old == new:
            continue
        if isinstance(old, Mapping) and isinstance(new, Mapping):
            changed += compare_facts(old, new, fact_path)
        elif name == "cases" and isinstance(old, tuple) and isinstance(new, tuple):
            changed += _compare_order(old, new, fact_path)
        else:
            changed.append(ChangedFact(fact_path, _describe_change(old, new)))
    return changed


def _compare_order(old: Sequence[str], new: Sequence[str], path: tuple[str, ...]) -> list[ChangedFact]:
    """A change in the order of the cases. Added and removed cases are reported by themselves."""
    if [name for name in old if name in new] == [name for name in new if name in old]:
        return []
    return [ChangedFact(path, f"checked in the order {', '.join(new)}; was {', '.join(old)}")]


def _describe_change(old: Fact | None, new: Fact | None) -> str:
    if new is None:
        return "is removed" if isinstance(old, Mapping) else f"is removed, was {_format_fact(old)}"
    if old is None:
        return f"is new: {_format_fact(new)}"
    if isinstance(old, tuple) and isinstance(new, tuple):
        return _describe_list_change(old, new)
    return f"{_format_fact(new)}, was {_format_fact(old)}"


def _describe_list_change(old: Sequence[str], new: Sequence[str]) -> str:
    """The items that were added to a list and removed from it."""
    added = [item for item in new if item not in old]
    removed = [item for item in old if item not in new]
    if not old or not new or (not added and not removed):
        return f"{_format_fact(tuple(new))}, was {_format_fact(tuple(old))}"
    if len(added) == len(removed) == 1:
        return f"{_format_fact(added[0])}, was {_format_fact(removed[0])}"
    texts = [f"added {_format_fact(tuple(added))}"] if added else []
    return "; ".join([*texts, *([f"removed {_format_fact(tuple(removed))}"] if removed else [])])


def _format_fact(fact: Fact | None) -> str:
    """A fact on one line, cut to `MAX_TEXT_LENGTH`. Empty nested facts are left out."""
    if isinstance(fact, Mapping):
        texts = [f"{name} {_format_fact(value)}" for name, value in fact.items() if value not in ("none", (), "")]
        return one_line(", ".join(texts), MAX_TEXT_LENGTH)
    text = one_line(", ".join(fact) if isinstance(fact, tuple) else fact or "", MAX_TEXT_LENGTH)
    return "not set" if text in ("", "none") else text


def compare_configs(before: Config, after: Config) -> list[PartChange]:
    """All changes between two configurations, under the later names. Secrets are never shown."""
    renames = {kind: find_renames(kind, before, after) for kind in get_args(PartKind)}
    before = with_later_names(before, after)
    after = after.written
    mask = Mask({*before.bus.hide, *after.bus.hide})
    changes = [change for kind in _KINDS for change in _compare_kind(kind, before, after, mask, renames.get(kind, {}))]
    connections = _compare_connections(before, after, mask) if changes else ()
    changes = [
        *connections,
        *_compare_pool_sizes(before, after, mask),
        *changes,
        *_compare_class_limits(before, after, mask),
    ]
    return _fold_rows(changes, before, after, mask)


def _fold_rows(changes: Sequence[PartChange], before: Config, after: Config, mask: Mask) -> list[PartChange]:
    """Replaces the changes in the sections and secrets of each changed row by one line."""
    if before.file_texts != after.file_texts:  # the sections may differ for other reasons than their row
        return list(changes)
    folded = []
    replaced = set[tuple[str, str]]()
    cells = set[tuple[str, str]]()
    for row in compare_template_rows(before, after):
        sections = {(kind, side.name) for side in row.sides for kind in side.kinds}
        sections |= {("secret", name) for side in row.sides for name in side.secrets}
        is_drained = any(item.how == "drain" and (item.kind, item.name) in sections for item in changes)
        folded.append(PartChange("row", row.name, row.describe(mask), "drain" if is_drained else "in place"))
        replaced |= sections
        cells |= {(side.lookup, f"{side.key}: {column}") for side in row.sides for column in ("off", *side.values)}
    others = [item for item in changes if (item.kind, item.name) not in replaced]
    return folded + [item for item in others if item.kind != "lookup" or _name_cell(item) not in cells]


def _name_cell(change: PartChange) -> tuple[str, str]:
    """Returns the lookup of a changed cell, and its `KEY: COLUMN`."""
    return change.name, ": ".join(change.text.split(": ")[:2])


def _compare_connections(before: Config, after: Config, mask: Mask) -> Iterator[PartChange]:
    """Yields a change for each `[connection.NAME]` whose address differs between two configurations. Other keys show as
    changes of the sources and targets that use it, because moving a setting into a connection changes nothing.
    """
    for name, new in after.connections.items():
        old_facts, new_facts = (
            {"address": _describe_address(item.address)} for item in (before.connections.get(name, new), new)
        )
        for difference in compare_facts(old_facts, new_facts):
            yield PartChange("connection", name, _format_difference(difference, mask), "in place")


def _compare_pool_sizes(before: Config, after: Config, mask: Mask) -> Iterator[PartChange]:
    for name in {**before.connections, **after.connections}:
        for difference in compare_facts(_pool_facts(before, name), _pool_facts(after, name)):
            yield PartChange("connection", name, _format_difference(difference, mask), "in place")


def _pool_facts(config: Config, name: str) -> dict[str, str]:
    spec = config.connections.get(name)
    return {} if spec is None or spec.pool_size is None else {"pool_size": str(spec.pool_size)}


def _describe_address(address: str) -> str:
    return mask_login(facts.describe_value(address))


def _list_lookups(config: Config) -> dict[str, tuple[Mapping[str, Fact], Lookup | None]]:
    """The facts of each lookup, and its rows unless they come from a database."""
    found: dict[str, Mapping[str, Fact]] = {name: {"key": item.key} for name, item in config.lookups.items()}
    for query in read_queries(config.raw_values):
        found[query.name] = {
            "key": query.options.key_columns,
            "url": _describe_address(query.url),
            "sql": query.options.sql,
            "value": query.options.value,
            "types": ", ".join(f"{column}: {kind}" for column, kind in query.options.types.items()),
            "every": facts.describe_value(query.options.every),
            "rows": _describe_reading(config.lookups[query.name]),
        }
    return {name: (item, _in_file(config, name)) for name, item in found.items()}


def _describe_reading(lookup: Lookup | DatabaseLookup) -> str:
    is_unread = isinstance(lookup, DatabaseLookup) and lookup.fault
    return "not read yet (messages wait until esb lookups or the bus has read it)" if is_unread else "read"


def _in_file(config: Config, name: str) -> Lookup | None:
    lookup = config.lookups.get(name)
    return lookup if isinstance(lookup, Lookup) else None


def _compare_class_limits(before: Config, after: Config, mask: Mask) -> Iterator[PartChange]:
    """Yields the changes in the `retain_by_class` limits of each route and topic. These also change with a contract, or
    with a route in front of it.
    """
    for name in sorted({*before.class_limits, *after.class_limits}):
        old, new = (_describe_limits(config.class_limits.get(name, ())) for config in (before, after))
        kind = "topic" if name.startswith(TOPIC_PREFIX) else "route"
        for difference in compare_facts(old, new, ("retain_by_class",)):
            yield PartChange(kind, name.removeprefix(TOPIC_PREFIX), _format_difference(difference, mask), "in place")


def _describe_limits(limits: Sequence[ClassRetention]) -> dict[str, Fact]:
    """Describes the retention limits that result from several data classes: the shortest of each time."""
    return {
        name: facts.describe_value(min(times), name)
        for name in ClassRetention.__struct_fields__
        if (times := [time for item in limits if (time := getattr(item, name)) is not None])
    }


def compare_files(before: Mapping[str, bytes], after: Mapping[str, bytes]) -> list[PartChange]:
    """The changes of the files beside the configuration, by their content."""
    changes = []
    for name in sorted({*before, *after}):
        if before.get(name) != after.get(name):
            text = "is new" if name not in before else "is removed" if name not in after else "has changed"
            changes.append(PartChange("file", name, text, "in place"))
    return changes


def _compare_rows(before: Lookup | None, after: Lookup | None) -> Iterator[ChangedFact]:
    """The new and removed rows of a lookup by their keys, and the changes in the first `MAX_LOOKUP_ROWS` other rows."""
    if before is None or after is None:
        return
    old = before.rows
    new = after.rows
    for state, keys in (("new", new.keys() - old.keys()), ("removed", old.keys() - new.keys())):
        if keys:
            yield ChangedFact(("rows",), f"{len(keys)} {state}: {_format_fact(tuple(sorted(map(', '.join, keys))))}")
    changed = [key for key in new if key in old and old[key] != new[key]]
    for key in changed[:MAX_LOOKUP_ROWS]:
        yield from compare_facts(_describe_row(old[key]), _describe_row(new[key]), (", ".join(key),))
    if len(changed) > MAX_LOOKUP_ROWS:
        yield ChangedFact(("rows",), f"{len(changed) - MAX_LOOKUP_ROWS} more rows have changed")


def _describe_row(row: Any) -> dict[str, Fact]:
    columns = row if isinstance(row, Mapping) else {"value": row}
    return {name: facts.describe_value(value, name) for name, value in columns.items()}


def _describe_decision(item: Decision) -> dict[str, Fact]:
    return {"match": item.match, **item.when, "rows": tuple(rule.text for rule in item.rules)}


def _compare_sources(before: RouteSpec, after: RouteSpec) -> Iterator[ChangedFact]:
    """Yields the changes in the sources of a route. A removed source is named by its old place, and each other one by
    its new place.
    """
    old = facts.describe_sources(before)
    new = facts.describe_sources(after)
    predecessors = _find_predecessors(old, new)
    for place, source in new.items():
        earlier = {place: old[predecessors[place]]} if place in predecessors else {}
        yield from compare_facts(earlier, {place: source})
    staying = [predecessors[place] for place in new if place in predecessors]
    yield from compare_facts({place: old[place] for place in old if place not in staying}, {})
    if staying != [place for place in old if place in staying]:
        yield ChangedFact(("sources",), f"now in the order {', '.join(staying)}")


def _find_predecessors(old: Mapping[str, Mapping[str, Fact]], new: Mapping[str, Mapping[str, Fact]]) -> dict[str, str]:
    """Matches a route's new sources with its old ones, and returns the old label of each by its new one, such as
    `source 2`.

    It prefers an equal source, then one with the same address, then the one at the same position.
    """
    pairs = list(product(new, old))
    equal = [(place, predecessor) for place, predecessor in pairs if new[place] == old[predecessor]]
    at_address = [
        (place, predecessor) for place, predecessor in pairs if _address_of(new[place]) == _address_of(old[predecessor])
    ]
    in_place = [(place, place) for place in new] if len(old) == len(new) else []
    predecessors: dict[str, str] = {}
    for place, predecessor in (*equal, *at_address, *in_place):
        if predecessor not in predecessors.values():
            predecessors.setdefault(place, predecessor)
    return predecessors


def _address_of(source: Mapping[str, Fact]) -> tuple[str, Fact]:
    return next(iter(source.items()))


def _compare_kind(
    kind: str, before: Config, after: Config, mask: Mask, renames: Mapping[str, str]
) -> Iterator[PartChange]:
    """Yields the new, removed and changed parts of one kind, such as "route". `renames` has the earlier name of each
    renamed part.
    """
    parts_of, facts_of = _KINDS[kind]
    old = parts_of(before)
    new = parts_of(after)
    for name in [*new, *(name for name in old if name not in new)]:
        if name not in old or name not in new:
            text = _describe_new(new[name]) if name in new else "is removed"
            yield PartChange(kind, name, text, _effect(kind, name, (), before, after))
        elif old[name] != new[name]:
            if kind == "route":
                changed = _compare_route(old[name], new[name])
            else:
                changed = compare_facts(facts_of(old[name]), facts_of(new[name]))
            if kind == "lookup":
                changed += _compare_rows(_in_file(before, name), _in_file(after, name))
            if name in renames:
                others = [item for item in changed if item.path != ("was",)]
                changed = [ChangedFact((), f"is renamed from {renames[name]}"), *others]
            for difference in changed or [ChangedFact((), _HIDDEN)]:
                yield PartChange(
                    kind,
                    name,
                    _format_difference(difference, mask),
                    _effect(kind, name, difference.path, before, after),
                )


def _compare_route(old: RouteSpec, new: RouteSpec) -> list[ChangedFact]:
    old_cases, new_cases, omitted = list_changed_cases(old, new)
    before = facts.describe_route(replace(old, cases=tuple(old_cases)))
    after = facts.describe_route(replace(new, cases=tuple(new_cases)))
    more = [ChangedFact(("cases",), f"{omitted:,} more rows have changed or moved")] if omitted else []
    return [*_compare_sources(old, new), *compare_facts(before, after), *more]


def _describe_new(part: object) -> str:
    return f"is new, with {facts.describe_rights(part)}" if isinstance(part, Grant) else "is new"


def _format_difference(item: ChangedFact, mask: Mask) -> str:
    if item.path and mask.hides(item.path[-1]):
        return f"{': '.join(item.path)}: {_HIDDEN}"
    separator = " " if item.text.startswith("is ") else ": "
    return mask.text(separator.join(filter(None, (": ".join(item.path), item.text))))


def _is_own_listener(name: str, item: Listener, config: Config) -> bool:
    """Whether a listener is more than the one that `[bus] http` creates."""
    return name != "default" or item != Listener(bind=config.bus.http)


def _describe_defaults(config: Config) -> dict[str, Fact]:
    """The defaults that hold for the whole bus. Routes and targets show the others as their own."""
    values = {"digests": config.defaults.digests, "retain.space": config.defaults.retain.space}
    return {name: facts.describe_value(value, name) for name, value in values.items()}


def _describe_map(item: MapSpec) -> dict[str, Fact]:
    return {key: facts.describe_value(value, key) for key, value in item.fields.items()}


def _describe_named_value(item: tuple[str, Any]) -> dict[str, Fact]:
    name, value = item
    return {"value": facts.describe_value(value, name)}


def _list_waivers(config: Config) -> dict[str, Waiver]:
    """Each waiver by what it accepts, and where."""
    return {f"{item.doubt or item.code} at {item.at}": replace(item, place=()) for item in config.waivers}


def _with_names(values: Mapping[str, Any]) -> dict[str, tuple[str, Any]]:
    """Each value with its name, because the name decides whether the value is hidden."""
    return {name: (name, value) for name, value in values.items()}


_KINDS: Final[Mapping[str, tuple[Callable[[Config], Mapping[str, Any]], Callable[[Any], Mapping[str, Fact]]]]] = {
    "format": (lambda config: {"": config.raw_values.get("esb")}, lambda version: {"esb": str(version)}),
    "bus": (lambda config: {"": config.bus}, facts.describe_struct),
    "defaults": (lambda config: {"": _describe_defaults(config)}, dict),
    "listener": (
        lambda config: {name: item for name, item in config.listeners.items() if _is_own_listener(name, item, config)},
        facts.describe_struct,
    ),
    "route": (lambda config: config.routes, facts.describe_route),
    "target": (lambda config: config.targets, facts.describe_target),
    "map": (lambda config: config.named_maps, _describe_map),
    "lookup": (_list_lookups, lambda item: item[0]),
    "decision": (lambda config: config.decisions, _describe_decision),
    "topic": (lambda config: config.topics, facts.describe_struct),
    "probe": (lambda config: {item.name: replace(item, place=()) for item in config.probes}, facts.describe_probe),
    "waiver": (_list_waivers, facts.describe_struct),
    "alert": (lambda config: {name: item.spec for name, item in config.alerts.items()}, facts.describe_struct),
    "notify": (lambda config: config.channels, facts.describe_struct),
    "retry": (lambda config: config.retry, facts.describe_struct),
    "auth": (lambda config: config.auth, facts.describe_auth),
    "user": (lambda config: config.users, facts.describe_user),
    "group": (lambda config: config.groups, lambda item: {**facts.describe_struct(item), "role": item.role}),
    "secret": (lambda config: _with_names(config.secrets), _describe_named_value),
    "namespace": (lambda config: _with_names(config.namespaces), _describe_named_value),
    "var": (lambda config: _with_names(config.var), _describe_named_value),
}
"""For each kind: its parts by name, and the facts of one part."""


_SOURCE_FACTS: Final = ("from", "source", "off", "paused")
"""When a fact of a route with such a name changes, its sources are closed and opened again."""


def _effect(kind: str, name: str, path: tuple[str, ...], before: Config, after: Config) -> Effect:
    """The effect of a change, as `esb.engine.reload` carries it out."""
    match kind:
        case "bus":
            return "in place" if path[0] in NO_RESTART else "refuse"
        case "alert" | "notify" | "defaults":
            return "in place"
        case "listener":
            return "refuse"
        case "route":
            sources = name in before.routes and (not path or path[0].startswith(_SOURCE_FACTS))
            return "drain" if sources else "in place"
        case "target":
            return "drain" if name in before.targets and not same_target(before, after, name) else "in place"
        case _:
            return "drain" if _reopens_unchanged(before, after) else "in place"


def _reopens_unchanged(before: Config, after: Config) -> bool:
    """Whether an unchanged source or target must be opened again, because settings that it uses have changed."""
    if any(
        before.targets.get(name) == target and not same_target(before, after, name)
        for name, target in after.targets.items()
    ):
        return True
    return any(
        not same_source(before, old, after, new)
        for name, route in after.routes.items()
        if name in before.routes
        for old, new in zip(before.routes[name].sources, route.sources, strict=False)
        if old == new
    )
