"""Keeps the correction of a faulty file from overwriting newer values.

A corrected row gets the age of the bad row that it replaces, so that the guard for newer values judges it. Where the
guard cannot, the row or its file is held.
"""

import sqlite3
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from esb.engine.routing.guesses.doubts import Doubt
from esb.engine.routing.plan_context import as_maybe_right
from esb.engine.routing.planner import Planner
from esb.engine.staged.corrected_files import Correction
from esb.engine.staged.row_parts import list_part_keys
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.records import NewMessage, file_name
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import find_row
from esb.engine.store.staged import inherited
from esb.engine.store.staged.faulty_files import is_same_name
from esb.engine.store.staged.stages import OpenMessage, StageProgress
from esb.engine.store.store import Store
from esb.message.message import Message

_FILES_BETWEEN: Final = f"""SELECT {inherited.SOURCE} FROM file_name f CROSS JOIN message m ON m.id = f.message
WHERE f.message > ? AND f.message < ? AND m.route = ?"""


@dataclass(eq=False, repr=False)
class CorrectedAges:
    """Finds the parts of one split message that correct earlier bad rows, and so inherit the age of those rows."""

    _store: Store
    _planner: Planner
    _correction: Correction

    async def require_not_overtaken(self, file: OpenMessage, message: Message) -> None:
        """Raises MessageError if a faulty file is sent again behind a file of another name, and its corrected rows
        cannot get their age.

        Only the name tells such a file from the next daily export, which also mends the bad row, and is the newest.
        """
        correction = self._correction
        route = self._planner.route
        if not correction.corrects or not is_same_name(correction.name, file_name(file.source)):
            return
        if route.list_targets:
            reason = "a list is new as a whole"
        elif not correction.ages:
            reason = "esb cannot tell them from new rows"
        else:
            return
        overtaken = await self._store.read(_find_overtaken, correction.corrects, file)
        if overtaken is not None and await self._store.staged.has_later(overtaken, route.targets):
            doubt = self._make_doubt(reason, "compare it with the later files")
            error = self._planner.doubts.warnings.find_error([doubt], message)
            if error is not None:
                raise error

    async def add_to(self, chunk: StageProgress) -> StageProgress:
        """Returns the chunk with `corrected` filled in: the bad row that each of its parts corrects. It parks those
        parts if they could overwrite newer values unchecked.
        """
        corrected = await self._store.staged.find_repeated(
            chunk, list_part_keys(chunk.made) if chunk.has_part_keys else ()
        )
        if self._planner.route.list_targets:  # a list is new as a whole
            return replace(chunk, corrected=corrected)
        corrected |= self._correction.find_corrected(chunk.made)
        reason = await self._find_hold(chunk.message, corrected.values()) if corrected else ""
        if not reason:
            return replace(chunk, corrected=corrected)
        made = [_park(new, reason) if new.uid in corrected and new.state == "open" else new for new in chunk.made]
        return replace(chunk, made=made, corrected=corrected)

    async def _find_hold(self, file: OpenMessage, bad_rows: Collection[int]) -> str:
        """Returns the reason for parking the corrections of these rows, or "" if they may go on.

        They are parked only if a target at which the guard cannot judge them has had data since their file.
        """
        route = self._planner.route
        targets = set(route.targets)
        if any(step.component.stateful for step in route.spec.do):
            reason = "they are gathered with other rows"
        else:
            reason = "the address of a target names no single record"
            targets.difference_update(self._store.staged.list_guarded())
        if not targets:
            return ""
        faulty_file = await self._store.read(_find_file, min(bad_rows))
        if not await self._store.staged.has_later(faulty_file, targets):
            return ""
        warnings = self._planner.doubts.warnings
        doubt = self._make_doubt(reason, "release the row unless a later one had the same key")
        warning = warnings.find(doubt, file.route, file.accepted_at, file.source)
        return "" if warning is None else warnings.describe(warning)

    def _make_doubt(self, reason: str, remedy: str) -> Doubt:
        meaning = f"corrected rows may overwrite a newer value, because {reason}"
        return Doubt(meaning, remedy, place="", text="", within=("route", self._planner.spec.name, "from"))


def _park(row: NewMessage, reason: str) -> NewMessage:
    return replace(row.ended("unmatched", reason), trace=as_maybe_right(row.trace))


def _find_file(db: sqlite3.Connection, part: int) -> int:
    """The row of the message of which this one is a part. It is the part's own row if that is pruned."""
    return select_value(db, "SELECT parent FROM message WHERE id = ?", (part,)) or part


def _find_overtaken(db: sqlite3.Connection, faulty_uid: str, file: OpenMessage) -> int | None:
    """Returns the row of a faulty file if its route has read a file of another name between it and `file`."""
    faulty = find_row(db, faulty_uid)
    if faulty is None:
        return None
    own_name = file_name(file.source)
    between = db.execute(_FILES_BETWEEN, (faulty, file.row, file.route))
    names = (file_name(unpack_values(source)) for (source,) in between)
    return None if all(is_same_name(name, own_name) for name in names) else faulty
