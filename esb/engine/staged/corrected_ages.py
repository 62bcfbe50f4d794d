"""Gives a corrected row the age of the bad row that it replaces, so that it cannot overwrite a newer value.

A notice tells the user where that protection is not possible.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from esb.engine.routing.compiled_route import CompiledRoute
from esb.engine.staged.corrected_files import Correction
from esb.engine.store.staged.staged_messages import StagedMessages
from esb.engine.store.staged.stages import StageProgress
from esb.message.guesses import note_guess


@dataclass(eq=False, repr=False)
class CorrectedAges:
    """Finds the parts of one split message that correct earlier bad rows, and so inherit the age of those rows."""

    _store: StagedMessages
    _route: CompiledRoute
    _correction: Correction
    _has_asked: bool = False

    async def add_to(self, chunk: StageProgress) -> StageProgress:
        """Returns the chunk with `corrected` filled in: the bad row that each of its parts corrects. Reports once for
        each message if those parts may overwrite newer values.
        """
        corrected = await self._store.find_repeated(chunk)
        if not self._route.list_targets:  # a list is new as a whole
            corrected |= self._correction.find_corrected(chunk.made)
        bad_rows = corrected.values() or (self._correction.faults if self._correction.corrects else ())
        if bad_rows and not self._has_asked:
            self._has_asked = True
            await self._report_unguarded(min(bad_rows))
        return replace(chunk, corrected=corrected)

    async def _report_unguarded(self, bad_row: int) -> None:
        """Gives a notice if the corrected rows of a file could overwrite newer data at a target without being checked.

        That is possible if the target has had rows later than `bad_row`.
        """
        targets = set(self._route.targets)
        if self._route.list_targets:
            reason = "a list is new as a whole"
        elif any(step.component.stateful for step in self._route.spec.do):
            reason = "they are gathered with other rows"
        elif self._correction.corrects and not self._correction.ages:
            reason = "esb cannot tell them from new rows"
        else:
            reason = "the address of a target names no single record"
            targets.difference_update(self._store.list_guarded())
        if await self._store.has_later(bad_row, targets):
            remedy = "check the target if later rows had the same keys"
            note_guess(f"corrected rows may overwrite a newer value, because {reason}", remedy, is_information=True)
