"""The records of messages that a node has acknowledged and left in an inbox. They have no bodies.

The accepting node saves a `Deposit` for each message. The home saves the `Ticket` of each frame that it has stored,
until the accepting node has collected it. A lost deposit becomes a record of a notice. If the home stores a message
under another id than its sender has got, as in the quarantine, it saves that id as an alias.

Different bodies with one idempotency key get one id, so their records here have the id `ID.VARIANT`.
"""

import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Final

from msgspec import Struct
from msgspec.json import decode, encode
from msgspec.structs import replace

from esb.engine.store.notice_table import RECORDS_PREFIX
from esb.engine.store.outbox.engine_queries import sender_status
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import SenderStatus
from esb.engine.store.sqlite import cursor_table

MAX_TICKETS = 500
"""Tickets in one answer."""
_WAITING: Final = "deposits"
_ALIASES: Final = "aliases of deposits"
_LAST_VARIANTS: Final = "last variants of deposits"
_FIRST_RUN: Final = "first run with tickets"
_TICKETS_PREFIX: Final = "tickets for "
_NOTICE_PREFIX: Final = "inbox-"


class Ticket(Struct, frozen=True, kw_only=True):
    """The proof that a node has stored a frame of messages which another node has forwarded to it.

    It names the frame, the node that sent it, and the message ids that the senders have got.
    """

    id: str
    node: str
    route: str
    uids: Sequence[str]


class Deposit(Struct, frozen=True, kw_only=True):
    """The record of a message that this node has acknowledged, and queued for the node that owns its route.

    `ticket` is the id of its frame.
    """

    ticket: str
    inbox: str
    route: str
    caller: str
    size: int
    at: float


class LostMessages(Struct, frozen=True, kw_only=True):
    """The lost messages of a route, and the period in which they were accepted."""

    route: str
    count: int
    first_at: float
    last_at: float


def name_notice(route: str) -> str:
    """Returns the name by which commands refer to the notice of a route's lost inbox messages. It is the same at all
    nodes.
    """
    return _NOTICE_PREFIX + sha256(route.encode()).hexdigest()[:8]


def without_variant(uid: str) -> str:
    return uid.partition(".")[0]


def save_deposits(transaction: Transaction, deposits: Mapping[str, Deposit]) -> list[Deposit]:
    """Saves the records of messages that are queued for another node, by the ids of these messages.

    Returns the earlier records that these repeat.
    """
    earlier = [_read(transaction.db, _WAITING, uid) for uid in deposits]
    for uid, deposit in deposits.items():
        cursor_table.save(transaction.db, _WAITING, uid, encode(deposit))
        if uid != without_variant(uid):
            cursor_table.save(transaction.db, _LAST_VARIANTS, without_variant(uid), uid.encode())
    return list(filter(None, earlier))


def read_waiting(db: sqlite3.Connection) -> dict[str, Deposit]:
    """Reads the records of inbox messages that have no proof of storage (a ticket) yet, by message id."""
    return {uid: decode(saved, type=Deposit) for uid, saved in cursor_table.read_all(db, _WAITING).items()}


def read_status(db: sqlite3.Connection, uid: str) -> SenderStatus | None:
    """Tells the sender of a message that was left in an inbox whether it is waiting or lost.

    An id without its variant, the suffix that tells apart messages with one idempotency key, stands for the last one.
    """
    last = cursor_table.read(db, _LAST_VARIANTS, uid)
    uid = uid if last is None else last.decode()
    states = {_WAITING: "waiting"} | {_owner_of_lost(loss.route): "lost" for loss in read_losses(db)}
    for owner, state in states.items():
        deposit = _read(db, owner, uid)
        if deposit is not None:
            return SenderStatus(route=deposit.route, caller=deposit.caller, state=state)
    return None


def describe_unstored(db: sqlite3.Connection, uid: str) -> str:
    """Says whether a message that was forwarded to another node still waits for it, or is lost.

    Returns "" for another id. The route is not named, because the reader may have no right to know it.
    """
    status = read_status(db, uid)
    if status is None:
        return ""
    if status.state == "lost":
        return f"the broker has lost message {uid} before its home could store it"
    return f"message {uid} waits for its home, which has not stored it yet"


def settle(transaction: Transaction, tickets: Iterable[Ticket]) -> list[Deposit]:
    """Deletes the records of inbox messages that these tickets prove to be stored, even if they counted as lost.
    Returns the records that were still waiting.
    """
    settled = []
    for ticket in tickets:
        for uid in ticket.uids:
            _remove_from_loss(transaction.db, ticket.route, uid)
            deposit = _read(transaction.db, _WAITING, uid)
            if deposit is not None and deposit.ticket == ticket.id:
                cursor_table.delete(transaction.db, _WAITING, uid)
                settled.append(deposit)
    return settled


