"""Stores which cluster node owns each resource, such as a target (its home), and which messages stayed here when the
owner changed.
"""

import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.store.sqlite import cursor_table

_HOMES: Final = ("group", "homes")
_KEY_NODES: Final = ("group", "nodes with keys")


class Departure(Struct, frozen=True):
    """Records when this node learned that it is no longer the home (the owner) of a resource, and its last message row
    then.
    """

    at: float
    last_message: int


class HomeClaim(Struct, frozen=True):
    """A node's record of which node is the home (the owner) of one resource, and which were before."""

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


def read_claims(db: sqlite3.Connection) -> dict[str, HomeClaim]:
    """Returns this node's record of which node owns each resource, such as a target (its home), by the name of the
    resource.
    """
    return msgspec.json.decode(cursor_table.read(db, *_HOMES) or b"{}", type=dict[str, HomeClaim])


def read_key_nodes(db: sqlite3.Connection) -> list[str]:
    """Returns the other nodes whose idempotency keys count here, because they accepted them before each resource had
    one owning node (a home).

    Empty without homes.
    """
    return (cursor_table.read(db, *_KEY_NODES) or b"").decode().split()


def save_homes(db: sqlite3.Connection, claims: dict[str, HomeClaim], key_nodes: Sequence[str]) -> None:
    """Saves which node owns each resource (its home), and the other nodes whose older idempotency keys count here."""
    cursor_table.save(db, *_HOMES, msgspec.json.encode(claims))
    cursor_table.save(db, *_KEY_NODES, " ".join(key_nodes).encode())
