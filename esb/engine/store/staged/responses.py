"""Makes a message of a target's response, for the route that the recipient's `response` names. It is written with the
outcome of the delivery and planned later, so that no failure of that route repeats the delivery."""

from typing import Any

import msgspec

from esb.engine.store.outbox.facts import PLAN_AGAIN
from esb.engine.store.outbox.rows import PendingWrite, add_messages, unpack_response
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewBody, NewMessage, Settlement, StoredDelivery
from esb.engine.store.staged import inherited
from esb.message.delivery_marks import FURTHER_KEY, RESPONSE_ROUTE_KEY, VARIABLES_KEY
from esb.message.ids import derived_uid
from esb.message.message import HOPS_HEADER, hops_of
from esb.plugin.remote_steps import ROUTE_PREFIX, Answer
from esb.plugin.targets import Reply

_REQUESTER = f"SELECT coalesce(root, id), caller, {inherited.CONFIG_HASH} FROM message m WHERE id = ?"


def pass_on(transaction: Transaction, item: Settlement, state: str) -> None:
    """Turns the response to a delivered delivery into a message for its `response` route. If the delivery is dead or
    expired, a waiting sender is told instead.
    """
    row = item.delivery
    if state in ("dead", "expired"):
        route = f"{ROUTE_PREFIX}{row.values[RESPONSE_ROUTE_KEY]}"
        transaction.reply_notices.append((row.message, Answer(reason=f"{state}: {item.reason}"), route))
    elif state == "delivered":
        add_successor(transaction, row, message_of_response(item, transaction.now))


def add_successor(transaction: Transaction, delivery: StoredDelivery, new: NewMessage) -> None:
    """Inserts a message that the outcome of a delivery has made, as a child of that delivery's message."""
    root, caller, config_hash = transaction.db.execute(_REQUESTER, (delivery.message,)).fetchone()
    pending_write, new = PendingWrite(None, None), msgspec.structs.replace(new, caller=caller, config_hash=config_hash)
    add_messages(pending_write, (new,), transaction.numbers, transaction.now, parent=delivery.message, root=root)
    transaction.insert([pending_write])
    transaction.has_new_responses = True


def message_of_response(outcome: Settlement, now: float) -> NewMessage:
    """Builds the message for the `response` route from a target's reply. It has the stage of a release, so the running
    configuration plans it and saves its keys. Without a reply it is quarantined.
    """
    row = outcome.delivery
    reply = None if outcome.response is None else unpack_response(outcome.response, Reply)
    response = reply or Reply(status=0, media_type="")
    source: dict[str, Any] = {
        "target": row.target,
        "delivery": row.id,
        "status": response.status,
        "headers": {name.lower(): value for name, value in response.headers.items()},
    }
    if response.further:
        source[FURTHER_KEY] = response.further
    if VARIABLES_KEY in row.values:
        source[VARIABLES_KEY] = row.values[VARIABLES_KEY]
    new = NewMessage(
        uid=derived_uid(row.uid, "response", row.id),
        made="route",
        route=row.values[RESPONSE_ROUTE_KEY],
        accepted_at=now,
        body=NewBody(data=response.body, size=len(response.body), media=response.media_type),
        headers={**row.headers, HOPS_HEADER: str(hops_of(row.headers) + 1)},
        source=source,
        stage=PLAN_AGAIN,
    )
    if reply is None:
        return new.ended("quarantined", f"{row.target} has the delivery, but there is no response for this route")
    return new
