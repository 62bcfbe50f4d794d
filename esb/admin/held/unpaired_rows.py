"""Warns before a release that sends rows which the running configuration no longer makes."""

from collections.abc import Sequence
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.held.failed_deliveries import DeliveryTrial, Planning, try_items
from esb.admin.held.outdated_items import MAX_NAMED
from esb.admin.held.stored_items import read_stored
from esb.admin.repair.commands import TRY_AGAIN
from esb.admin.repair.kinds import Cause
from esb.admin.store.dead_letter_queries import DeadLetter
from esb.admin.store.replay import Selected

MAX_TRIED: Final = 200
"""A release compares only this number of rows, so that it stays quick."""
_CAUSES: Final = (Cause.DROPPED_ROW, Cause.UNSURE_ROW, Cause.OLD_ROW)


async def find_unpaired(control: ControlBus, letters: Sequence[DeadLetter]) -> list[DeliveryTrial]:
    """Returns the replay previews of held rows of a split that the running configuration no longer makes. Only the
    first rows are tried, and only a running bus can tell.
    """
    rows = [Selected(item.row, is_message=item.kind == "message") for item in letters if item.part][:MAX_TRIED]
    if control.bus is None or not rows:
        return []
    older = [
        Selected(item.letter.row, is_message=item.sent is None)
        for item in await control.query(read_stored, rows)
        if item.message.config_hash != control.config.hash
    ]
    trials = await try_items(control, Planning(control.config, control.bus.registry, command=TRY_AGAIN), older)
    return [trial for trial in trials if _is_unpaired(trial)]


def _is_unpaired(trial: DeliveryTrial) -> bool:
    has_other_body = trial.verdict == "changes" and not (trial.is_as_stored or trial.is_built_otherwise)
    return has_other_body or (trial.cause or trial.doubt) in _CAUSES


def warn_of_unpaired(trials: Sequence[DeliveryTrial]) -> list[str]:
    """Returns warnings for held rows of a split that the running configuration no longer makes, and that a release uses
    as they are stored. It names the first ones, and counts the others.
    """
    fault = "has content that the running configuration no longer makes. A release sends it as it is stored"
    cure = "To get the corrected row, try it again with the running configuration"
    warnings = [f"{trial.id} {fault}. {cure}" for trial in trials]
    more = len(warnings) - MAX_NAMED
    return warnings if more <= 0 else [*warnings[:MAX_NAMED], f"the same applies to at least {more} more"]
