"""Reads the changes of the configuration from the journal of actions."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Mapping
from math import inf
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.store.sqlite import cursor_table

LOOKUP_CHANGE: Final = "lookup"
"""The kind of a change where only rows of a lookup database differ."""
TABLE_CHANGE: Final = "table"
"""The kind of a change where an editor has changed one table."""


def plan_hash(running: str, wanted: str, moved: Mapping[str, str]) -> str:
    """SHA-256 (hex) over the hashes of the running and the wanted configuration, and the moves of deliveries from
    removed targets. It differs as soon as one of them does."""
    digest = hashlib.sha256(f"esb plan 1\0{running}\0{wanted}\0".encode())
    for target, instead in sorted(moved.items()):
        digest.update(f"{target}\0{instead}\0".encode())
    return digest.hexdigest()


class Plan(Struct, frozen=True):
    """A change from one configuration to another, by their hashes ("" before the first), and where the deliveries of
    removed targets go. `name` is the hash that operators see, if it differs."""

    before: str
    after: str
    moved: Mapping[str, str] = {}
    name: str = ""

    @property
    def hash(self) -> str:
        return plan_hash(self.before, self.after, self.moved)


class Change(Struct, frozen=True, kw_only=True):
    """A change that was made. `what` is "start", "apply", "rollback", "reload", "lookup" where only rows of a lookup
    database differ, "promote", or "break-glass" for an apply without the signatures that it needed."""

    at: float
    actor: str
    what: str
    why: str
    plan: Plan


MOVED_TARGETS = ("table", "moved")
_READ = """SELECT a.at, a.actor, a.what, a.why, d.body FROM plan_action a JOIN definition d ON d.hash = a.plan
WHERE a.what != 'approve' AND a.at <= ? ORDER BY a.id DESC LIMIT ?"""


def read_history(db: sqlite3.Connection, limit: int = 100, until: float = inf) -> list[Change]:
    """The changes up to a time, the newest first."""
    return [
        Change(at=at, actor=actor, what=what, why=why, plan=msgspec.msgpack.decode(body, type=Plan))
        for at, actor, what, why, body in db.execute(_READ, (until, limit))
    ]


def read_moved_targets(db: sqlite3.Connection) -> Mapping[str, str]:
    """Where deliveries for removed targets go."""
    found = cursor_table.read(db, *MOVED_TARGETS)
    return {} if found is None else msgspec.msgpack.decode(found, type=dict[str, str])
