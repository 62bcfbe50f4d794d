"""Decides when a poll that got an unexpected page is repeated, and when it is given up. Pure functions.

Such a page may be an error, or the API's way to say "empty". So the source reads on, and asks again later."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from esb_plugins.adapters.http.paging import DoubtedPoll, Doubts, Progress
from esb_plugins.adapters.http.polling.poll_window import as_time
from msgspec.structs import replace

MAX_REPEATS: Final = 10
MAX_WAIT_S: Final = 12 * 3600
MAX_AGE_S: Final = 5 * 86400
"""The time for which a poll is repeated. It is below the seven days for which the ids of accepted items are known."""
MAX_POLLS: Final = 200
"""The most polls that wait for a repeat. They are limited because each checkpoint contains them."""
MAX_LAST_PAGES: Final = 3
"""Only the newest polls keep the digests of their last page. An API with more such polls does not repeat that page."""


def with_poll(doubts: Doubts, poll: DoubtedPoll) -> Doubts:
    """Adds a poll to those that are to be repeated because of an unexpected page, and returns the new `Doubts`.

    Nothing changes if an earlier page has added the poll. The oldest poll is given up if there are too many.
    """
    if any(_beginning(known.position) == _beginning(poll.position) for known in doubts.polls):
        return doubts
    polls = [*doubts.polls, poll]
    paged = [index for index, known in enumerate(polls) if known.position.last_page]
    for index in paged[:-MAX_LAST_PAGES]:
        polls[index] = replace(polls[index], position=replace(polls[index].position, last_page=()))
    doubts = replace(doubts, polls=tuple(polls))
    return give_up(doubts, polls[0]) if len(polls) > MAX_POLLS else doubts


def _beginning(position: Progress) -> object:
    """Returns a value that identifies a poll: the start of its time window, or else its `state` when it began."""
    return position.begun if position.window is None else position.window.start


def is_due(poll: DoubtedPoll, now: float, every: float) -> bool:
    """Whether a poll is to be repeated now.

    The wait doubles with each repeat. It ends at once when the API first gives an expected page again."""
    if poll.api == "is back":
        return True
    wait = min(every * 2.0**poll.repeats, MAX_WAIT_S)
    return not _has_no_repeats_left(poll) and not poll.asked_at <= now < poll.asked_at + wait


def _has_no_repeats_left(poll: DoubtedPoll) -> bool:
    return poll.repeats >= MAX_REPEATS or poll.asked_at - poll.since >= MAX_AGE_S


def after_expected_page(doubts: Doubts) -> Doubts:
    """Notes that the API works again, so that the polls which got an unexpected page are repeated now."""
    polls = (replace(poll, api="is back") if poll.api == "unknown" else poll for poll in doubts.polls)
    return replace(doubts, polls=tuple(polls))


def after_repeat(doubts: Doubts, poll: DoubtedPoll, rest: DoubtedPoll | None, now: float) -> Doubts:
    """Returns the polls that are still to be repeated, after one repeat of `poll`.

    The poll is replaced by its unread `rest`, or removed if there is none. It is given up only after the API has worked
    again, so no outage is too long.
    """
    if rest is None:
        return _without_poll(doubts, poll)
    api = "unknown" if poll.api == "unknown" else "was back"
    rest = replace(rest, since=poll.since, asked_at=now, repeats=poll.repeats + 1, api=api)
    doubts = replace(doubts, polls=tuple(rest if known == poll else known for known in doubts.polls))
    return give_up(doubts, rest) if _has_no_repeats_left(rest) and api == "was back" else doubts


def give_up(doubts: Doubts, poll: DoubtedPoll) -> Doubts:
    """Stops repeating a poll that got an unexpected page, and returns the new `Doubts`.

    For each form (fingerprint) of a page the position of the first such poll is kept, so that an operator can reset the
    source to it.
    """
    given_up = dict(doubts.given_up)
    if len(given_up) < MAX_POLLS:
        values = {name: str(value) for name, value in poll.position.begun.items()}
        if poll.position.window is not None:
            values["period"] = f"{as_time(poll.position.window.start):%FT%TZ}"
        given_up.setdefault(poll.form, values)
    return replace(_without_poll(doubts, poll), given_up=given_up)


def _without_poll(doubts: Doubts, poll: DoubtedPoll) -> Doubts:
    return replace(doubts, polls=tuple(known for known in doubts.polls if known != poll))


def list_forms(doubts: Doubts) -> set[str]:
    """Returns the forms (fingerprints) of the unexpected pages behind which items may be missing."""
    return {poll.form for poll in doubts.polls}.union(doubts.given_up)


def without_forms(doubts: Doubts, forms: Collection[str]) -> Doubts:
    """Drops the polls whose unexpected pages have these forms (fingerprints), which are known to mean "no items"."""
    return replace(
        doubts,
        polls=tuple(poll for poll in doubts.polls if poll.form not in forms),
        given_up={form: values for form, values in doubts.given_up.items() if form not in forms},
    )
