"""Idempotency keys whose messages may be lost: their node was forgotten, or was restored from an earlier copy."""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

from esb.config.model import Config
from esb.engine.store.store import Store
from esb.features.cluster.nodes.member_list import MemberList
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.store.cluster_keys import ClusterKey

SCOPE: Final = "restore"
"""The scope of the notices of restored nodes."""


class LostPeriod(Struct, frozen=True):
    """The period whose messages a restored node lacks."""

    node: str
    since: float
    until: float


def list_restored(members: MemberList) -> set[str]:
    """Returns the ids of the nodes that were restored from an earlier copy."""
    return {gap.node for gap in _list_lost_periods(members)}


def _list_lost_periods(members: MemberList) -> list[LostPeriod]:
    return [msgspec.json.decode(item.reason, type=LostPeriod) for item in members.notices if item.scope == SCOPE]


class LostKeys:
    """Decides which idempotency keys are free again, because a removed or restored node has lost their messages.

    It learns of such nodes from the notices of the group.
    """

    def __init__(self, store: Store, membership: Membership, config: Config) -> None:
        self._store = store
        self._membership = membership
        self._members = membership.member_list
        self._started = store.clock.now()
        self._lifetimes: Mapping[str, float] = {}
        membership.notice_handlers[SCOPE] = lambda notice: None
        self.apply_config(config)

    def apply_config(self, config: Config) -> None:
        self._lifetimes = {name: float(route.once_for) for name, route in config.routes.items()}

    async def announce_restore(self, copied_at: float) -> None:
        """Tells the group that this node was restored from a copy, and lacks the messages accepted after
        `copied_at`.
        """
        node = self._store.node
        generation = self._store.start.generation
        await self._membership.is_loaded.wait()
        name = f"{node} {generation}"
        if self._members.active_notice(SCOPE, name) is None:
            # A generation is the time of its restore, in whole seconds.
            gap = LostPeriod(node, copied_at, min(self._started, generation + 1))
            self._membership.announce(SCOPE, name, msgspec.json.encode(gap).decode(), "restore")

    def is_lost(self, key: ClusterKey) -> bool:
        """Whether the node that first used an idempotency key may have lost its message by a removal or a restore."""
        if self._members.is_forgotten(key.node):
            return True
        route = key.scope.split(":")[1].removesuffix("/part")
        accepted_at = key.expires - self._lifetimes.get(route, 0.0)
        gaps = _list_lost_periods(self._members)
        return any(gap.node == key.node and gap.since <= accepted_at < gap.until for gap in gaps)

    @property
    def is_last_node(self) -> bool:
        """Whether all other nodes have been removed from the group."""
        return not self._members.members and bool(self._members.forgotten)

    def may_exist(self, route: str) -> bool:
        """Whether a node that was removed from the cluster may still own unexpired idempotency keys of a route."""
        since = self._store.clock.now() - self._lifetimes.get(route, 0.0)
        return any(notice.at > since for notice in self._members.forgotten)
