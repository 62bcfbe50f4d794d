"""Deliveries to the node that owns the key of a stateful step. They may outlive the step, and the group."""

from collections.abc import Iterable, Iterator

from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.staged.continuation import plan_again
from esb.message.ids import derived_uid

KEY_OWNER_PREFIX = "keys:"
"""Prefix of the target that leads to the owners of a route's keys."""

_WAITING = "SELECT id, message FROM delivery WHERE target = ? AND state = 'due' ORDER BY id LIMIT ?"
MAX_OWNER_HOPS = 3
"""The most moves between nodes on one route that are considered when the later ids of a message are looked up."""


def forwarded_id(delivery: str) -> str:
    """The id that a message gets at the node that owns its key in a stateful step, such as `gather`. It is derived from
    the id of the delivery that brought it there.
    """
    return derived_uid("owner", delivery)


def replan_waiting(transaction: Transaction, target: str, limit: int) -> int:
    """Cancels the forwarding of messages to the node that owns their key in a removed stateful step, and has them
    planned anew. Returns how many, `limit` at most.
    """
    found = transaction.db.execute(_WAITING, (target, limit)).fetchall()
    for row, message in found:
        transitions.end_delivery(transaction, row, "superseded", recounts=False)
        plan_again(transaction, message)
    return len(found)


def forwarded_ids(uid: str, targets: Iterable[str]) -> Iterator[str]:
    """Yields the ids that a message may have at other nodes, to which it was forwarded because they owned its keys in
    stateful steps.
    """
    for target in filter(is_owner_target, targets):
        here = uid
        for _ in range(MAX_OWNER_HOPS):
            here = forwarded_id(f"{here}.{target}")
            yield here


def is_owner_target(target: str) -> bool:
    """Whether this is an internal target that forwards messages to the node which owns their key in a stateful step,
    such as `gather`.
    """
    return target.startswith(KEY_OWNER_PREFIX)
