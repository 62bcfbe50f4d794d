"""Says which memory stays behind when a change of the configuration moves a home."""

from collections.abc import Iterator
from itertools import chain

from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_related
from esb.engine.store.outbox.home_records import HomeClaim, read_claims
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError, Problem

_MEMORY = frozendict(
    route="the once keys, order, open groups and known files",
    target="the order and the newest values",
    topic="the order",
    line="the order",
)


def describe_home_moves(before: Config, after: Config) -> list[str]:
    """Warns if a configuration change alters which cluster node keeps the state of routes (their home).

    Returns a warning for each home node that routes get or leave with this change. Raises ConfigError if the change
    joins routes with different homes, and no `node` chooses one.
    """
    if not after.bus.homes:
        return []
    groups = find_related(after)
    if not groups:
        return []
    claims = _read_saved_claims(after)
    lines = []
    if after.bus.has_homes and not before.bus.homes:
        routes = after.names.join_routes(sorted(groups))
        lines.append(
            f"the routes {routes} get a home. The memory of the other nodes stays behind: they still"
            " deliver what waits there, their open aggregation groups end incomplete, and the home lacks the once keys"
            " that they did not share"
        )
    if after.bus.has_homes and before.bus.broker == "embedded":
        lines.append(
            "start this node before the others, and wait until it has connected to the broker. If a new node becomes"
            " the home, the positions, source IDs, once keys, open groups and order of this one stay behind"
        )
    chosen = {name for name, group in find_related(before).items() if group.node}
    for group in sorted(set(groups.values()), key=lambda group: group.routes):
        own = {it: claims[it] for it in group.resources if it in claims}
        lines += _describe_group(after, group, own, was_chosen=not chosen.isdisjoint(group.routes))
    return lines


def _describe_group(
    config: Config, group: RouteGroup, claims: dict[str, HomeClaim], *, was_chosen: bool
) -> Iterator[str]:
    homes = sorted({claim.name for claim in claims.values() if claim.name})
    routes = config.names.join_routes(group.routes)
    if group.node is None and len(homes) > 1:
        message = f"the routes {routes} belong together, but their homes are {' and '.join(homes)}"
        problem = Problem("E265", message, f'choose one, with node = "{homes[0]}" in one of their sources')
        raise ConfigError([config.locate(config.routes[group.routes[0]].place, problem)])
    if was_chosen and group.node is None and homes:
        yield f'the home of {routes} stays at node {homes[0]}. To move it, write node = "NAME"'
    for home in (home for home in homes if group.node not in (None, home)):
        left = [resource for resource, claim in claims.items() if claim.name == home and claim.obeyed != group.node]
        shown = map(config.names.in_text, left)
        if memory := "; ".join(f"{_MEMORY[resource.split()[0]]} of {resource}" for resource in shown):
            yield (
                f"the home of {routes} moves from node {home} to {group.node}, once a node of that name runs."
                f" This memory stays behind: {memory}. So an earlier message that is sent again counts as new."
                f" Deliveries that wait at {home} are held if their target overwrites"
            )


def _read_saved_claims(config: Config) -> dict[str, HomeClaim]:
    """Reads the records of which cluster node owns each route (its home) from all stores of this machine, and keeps the
    newest of each.
    """
    found = chain(*(query_store(folder, read_claims).items() for folder in find_stores(config.data_folder).values()))
    return dict(sorted(found, key=lambda item: len(item[1].holders)))
