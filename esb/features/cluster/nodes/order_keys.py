"""Definitions shared by `key_routing`, which every bus imports, and `key_partitions`, which only a bus with a broker
imports."""

from __future__ import annotations

from esb.engine.staged.store.aggregates import GroupKey

PARTITION_COUNT = 8
"""Partitions of the order keys of a group."""
LOCK_POLL_S = 0.05
"""Seconds between two checks of whether the owners are known on the current connection."""


def order_key(name: GroupKey) -> str:
    """The order key of an aggregation group's messages, which also determines their partition."""
    return f"{name.step} {name.key}"
