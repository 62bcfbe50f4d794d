"""The record of a write whose outcome is unknown. A note is committed before the write is sent, so that a crash leaves
a record too. Neither has a body, a header or a query."""

from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.transitions import park_deliveries
from esb.engine.store.records import Acceptance, NewBody, NewDelivery, NewMessage
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.staged.unfinished_work import read_undelivered
from esb.engine.store.store import Store
from esb.message.delivery_marks import UNREADABLE_KEY, UNSTORED_KEY

_OWNER: Final = "open writes"
_PARKED_WITHIN_S: Final = 60.0
"""A new delivery has no cause, so a second commit parks it. If that fails, its lane does after this time."""


class OpenWrite(Struct, frozen=True):
    """The stored note that an unstored request is about to write to a target, so that a crash leaves a record of it.

    `line` has the method and the path. Caller and target know the request as `sent_uid`. Requests with one idempotency
    key share that, and each may need a record, so the record has its own `uid`.
    """

    uid: str
    route: str
    target: str
    caller: str
    accepted_at: float
    config_hash: str
    line: str
    sent_uid: str

    async def save(self, store: Store) -> None:
        note = msgspec.msgpack.encode(self)
        await store.write(lambda transaction: cursor_table.save(transaction.db, _OWNER, self.uid, note))

    async def delete(self, store: Store) -> None:
        await store.write(lambda transaction: cursor_table.delete(transaction.db, _OWNER, self.uid))

    async def park(self, store: Store, attempts: int = 1) -> None:
        """Tells the operator that a write of an unstored request has an unknown outcome, by storing a parked delivery.

        That delivery replaces the note, and has no body. Its mark keeps a release or replay from sending an empty
        request.
        """
        sent_id = delivery_id(self.sent_uid, self.target, 1, 0)
        reason = (
            f"outcome unknown: {self.line} is not stored and cannot be released. "
            f"Check whether the target has it, then discard it. Its ID for the target is {sent_id}"
        )
        message = NewMessage(
            uid=self.uid,
            made="source",
            route=self.route,
            accepted_at=self.accepted_at,
            body=NewBody(data=b""),
            headers={UNREADABLE_KEY: reason, UNSTORED_KEY: "true"},
            keys={} if self.sent_uid == self.uid else {"sent_as": [self.sent_uid, sent_id]},
            caller=self.caller,
            config_hash=self.config_hash,
            deliveries=[NewDelivery(target=self.target, due=store.clock.now() + _PARKED_WITHIN_S, maybe_sent=True)],
        )
        await store.accept(Acceptance(message=message, source_id=self.uid, source_uid=self.uid))
        rows = [row.id for row in await store.read(read_undelivered, self.uid, ())]
        await store.write(lambda transaction: park_deliveries(transaction, rows, reason, "unstored", attempts=attempts))
        await self.delete(store)


def describe_write(uid: str, message: NewMessage, target: str) -> OpenWrite:
    line = f"{message.source['method']} {message.source['url'].partition('?')[0][:200]}"
    return OpenWrite(
        uid, message.route, target, message.caller, message.accepted_at, message.config_hash, line, message.uid
    )


async def park_interrupted(store: Store) -> None:
    """Parks a record of each unstored write that was still open when the last run ended."""
    for note in (await store.read(cursor_table.read_all, _OWNER)).values():
        await msgspec.msgpack.decode(note, type=OpenWrite).park(store)
