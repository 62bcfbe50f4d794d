"""The requests to the store that owns the counters. Each is one transaction, and may be repeated."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from hashlib import sha256

from msgspec import Struct

from esb.engine.store.outbox.transaction import Transaction
from esb.features.counters import awaited, numbers
from esb.features.counters.awaited import Sending
from esb.plugin.declarations.numbering import Acknowledgement


class Count(Struct, frozen=True, tag="count"):
    """A request for the next number of each counter.

    `tickets` are idempotency keys: if one of them has got the numbers before, all get those.
    """

    tickets: Sequence[bytes]
    counters: Sequence[str]


class Expect(Struct, frozen=True, tag="expect"):
    """A request to record that a document which is being sent waits for the partner's acknowledgements."""

    sending: Sending


class Failed(Struct, frozen=True, tag="failed"):
    """A request to record a failed attempt to send a document, so that its numbers are remembered for longer. `unsent`
    is set when the partner certainly has not got the document.
    """

    tickets: Sequence[bytes]
    unsent: Sending | None = None


class Acknowledge(Struct, frozen=True, tag="acknowledge"):
    """A request to record a partner's acknowledgements of sent documents."""

    answers: Sequence[Acknowledgement]


class Merge(Struct, frozen=True, tag="merge"):
    """A request to raise the counters to the last numbers of a node that owned them before."""

    node: str
    counters: Mapping[str, int]


CounterRequest = Count | Expect | Failed | Acknowledge | Merge


class CounterReply(Struct, frozen=True, kw_only=True):
    """The owner's reply to a request about counters or acknowledgements.

    `unknown` are the titles of answers to nothing that was sent. `refusal` is the reason why the sender has to wait.
    """

    numbers: Sequence[int] = ()
    unknown: Sequence[str] = ()
    refusal: str = ""


AskOwner = Callable[[CounterRequest], Awaitable[CounterReply]]
"""Sends a request to the owner. Raises Unavailable when the sender has to wait."""


def make_ticket(*parts: object) -> bytes:
    """Hashes texts, numbers and bytes into a ticket: the idempotency key of one use of the counters."""
    return sha256(repr(parts).encode()).digest()[:16]


def serve(transaction: Transaction, request: CounterRequest) -> CounterReply:
    """Executes a request about counters or acknowledgements in the store that owns the counters."""
    numbers.take_over(transaction)
    match request:
        case Count(tickets, counters):
            return _count(transaction, tickets, counters)
        case Expect(sending):
            awaited.expect(transaction, sending)
        case Failed(tickets, unsent):
            numbers.keep_longer(transaction, tickets)
            if unsent is not None:
                awaited.withdraw(transaction, unsent)
        case Acknowledge(answers):
            return CounterReply(unknown=[item.title for item in answers if not awaited.record(transaction, item)])
        case Merge(node, counters):
            numbers.merge(transaction, node, counters)
    return CounterReply()


def _count(transaction: Transaction, tickets: Sequence[bytes], counters: Sequence[str]) -> CounterReply:
    given = numbers.find_given(transaction, tickets, counters)
    if given is None:
        if (stopped := numbers.find_stopped(transaction, counters)) is not None:
            return CounterReply(refusal=f"the counters wait for an operator: {stopped.doubt}")
        given = numbers.count(transaction, counters)
    numbers.save_given(transaction, tickets, counters, given)
    return CounterReply(numbers=given)
