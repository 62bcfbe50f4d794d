"""Reports the nodes that lack a legal hold of this store: each has its own copy, and would delete the messages."""

from __future__ import annotations

import json
from math import inf
from typing import Final

from esb.engine.peers import Peers
from esb.engine.store.hold_terms import read_held_routes
from esb.engine.store.store import Store
from esb.errors import EsbError

COMPARE_INTERVAL_S: Final = 900.0
PROBLEM_INTERVAL_S: Final = 30.0
"""Seconds between two comparisons while a node lacks a hold."""


class HoldComparison:
    """Reports the nodes that lack a legal hold of this store: each has its own copy, and would delete the messages. A
    store without holds asks nobody."""

    def __init__(self, store: Store, membership: Peers) -> None:
        self._store = store
        self._membership = membership
        self._compared: tuple[set[str], set[str]] = (set(), set())
        self._due = -inf
        self._problem = ""

    async def check(self) -> None:
        """Compares again when the holds or the members have changed. Raises EsbError while a node lacks a hold."""
        members, now = set(self._membership.other_ids), self._store.clock.now()
        if not members or not (names := set(await self._store.read(read_held_routes))):
            return
        if (names, members) != self._compared or now >= self._due:
            replies = (await self._membership.request("GET", "/subject/holds", b"{}")).replies
            self._problem = "; ".join(
                f"node {node} lacks the legal hold {', '.join(sorted(lacking))}"
                for node, (status, body) in sorted(replies.items())
                if status in (200, 404) and (lacking := names - _read_names(body))
            )
            self._compared = names, members
            self._due = now + (PROBLEM_INTERVAL_S if self._problem else COMPARE_INTERVAL_S)
        if self._problem:
            raise EsbError(f"{self._problem}: place or release it again")


def _read_names(response: bytes) -> set[str]:
    """A node of a version without holds has none."""
    return {item["name"] for item in json.loads(response).get("holds", ())}
