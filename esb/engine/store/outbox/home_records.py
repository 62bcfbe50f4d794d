"""A node's records on homes: where each resource is at home, and which values stayed here when a home moved away."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.store.sqlite import cursor_table

_HOMES: Final = ("group", "homes")
_KEY_NODES: Final = ("group", "nodes with keys")


class Departure(Struct, frozen=True):
    """The time at which this node learned that a home has left it, and its last message row then."""

    at: float
    last_message: int


class Claim(Struct, frozen=True):
    """A node's record of the home of one resource."""

    holders: tuple[str, ...] = ()
    """The ids of its homes, the present one last."""
    name: str = ""
    """The name of the present home."""
    obeyed: str | None = None
    """The `node` of the configuration that this node has seen fulfilled. Only another value moves the home, so a node
    with old files does not take it back."""
    departure: Departure | None = None
    is_elsewhere: bool = False
    """Another machine is the home."""
    arrival: int | None = None
    """This node's last message row when the home came here from another machine."""

    @property
    def home(self) -> str | None:
        return self.holders[-1] if self.holders else None


def read_claims(db: sqlite3.Connection) -> dict[str, Claim]:
    """Returns the claims by resource."""
    return msgspec.json.decode(cursor_table.read(db, *_HOMES) or b"{}", type=dict[str, Claim])


def read_key_nodes(db: sqlite3.Connection) -> list[str]:
    """Returns the other nodes whose idempotency keys from the time before homes count here.

    Empty without homes.
    """
    return (cursor_table.read(db, *_KEY_NODES) or b"").decode().split()


def save_homes(db: sqlite3.Connection, claims: dict[str, Claim], key_nodes: Sequence[str]) -> None:
    """Replaces the records that `read_claims` and `read_key_nodes` return."""
    cursor_table.save(db, *_HOMES, msgspec.json.encode(claims))
    cursor_table.save(db, *_KEY_NODES, " ".join(key_nodes).encode())
