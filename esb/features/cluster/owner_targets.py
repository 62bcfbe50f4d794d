"""The targets that lead to the owners of keys. Every bus imports this module; `nodes/key_routing.py` does the work."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.stateful import is_stateful
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.engine.store.staged.aggregates import GroupKey
from esb.engine.store.staged.key_owners import KEY_OWNER_PREFIX
from esb.plugin.component import Component
from esb.plugin.context import Context

PARTITION_COUNT = 8
"""Partitions of the order keys of a group."""
LOCK_POLL_S = 0.05
"""Seconds between two checks of whether the owners are known on the current connection."""


def order_key(name: GroupKey) -> str:
    """The order key of an aggregation group's messages, which also determines their partition."""
    return f"{name.step} {name.key}"


class Options(Struct, frozen=True):
    """The empty options of the internal target that forwards a message to the node which owns its aggregation key."""


@asynccontextmanager
async def _open(options: Options, context: Context) -> AsyncIterator[None]:
    yield None


OWNER = Component(
    kind="target",
    name="owner",
    about="The nodes that keep the state of a route",
    options=Options,
    main="",
    open=_open,
    example="",
    idempotent="yes",
)


def add_owner_targets(config: Config, has_deliveries: Callable[[str], bool]) -> Config:
    """Adds an internal target for each route that keeps state, which forwards a message to the node that owns its key.

    Without a broker the target is added only while deliveries for it remain from a time with one (`has_deliveries`).
    """
    owner_targets = [_owner_target(route) for route in config.routes.values() if is_stateful(route)]
    needed = {way.name: way for way in owner_targets if config.bus.broker != "embedded" or has_deliveries(way.name)}
    return replace(config, targets={**config.targets, **needed}) if needed else config


def _owner_target(route: RouteSpec) -> TargetSpec:
    return TargetSpec(
        name=f"{KEY_OWNER_PREFIX}{route.name}",
        component=OWNER,
        options=Options(),
        place=("route", route.name),
        owner=route.owner,
        about=f"to the nodes that have the keys of {route.name}",
        partitions=PARTITION_COUNT,
        when_stuck="skip",
    )
