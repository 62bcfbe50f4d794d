"""Gives each route its place among the stores of one machine. A group stays in its store; a hash places only new ones.

The functions are pure and count no rows, so a plan and all workers agree without a lock. They take bound
configurations."""

import hashlib
from collections.abc import Collection, Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.config.earlier_groups import earlier_worker_groups
from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_home_groups, find_worker_groups
from esb.engine.register.owners import FormerPlace, Owners, OwningStores, RoutePlaces, group_owner
from esb.engine.store.outbox.idempotency.source_ids import SOURCE_ID_LIFETIME_S

_NOWHERE: Final = OwningStores()
_UNPLACED: Final = RoutePlaces(_NOWHERE, key_lifetime_s=0.0)


def list_groups(config: Config) -> list[RouteGroup]:
    """The groups of routes whose messages must meet in one store."""
    groups = find_home_groups(config) or find_worker_groups(config)
    return list({group.routes[0]: group for group in groups.values()}.values())


def place_routes(owners: Owners, config: Config, count: int, now: float) -> Owners:
    """Assigns each route of a configuration to one store or to all `count` workers, and returns the updated record. A
    second call changes nothing.
    """
    places = dict.fromkeys(config.routes, OwningStores(count=count))
    resources = dict(owners.resources)
    apart = []
    for group in list_groups(config):
        store = _choose_store(owners, group, count)
        places |= dict.fromkeys(group.routes, OwningStores(store))
        present = owners.find_stores(group.routes)
        may_stay = is_apart(owners, group) or not owners.has_all_groups
        if may_stay and set(present.values()) - {store}:
            apart.append(_digest(group))
            places |= {route: OwningStores(number) for route, number in present.items()}
        else:
            resources |= dict.fromkeys(group.resources, store)
    routes = dict(owners.routes)
    for name, place in places.items():
        known = _with_lifetime(routes.get(name, _UNPLACED), config, name)
        routes[name] = _move(known, place, now)
    return Owners(routes, resources, tuple(sorted(apart)), has_all_groups=True)


def is_apart(owners: Owners, group: RouteGroup) -> bool:
    """Whether routes that belong into one store are still spread over several workers, as an earlier release left them.

    That holds only while the group has not changed.
    """
    return _digest(group) in owners.apart


def allow_join(owners: Owners, group: RouteGroup) -> Owners:
    """Returns the record with which `place_routes` brings a divided group into one store."""
    return replace(owners, apart=tuple(digest for digest in owners.apart if digest != _digest(group)))


def _digest(group: RouteGroup) -> str:
    return hashlib.sha256(msgspec.json.encode([group.routes, sorted(group.resources)])).hexdigest()


def _choose_store(owners: Owners, group: RouteGroup, count: int) -> int:
    """Chooses the store for a group of routes: one that it has used before, or else one by a hash. Of several, that
    with the state of most routes wins, because open groups cannot be finished elsewhere.
    """
    known = {name: owners.resources[name] for name in group.resources if name in owners.resources}
    candidates = {*known.values(), *owners.find_stores(group.routes).values()}

    def weigh(store: int) -> tuple[int, int]:
        own = [name for name, number in known.items() if number == store]
        return sum(name.startswith("route ") for name in own), len(own)

    return max(sorted(candidates), key=weigh, default=group_owner(group.resources[0], count))


def _move(route: RoutePlaces, place: OwningStores, now: float) -> RoutePlaces:
    keys_until = now + route.key_lifetime_s
    left = FormerPlace(route.place, keys_until, ids_until=max(keys_until, now + SOURCE_ID_LIFETIME_S))
    live = [item for item in (*route.former, left) if item.ids_until > now]
    return replace(route, place=place, former=tuple(item for item in live if item.place not in (place, _NOWHERE)))


def merge_places(own: RoutePlaces, other: RoutePlaces, now: float) -> RoutePlaces:
    """Merges two records of which workers' stores have a route's messages. `own` gets all further stores of `other` as
    former ones, each with its latest times.
    """
    heard = _move(other, own.place, now).former
    by_time = sorted((*own.former, *heard), key=lambda item: item.keys_until)
    return replace(own, former=tuple({item.place: item for item in by_time}.values()))


def _with_lifetime(route: RoutePlaces, config: Config, name: str) -> RoutePlaces:
    return replace(route, key_lifetime_s=max(route.key_lifetime_s, float(config.routes[name].once_for)))


def release_group(owners: Owners, group: RouteGroup, now: float) -> Owners:
    """Removes the assignment of a group of routes to a worker's store, so that it is assigned anew like a new group.

    Returns the updated `owners`.
    """
    released = {name: _move(owners.routes[name], _NOWHERE, now) for name in owners.find_stores(group.routes)}
    resources = {name: store for name, store in owners.resources.items() if name not in group.resources}
    return replace(owners, routes=owners.routes | released, resources=resources)


def keep_stores(owners: Owners, stores: Collection[int]) -> Owners:
    """Removes all assignments of routes and resources to worker stores that are not among `stores`.

    Returns the updated `owners`.
    """

    def exists(place: OwningStores) -> bool:
        return place.store is None or place.store in stores

    routes = {}
    for name, route in owners.routes.items():
        former = tuple(item for item in route.former if exists(item.place))
        routes[name] = replace(route, place=route.place if exists(route.place) else _NOWHERE, former=former)
    resources = {name: store for name, store in owners.resources.items() if store in stores}
    return replace(owners, routes=routes, resources=resources)


def derive_from_single_store(configs: Iterable[Config], earlier_routes: Iterable[str]) -> Owners:
    """Builds the record of which store owns each route, for a bus that has so far run without worker processes.

    Store 0 has everything of these configurations, and the keys of the `earlier_routes`, which may come back.
    """
    in_first_store = RoutePlaces(OwningStores(0), key_lifetime_s=0.0)
    routes = dict.fromkeys(earlier_routes, in_first_store)
    resources: dict[str, int] = {}
    for config in configs:
        for name in config.routes:
            routes[name] = _with_lifetime(routes.get(name, in_first_store), config, name)
        for group in list_groups(config):
            resources |= dict.fromkeys(group.resources, 0)
    return Owners(routes, resources)


def derive_from_hashes(config: Config, count: int, *, has_mark: bool) -> Owners:
    """Reconstructs which worker's store has each route, for `count` workers that have run this configuration before
    0.9. Each start then computed that from hashes.
    """
    places = dict.fromkeys(config.routes, OwningStores(count=count))
    resources: dict[str, int] = {}
    for name, group in earlier_worker_groups(config, has_mark).items():
        store = group_owner(group.resources[0], count)
        places[name] = OwningStores(store)
        resources |= dict.fromkeys(group.resources, store)
    routes = {name: RoutePlaces(place, float(config.routes[name].once_for)) for name, place in places.items()}
    return Owners(routes, resources)
