"""Ties the guesses of a target to the deliveries that it is about to write."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from esb.message.guesses import WORK, Guess, Work, call_with
from esb.message.message import Delivery

T = TypeVar("T")


def call_before_sending(deliveries: Collection[Delivery], call: Callable[..., T], *arguments: Any) -> T:
    """Calls a function that prepares these deliveries. If one has a route with `strict`, a `note_guess` of a problem
    raises `Rejected` there, which parks a delivery. The `deliver` of a plugin is called in this way."""
    return call_with(WORK, work_before_sending(deliveries), call, *arguments)


def work_before_sending(deliveries: Collection[Delivery]) -> Work:
    """The running work, with these deliveries as its subject."""
    return replace(WORK.get(), keep_doubt=partial(_hold_or_report, deliveries), is_strict=True)


def _hold_or_report(deliveries: Collection[Delivery], guess: Guess) -> None:
    if not guess.is_notice:
        return
    for delivery in deliveries:
        if delivery.exchange.hold is not None:
            delivery.exchange.hold(guess)
    sent = next((delivery for delivery in deliveries if delivery.exchange.hold is None), None)
    if sent is not None:
        work = WORK.get()
        if len(deliveries) == 1 and not sent.exchange.batch:
            work = replace(work, route=sent.route, uid=sent.message_id)
        call_with(WORK, work, work.report, guess)
