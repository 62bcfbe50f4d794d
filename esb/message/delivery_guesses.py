"""Ties the guesses of a target to the deliveries that it is about to write."""

from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from msgspec.structs import replace

from esb.errors import Rejected
from esb.message.guesses import WORK, Guess, Work, call_with
from esb.message.message import Delivery


def call_before_sending[T](
    deliveries: Collection[Delivery], call: Callable[..., T], *arguments: Any, can_divide: bool = False
) -> T:
    """Calls a function that prepares deliveries, and attributes the guesses that it notes to these deliveries.

    A `note_guess` with `is_notice` raises `Rejected`, which parks the delivery.
    The `deliver` of a plugin is called in this way.

    A doubt concerns all the deliveries. With `can_divide` it raises `Rejected` if there are several, so that the caller
    prepares each alone.
    """
    work = work_before_sending(deliveries)
    if can_divide and len(deliveries) > 1:
        work = replace(work, keep_doubt=_refuse_together)
    return call_with(WORK, work, call, *arguments)


def work_before_sending(deliveries: Collection[Delivery]) -> Work:
    """Returns a copy of the current `Work` context that attributes guesses about unclear data to these deliveries."""
    return replace(WORK.get(), keep_doubt=partial(_hold_or_report, deliveries))


def _hold_or_report(deliveries: Collection[Delivery], guess: Guess) -> None:
    if not guess.is_notice:
        return
    for delivery in deliveries:
        if delivery.exchange.hold is not None:
            delivery.exchange.hold(guess)
    work = WORK.get()
    for delivery in deliveries:
        if delivery.exchange.hold is None:
            named = work if delivery.exchange.batch else replace(work, route=delivery.route, uid=delivery.message_id)
            call_with(WORK, named, work.report, guess)


def _refuse_together(guess: Guess) -> None:
    if guess.is_notice:
        raise Rejected(guess.meaning)
