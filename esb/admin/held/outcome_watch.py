"""Waits briefly for the outcomes of items that were sent again at once, and reports them."""

import asyncio
import sqlite3
from collections.abc import Mapping, Sequence
from typing import Final, TypedDict

from esb.admin.access.redactor import Redactor, masking_redactor
from esb.admin.api.name_fields import TargetName
from esb.admin.api.payload_fields import Reason
from esb.admin.control_bus import ControlBus
from esb.admin.held.halted_targets import RejectionPauses, TargetHalt, find_halts
from esb.admin.held.outcome_counts import OutcomeCounts, count_outcomes
from esb.admin.held.release_preview import WriteJson
from esb.admin.messages.message_words import describe_held_again
from esb.admin.serializers import dead_letter_json
from esb.admin.store import released_items
from esb.admin.store.dead_letter_queries import DeadLetter, read_by_row, read_troubles
from esb.admin.store.message_queries import QUEUE_OF_STATE
from esb.admin.store.released_items import DroppedItem, Outcome, Watched

RELEASE_WAIT_S = 3.0
"""How long a release waits for the outcomes of its items."""
RELEASE_CHECK_S = 0.05
"""The pause between two checks of that."""
MAX_LISTED: Final = 1000
"""Items of one list in a response."""


class HeldAgain(TypedDict):
    """An item that has failed again after its release, with its new reason and its queue."""

    id: str
    reason: Reason
    trouble: str
    kind: str


class _UnsentItems(TypedDict, total=False):
    """The released items that have failed again, or have ended unsent, for example as duplicates or by a filter."""

    held_again: list[HeldAgain]
    dropped: list[DroppedItem]


class Outcomes(OutcomeCounts, _UnsentItems):
    """What has become of released items within seconds.

    `halts` are the targets at which items wait because they accept nothing. `resumed` were paused for rejections.
    """

    halts: list[TargetHalt]
    resumed: list[TargetName]


async def watch_outcomes(
    control: ControlBus, watched: Watched, pauses: RejectionPauses, keeping: Mapping[str, Sequence[WriteJson]] = {}
) -> Outcomes:
    """Waits briefly for the first outcomes of the items, and reports them.

    `keeping` has the writes whose old answers a message reuses.
    """
    await _wait_for_attempts(control, watched, pauses)
    items = (await control.query(released_items.read_outcomes, watched)).values()
    counts = count_outcomes(items)
    halts = await find_halts(control, [item["target"] for item in counts["by_target"] if item["waiting"]])
    unsent = await _list_unsent(control, [outcome for outcomes in items for outcome in outcomes], keeping)
    return {**counts, **unsent, "halts": halts, "resumed": pauses.resumed}


async def _list_unsent(
    control: ControlBus, outcomes: Sequence[Outcome], keeping: Mapping[str, Sequence[WriteJson]]
) -> _UnsentItems:
    redactor = masking_redactor(control.config, {})
    unsent: _UnsentItems = {}
    if held := [outcome for outcome in dict.fromkeys(outcomes) if outcome.state == "held"]:
        letters = await control.query(_read_letters, held[:MAX_LISTED])
        unsent["held_again"] = [_held_json(letter, redactor, keeping.get(letter.id, ())) for letter in letters]
    if dropped := [outcome for outcome in dict.fromkeys(outcomes) if outcome.state == "dropped"]:
        troubles = await control.query(read_troubles, [outcome.id for outcome in dropped[:MAX_LISTED]])
        unsent["dropped"] = [_dropped_json(outcome, redactor, troubles[outcome.id]) for outcome in dropped[:MAX_LISTED]]
    return unsent


async def _wait_for_attempts(control: ControlBus, watched: Watched, pauses: RejectionPauses) -> None:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + RELEASE_WAIT_S
    control.wake_lanes(None)
    halted = [name for name in await control.backlog.read_halts() if name not in pauses.paused]
    while control.bus is not None and loop.time() < deadline:
        is_in_flight = await control.query(released_items.is_in_flight, watched, control.current_time, halted)
        if pauses.paused:  # the targets of a message are known only when it is planned
            await pauses.resume(await control.query(released_items.read_waiting_targets, watched))
        if not is_in_flight:
            return
        await asyncio.sleep(RELEASE_CHECK_S)


def _read_letters(db: sqlite3.Connection, held: Sequence[Outcome]) -> list[DeadLetter]:
    letters = [read_by_row(db, "delivery" if outcome.target else "message", outcome.row) for outcome in held]
    return [letter for letter in letters if letter and letter.state in QUEUE_OF_STATE]


def _held_json(letter: DeadLetter, redactor: Redactor, kept: Sequence[WriteJson]) -> HeldAgain:
    reason = dead_letter_json(letter, redactor)["reason"]
    trouble = letter.trouble.describe()
    if kept:
        reason = describe_held_again(reason, kept)
        trouble = describe_held_again(trouble, kept)
    return {"id": letter.id, "kind": QUEUE_OF_STATE[letter.state], "reason": reason, "trouble": trouble}


def _dropped_json(outcome: Outcome, redactor: Redactor, trouble: str) -> DroppedItem:
    state = "expired" if outcome.is_expired else "dropped"
    return {"id": outcome.id, "state": state, "reason": redactor.redact_text(outcome.reason), "trouble": trouble}
