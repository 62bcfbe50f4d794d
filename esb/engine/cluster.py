"""Builds the cluster parts of this process: for workers on one machine, for a node on a broker, or for neither. Read
this first: it shows which parts exist. A part that is absent is a null object of `standalone`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from esb.clock import Clock
from esb.config.model import Config, ReplySpec
from esb.engine.delivery.target_limits import LocalLimits, TargetLimits
from esb.engine.ingress.forwarding import Forwarding, NoForwarding
from esb.engine.peers import Notice
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.reply_correlation import PendingReplies
from esb.engine.source_placement import SourcePlacement
from esb.engine.standalone import (
    AnyMembership,
    AnyNode,
    AnyTopicBridge,
    AnyWorkers,
    NoTopicBridge,
    SingleWorker,
    StandaloneMembership,
    StandaloneNode,
)
from esb.engine.store.store import Store
from esb.features.cluster.nodes.member_list import local_member
from esb.features.cluster.nodes.membership import Membership
from esb.features.workers.message_forwarding import MessageForwarding
from esb.features.workers.news_socket import NewsSocket
from esb.features.workers.ownership import Ownership
from esb.features.workers.shared_limits import SharedLimits
from esb.features.workers.worker_group import WorkerGroup


class Cluster:
    """The cluster parts of one bus. `staged` is set when messages that waited for another node may continue."""

    def __init__(
        self,
        config: Config,
        store: Store,
        services: BusServices,
        clock: Clock,
        *,
        workers: WorkerGroup | None,
        pending_replies: PendingReplies,
        replies: Mapping[str, ReplySpec],
        enqueue: Callable[[Any], None],
        on_notice: Callable[[Notice], None],
        staged: asyncio.Event,
    ) -> None:
        self.workers: AnyWorkers = workers or SingleWorker(config.data_folder)
        self.ownership = Ownership(config, self.workers.count)
        self.limits: TargetLimits = LocalLimits(clock) if workers is None else SharedLimits(workers, clock)
        self.forwarding: Forwarding = (
            NoForwarding() if workers is None else MessageForwarding(workers, self.ownership, store)
        )
        self.topic_bridge: AnyTopicBridge = NoTopicBridge()
        self.node: AnyNode = StandaloneNode(store, clock, pending_replies, self.workers, self.ownership)
        member = local_member(store.node, config.hash, self.workers.own_folder)
        self.membership: AnyMembership = StandaloneMembership(member, store)
        if config.bus.broker != "embedded":
            from esb.features.cluster.nodes.group_node import GroupNode
            from esb.features.cluster.nodes.topic_bridge import TopicBridge

            node = GroupNode(config, store, services, clock, pending_replies, replies, enqueue)
            self.node = node
            self.membership = Membership(member, node.control_channel, store, clock, on_notice)
            node.share_state(self.membership, staged.set)
            self.topic_bridge = TopicBridge(node.server, node.topology, services.health, store)
        elif workers is not None:
            news = NewsSocket(workers.store_folder(workers.number))
            self.membership = Membership(member, news, store, clock, on_notice)
        self.wake_key_requests = self.node.share_idempotency_keys(staged).wake

    @property
    def placement(self) -> SourcePlacement:
        """Decides which process runs a source that only one may run."""
        return SourcePlacement(self.workers, self.ownership, self.node.leases)

    def has_shared_keys(self, route: str) -> bool:
        """Whether other nodes decide on the idempotency keys of a route. Messages that keep an order are exempt: one
        that waited for the decision would lose its place."""
        return self.node.has_other_nodes and route not in self.ownership.group_owners

    def apply_config(self, config: Config) -> None:
        """Publishes the hash of a new configuration to the other members."""
        members = self.membership.member_list
        members.local = replace(members.local, config_hash=config.hash)
        self.ownership.apply(config)
        self.node.set_targets(config.targets)