def mark_lost(transaction: Transaction, deposits: Mapping[str, Deposit]) -> list[Deposit]:
    """Records these inbox messages as lost for their routes, if they still wait to be stored, and returns those."""
    db = transaction.db
    lost = {uid: deposit for uid, deposit in deposits.items() if _read(db, _WAITING, uid) == deposit}
    cursor_table.delete(db, _WAITING, *lost)
    for uid, deposit in lost.items():
        _remove_from_loss(db, deposit.route, uid)
        _add_to_loss(db, uid, deposit)
    return list(lost.values())


def read_losses(db: sqlite3.Connection) -> list[LostMessages]:
    """The losses that nobody has acknowledged."""
    saved = cursor_table.read_unnamed(db, RECORDS_PREFIX + _NOTICE_PREFIX)
    return [decode(value, type=LostMessages) for value in saved.values()]


def read_stored_status(db: sqlite3.Connection, uid: str) -> SenderStatus | None:
    """The status of the stored message with this id or alias."""
    found = sender_status(db, uid)
    if found is not None:
        return found
    stored = cursor_table.read(db, _ALIASES, uid)
    return None if stored is None else sender_status(db, stored.decode())


def prune_aliases(transaction: Transaction) -> None:
    """Deletes obsolete mappings of message ids: the aliases of messages that have left the store, and the last variants
    of those no longer tracked in an inbox.
    """
    for name in cursor_table.read_all(transaction.db, _LAST_VARIANTS):
        if read_status(transaction.db, name) is None:
            cursor_table.delete(transaction.db, _LAST_VARIANTS, name)
    for alias, uid in cursor_table.read_all(transaction.db, _ALIASES).items():
        if sender_status(transaction.db, uid.decode()) is None:
            cursor_table.delete(transaction.db, _ALIASES, alias)


def read_first_run(db: sqlite3.Connection) -> float | None:
    """Returns the time since which this store saves a ticket, as proof of storage, for the messages that it takes from
    an inbox.
    """
    saved = cursor_table.read(db, _FIRST_RUN)
    return None if saved is None else float(saved)


def save_first_run(transaction: Transaction, at: float) -> None:
    cursor_table.save(transaction.db, _FIRST_RUN, "", encode(at))


def save_tickets(transaction: Transaction, tickets: Iterable[Ticket], aliases: Mapping[str, str]) -> None:
    for alias, uid in aliases.items():
        cursor_table.save(transaction.db, _ALIASES, alias, uid.encode())
    for ticket in tickets:
        cursor_table.save(transaction.db, _TICKETS_PREFIX + ticket.node, ticket.id, encode(ticket))


def read_tickets(db: sqlite3.Connection, node: str) -> list[Ticket]:
    """Returns the first tickets (proofs that its inbox frames are stored here) that a node has not collected."""
    saved = cursor_table.read_all(db, _TICKETS_PREFIX + node, limit=MAX_TICKETS)
    return [decode(value, type=Ticket) for value in saved.values()]


def delete_tickets(transaction: Transaction, tickets: Iterable[Ticket]) -> None:
    for ticket in tickets:
        cursor_table.delete(transaction.db, _TICKETS_PREFIX + ticket.node, ticket.id)


def _owner_of_lost(route: str) -> str:
    return RECORDS_PREFIX + name_notice(route)


def _read(db: sqlite3.Connection, owner: str, uid: str) -> Deposit | None:
    saved = cursor_table.read(db, owner, uid)
    return None if saved is None else decode(saved, type=Deposit)


def _read_loss(db: sqlite3.Connection, owner: str) -> LostMessages | None:
    saved = cursor_table.read(db, owner)
    return None if saved is None else decode(saved, type=LostMessages)


def _add_to_loss(db: sqlite3.Connection, uid: str, deposit: Deposit) -> None:
    owner = _owner_of_lost(deposit.route)
    at = deposit.at
    loss = _read_loss(db, owner) or LostMessages(route=deposit.route, count=0, first_at=at, last_at=at)
    larger = replace(loss, count=loss.count + 1, first_at=min(loss.first_at, at), last_at=max(loss.last_at, at))
    cursor_table.save(db, owner, uid, encode(deposit))
    cursor_table.save(db, owner, "", encode(larger))


def _remove_from_loss(db: sqlite3.Connection, route: str, uid: str) -> None:
    owner = _owner_of_lost(route)
    loss = _read_loss(db, owner)
    if loss is None or _read(db, owner, uid) is None:
        return
    cursor_table.delete(db, owner, uid, "")
    if loss.count > 1:
        cursor_table.save(db, owner, "", encode(replace(loss, count=loss.count - 1)))
