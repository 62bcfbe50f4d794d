"""Defines the rules of each command that processes stored messages again, such as a replay or a retry.

Beside its row, a command has only a selection and its wording.

This module loads no engine.
"""

from collections.abc import Mapping, Set
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.repair.kinds import Cause

KEEPING_EDITS: Final = "now-or-edited"
"""The `through` of TRY_AGAIN."""

PairBy = Literal["nothing", "fields", "place"]
"""The choice of an operator for the held rows whose partners are unclear. With "nothing" they stay held."""


class Command(Struct, frozen=True, kw_only=True):
    """The rules of one command that processes stored messages again, such as a replay: which deliveries it acts on, and
    which obstacles it ignores.
    """

    verdicts: tuple[str, ...] = ()
    """It acts on the selected deliveries whose trials have these verdicts."""
    ignores: Set[Cause] = frozenset()
    """Any other obstacle leaves a delivery out."""
    sends_edit: bool = False
    """A delivery that a person has edited is sent as it is."""
    overwrites: bool = False
    """It also repeats what has arrived unchanged, so rows that have only moved do no harm."""
    is_whole: bool = False
    """It selects messages: it also sends what is missing, and releases what has gone nowhere."""
    pair_by: PairBy | None = None
    """Without a choice, a row stays held if esb can only guess which corrected row replaces it."""

    @property
    def is_answered(self) -> bool:
        """Whether the operator has chosen how to match stored rows with corrected ones where that is unclear: by fields
        or by position.
        """
        return self.pair_by in ("fields", "place")


# The state of a selected delivery is checked by its selection, and again by `reenter`.
_OF_DELIVERY: Final = {Cause.HELD, Cause.MAYBE_SENT, Cause.UNREADABLE, Cause.EXPIRED, Cause.RANDOM}
_OF_MESSAGE: Final = {Cause.DISCARDED, Cause.UNFINISHED, Cause.RESPONDED, Cause.TOO_LARGE, Cause.OTHER_SHAPE}
_SELECTED: Final = _OF_DELIVERY | _OF_MESSAGE | {Cause.ANCESTOR_GONE, Cause.PART_GONE}

UPDATE: Final = Command(verdicts=("changes", "elsewhere"), ignores=_SELECTED)
DEAD_REPLAY: Final = Command(verdicts=("same", "changes", "elsewhere"), ignores=_SELECTED | {Cause.EDITED})
TRY_AGAIN: Final = Command(verdicts=("same", "changes", "elsewhere"), ignores=_SELECTED, sends_edit=True)
REPLAY: Final = Command(verdicts=("same", "changes"), ignores=_SELECTED | {Cause.EDITED}, overwrites=True)
CHANGED: Final = Command(verdicts=("changes",), ignores=_SELECTED)
PROCESS_AGAIN: Final = Command(is_whole=True)
REPLACE_EDITS: Final = Command(is_whole=True, ignores={Cause.EDITED})


def command_of(request: Mapping[str, Any]) -> Command:
    """Returns the repair command for a request that selects deliveries."""
    if request.get("changed"):
        return CHANGED
    held = TRY_AGAIN if request.get("through") == KEEPING_EDITS else DEAD_REPLAY
    held = replace(held, pair_by=request.get("pair_by") or None)
    return {"waiting": UPDATE, "delivered": REPLAY}.get(request["kind"], held)
