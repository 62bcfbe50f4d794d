"""Legal holds: the messages of a subject or of a route, which nothing may delete."""

import sqlite3
from collections.abc import Collection, Mapping
from functools import cache, partial

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.hold_terms import can_store_holds, read_hold_rows
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.registry import count_rows_of
from esb.features.erasure.store.family import Sources, find_family
from esb.features.erasure.store.subject import Subject
from esb.features.erasure.store.tokens import find_other_tokens, only_token

MAX_HOLDS = 100
"""Each hold on a subject costs a search of the store once a minute."""


class Hold(Struct, frozen=True, kw_only=True):
    """A hold on the messages of a `subject`, or else of a `route`."""

    name: str
    route: str = ""
    subject: Subject | None = None
    actor: str = ""
    why: str = ""
    since: float = 0.0


class Coverage(Struct, frozen=True):
    """Which legal hold covers each message row and each route. `of_all` is a hold that may cover any message, because
    the tokens of its subject cannot be computed.
    """

    messages: Mapping[int, str] = {}
    routes: Mapping[str, str] = {}
    of_all: str = ""

    def find_hold(self, message: int, route: str) -> str:
        return self.messages.get(message) or self.routes.get(route, self.of_all)


_decode = msgspec.msgpack.Decoder(Hold).decode


def read_holds(db: sqlite3.Connection) -> list[Hold]:
    """All holds by name; none in a store before its migration."""
    return [_decode(row.about) for row in read_hold_rows(db)]


def save_hold(transaction: Transaction, hold: Hold) -> None:
    """Saves a legal hold. One on a person stops all pruning until `save_covered` has listed its messages."""
    about = msgspec.msgpack.encode(hold)
    transaction.db.execute(
        "INSERT INTO legal_hold (name, route, about) VALUES (?, ?, ?)", (hold.name, hold.route, about)
    )


def delete_hold(transaction: Transaction, name: str) -> bool:
    """Ends a hold. False when there is none of this name."""
    transaction.db.execute("DELETE FROM on_hold WHERE hold = ?", (name,))
    return transaction.db.execute("DELETE FROM legal_hold WHERE name = ?", (name,)).rowcount > 0


def find_covered(db: sqlite3.Connection, sources: Sources) -> dict[Hold, set[int]]:
    """The rows of the messages that each hold on a subject covers: all that an erasure would concern, in each spelling
    of the key, and those whose key is a token that may be the subject's."""
    holds, sources = read_holds(db), replace(sources, text_keys=())
    subjects = {hold: hold.subject for hold in holds if hold.subject is not None}
    families = {hold: find_family(db, sources, subject) for hold, subject in subjects.items()}
    find = cache(partial(find_other_tokens, db, sources.tokens))  # it reads all keys of a name
    unsure = {hold: find(item.name, only_token(item.value)) for hold, item in subjects.items()}
    return {hold: {*family.own, *family.shared, *unsure[hold]} for hold, family in families.items()}


def read_coverage(db: sqlite3.Connection, sources: Sources) -> Coverage:
    """Reads which messages and routes are under a legal hold now, whether `save_covered` has listed them or not."""
    messages = {row: hold.name for hold, rows in find_covered(db, sources).items() for row in rows}
    messages |= dict(db.execute("SELECT message, hold FROM on_hold").fetchall())
    routes = {hold.route: hold.name for hold in read_holds(db)}  # a hold on a subject has the route ""
    return Coverage(messages, routes, routes.get("", "") if sources.tokens.problems else "")


def save_covered(transaction: Transaction, covered: Mapping[Hold, Collection[int]], at: float) -> None:
    """Saves which messages each legal hold protects, so that pruning can go on.

    Pruning may delete all others that have ended before `at`. A listed message stays listed until the end of its hold.
    """
    db = transaction.db
    for hold in covered.keys() & read_holds(db):
        db.execute("UPDATE legal_hold SET checked = ? WHERE name = ?", (at, hold.name))
        db.executemany("INSERT OR IGNORE INTO on_hold VALUES (?, ?)", [(row, hold.name) for row in covered[hold]])


def count_covered(db: sqlite3.Connection, hold: Hold) -> int:
    """The number of messages under a hold."""
    if hold.subject is None:
        query = f"SELECT {count_rows_of('m.id')} FROM message m WHERE route = ?"
    else:
        query = "SELECT count(*) FROM on_hold WHERE hold = ?"
    return int(db.execute(query, (hold.route or hold.name,)).fetchone()[0])


def count_waiting(db: sqlite3.Connection) -> list[tuple[str, int]]:
    """The erasures that are not complete, each with the number of messages that it waits for."""
    return db.execute("SELECT id, waits FROM erasure ORDER BY id").fetchall() if can_store_holds(db) else []
