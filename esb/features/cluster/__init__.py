"""Several nodes as one bus. They share a RabbitMQ: `nodes/` has their work, `rabbitmq/` the client.

Begin with `nodes/group_node.py`. A bus without a broker uses this feature only to finish deliveries to the owners of
keys, which remain from a time with one.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
lazy import sqlite3
lazy from contextlib import AbstractAsyncContextManager

from msgspec.structs import replace

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.cli.cli_part import CliPart, DoctorChecks
lazy from esb.config.model import Config
lazy from esb.config.specs.targets import TargetSpec
lazy from esb.engine.bus import Bus
lazy from esb.engine.cluster import Cluster, ClusterContext
lazy from esb.engine.delivery.lane_context import LaneSource
lazy from esb.engine.delivery.sender import Sender
lazy from esb.engine.register.matching import Register
lazy from esb.engine.reload import ChangeSteps, PreparedChange
lazy from esb.engine.slots import Setup
lazy from esb.engine.store.staged.key_owners import is_owner_target
lazy from esb.features.cluster import change_endpoints, endpoints
lazy from esb.features.cluster.doctor import CHECKS
lazy from esb.features.cluster.inbox.inboxes import open_inboxes
lazy from esb.features.cluster.nodes.group_node import GroupNode, join_group
lazy from esb.features.cluster.nodes.key_routing import KeyOwnerSender
lazy from esb.features.cluster.nodes.member_list import read_other_nodes
lazy from esb.features.cluster.nodes.shared_register import read_before_start
lazy from esb.features.cluster.owner_targets import add_owner_targets
lazy from esb.features.cluster.readiness import list_group_components
lazy from esb.features.cluster.status import dead_node_problems, list_inboxes, list_losses, list_problems, read_fields
lazy from esb.features.cluster.store.deposits import describe_unstored


@hook
def esb_register(config: Config) -> Awaitable[Register] | None:
    if config.bus.broker == "embedded":
        return None
    return read_before_start(config)


@hook
def esb_slots(setup: Setup) -> None:
    setup.slots.add_targets = partial(add_owner_targets, has_deliveries=setup.store.backlog.has_waiting)
    setup.slots.join_cluster.append(partial(_add_owner_sender, setup))
    if setup.running.config.bus.broker != "embedded":
        setup.slots.join_cluster.append(partial(join_group, setup))


@hook
def esb_open(bus: Bus) -> AbstractAsyncContextManager[None] | None:
    if not bus.cluster.node.is_clustered:
        return None
    return open_inboxes(bus)


@hook
def esb_change(bus: Bus, change: PreparedChange) -> ChangeSteps | None:
    if not bus.cluster.node.is_clustered:
        return None
    return ChangeSteps(after_swap=partial(bus.parts[GroupNode].apply_config, change.config))


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(change_endpoints, endpoints)


@hook
def esb_status() -> StatusPart:
    return StatusPart(
        fields=read_fields,
        group_components=list_group_components,
        peer_faults=dead_node_problems,
        problems=list_problems,
        losses=list_losses,
        inboxes=list_inboxes,
    )


@hook
def esb_unstored() -> Callable[[sqlite3.Connection, str], str]:
    return describe_unstored


@hook
def esb_cli() -> CliPart:
    return CliPart(doctor=_load_checks, other_nodes=_read_other_nodes)


def _add_owner_sender(setup: Setup, cluster: Cluster, context: ClusterContext) -> Cluster:
    """Returns `cluster` with a sender for the internal targets that forward a message to the node which owns its
    aggregation key.
    """

    def make_sender(spec: TargetSpec, source: LaneSource) -> Sender | None:
        if not is_owner_target(spec.name):
            return None
        return KeyOwnerSender(setup.store, setup.planners.current, context.staged, source.owns_key)

    return replace(cluster, key_owner_sender=make_sender)


def _load_checks() -> DoctorChecks:
    return CHECKS


def _read_other_nodes(data: Path) -> list[str]:
    return read_other_nodes(data)
