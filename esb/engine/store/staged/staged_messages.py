"""The part of a store that reads staged messages and commits their progress."""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec.structs import replace

from esb.clock import Clock
from esb.engine.store.body_rows import BodyRows, has_large_bodies
from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, STEP_OF_REQUEST, Stage
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.outbox.request_history import save_reads
from esb.engine.store.outbox.rows import HELD_STATES, RowNumbers, pack, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.numbering import number_rows
from esb.engine.store.reader import Readers
from esb.engine.store.records import NewMessage, PartKey, StoredDelivery
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES, BodyFiles
from esb.engine.store.staged import (
    aggregates,
    faulty_files,
    part_keys,
    returned_files,
    step_requests,
    unreturned_rows,
)
from esb.engine.store.staged.aggregates import AggregationCommit
from esb.engine.store.staged.continuation import commit_progress, prepare_ahead
from esb.engine.store.staged.open_messages import (
    message_with_answers,
    open_messages,
    open_messages_among,
    rejected_parts,
)
from esb.engine.store.staged.part_keys import change_held
from esb.engine.store.staged.stages import OpenMessage, SplitFile, StageProgress
from esb.engine.store.writer import Writer
from esb.message.csv.joined_rows import ORIGINALS_KEY
from esb.message.delivery_marks import RELEASED_KEY, ROWS_KEY, UNATTENDED_KEY, without_release
from esb.plugin.remote_steps import ROUTE_PREFIX, UNDO_PREFIX
from esb.plugin.sources import RefusedRows

GUARD_LIFETIME_S: Final = 60.0
"""How long the keys that a guard has read stay in memory."""

SourceRow = tuple[int, Mapping[str, Any]]
"""The row of a message that gets deliveries or parts, and their `source`."""
_FAILED: Final = f"""SELECT c.id, c.reason, d.error FROM message c JOIN delivery d
ON d.message = c.parent AND d.target = '{ROUTE_PREFIX}' || c.route AND d.nr = c.part
WHERE c.parent = ? AND c.made = 'call' AND d.{STEP_OF_REQUEST} = ? AND d.state <> 'delivered'
AND d.nr NOT IN (SELECT nr FROM answer WHERE message = c.parent AND nr IS NOT NULL AND target GLOB '{UNDO_PREFIX}*')"""
"""A failed undo is a failure of its own."""
_REFUSED: Final = f"""SELECT id, error FROM delivery
WHERE message = ? AND {IS_TO_RECIPIENT} AND state = 'dead' AND NOT maybe_sent AND NOT crashes"""


@dataclass(eq=False, repr=False)
class StagedMessages:
    """Reads the messages whose planning is not finished, and commits their progress.

    Each commit first writes the large bodies to files. Deliveries of released messages are checked for newer values in
    the same commit.
    """

    _writer: Writer
    _readers: Readers
    _files: BodyFiles
    _body_rows: BodyRows
    _numbers: RowNumbers
    _clock: Clock
    _guards: dict[tuple[bool, int], tuple[NewerValues, bool]] = field(default_factory=dict)
    _all_returned_at: int | None = None

    @property
    def _new_guard(self) -> Callable[[], NewerValues] | None:
        return self._writer.events.new_guard

    async def open_messages(self, limit: int, after: int = 0) -> list[OpenMessage]:
        """Messages whose planning is not finished, in order."""
        return await self._readers.read(open_messages, limit, after, self._files.file)

    async def open_messages_among(self, rows: Sequence[int]) -> list[OpenMessage]:
        """The messages among these whose planning is not finished, in the given order."""
        return await self._readers.read(open_messages_among, rows, self._files.file)

    async def rejected_parts(self, uid: str, refused: Sequence[int] = ()) -> list[tuple[int | None, bytes, str]]:
        """Returns the line, the raw bytes and the reason of each quarantined or refused part of a message, in order."""
        return await self._readers.read(rejected_parts, uid, self._files.read, refused)

    async def find_unreturned(self, source: str, commit_count: int) -> RefusedRows | None:
        """A file whose refused rows the source is to return now. Each poll of each folder asks, so a store without such
        rows is read again only after its next commit."""
        if commit_count == self._all_returned_at:
            return None
        if await self._readers.read(unreturned_rows.has_any):
            return await self._readers.read(unreturned_rows.find_file, source, self._clock.now())
        self._all_returned_at = commit_count
        return None

    async def save_returned(self, file: RefusedRows) -> None:
        """Commits that the source of a file has returned these rows."""
        await self._writer.enqueue_transaction(lambda it: unreturned_rows.remove(it.db, file))

    async def find(self, uid: str) -> OpenMessage | None:
        """A stored message with its body, if that is not pruned."""
        return await self._readers.read(message_with_answers, uid, self._files.file)

    async def save_digests(self, sender: str, uid: str, rows: SplitFile) -> None:
        """Commits the digests of a file whose rows were refused after its split."""
        await self._writer.enqueue_transaction(lambda it: faulty_files.save_digests(it, sender, uid, rows))

    async def save_progress(self, progress: StageProgress) -> list[StoredDelivery]:
        """Commits one chunk of a message's planning as a whole; returns the deliveries that are due. Raises
        StoreError."""
        ready = await self._mark_repeated(await self._prepare_progress(progress))
        prepared = prepare_ahead(ready, self._numbers, self._clock.now())
        due = await self._commit(
            lambda transaction: commit_progress(transaction, [ready], prepared),
            [(ready.message.row, ready.message.source)],
        )
        if any(new.joined for new in progress.made):  # a part is sent from memory, so its file need not be read back
            contents = _contents_of_files(progress.made, ready.made)
            for row in due:
                row.content = contents.get(row.body_file or "", row.content)
        return due

    async def _prepare_progress(self, progress: StageProgress) -> StageProgress:
        """Returns the progress with its large bodies written to files."""
        if any(
            len(item.body.data or b"") > MAX_INLINE_BYTES or item.made == "tap" or has_large_bodies(item)
            for item in progress.made
        ):
            progress = replace(progress, made=[await self._body_rows.write_message(item) for item in progress.made])
        if any(item.body is not None and len(item.body.data or b"") > MAX_INLINE_BYTES for item in progress.deliveries):
            progress = replace(progress, deliveries=await self._body_rows.write_deliveries(progress.deliveries))
        return progress

    async def save_requests(self, turns: Sequence[step_requests.RequestTurn]) -> list[StoredDelivery]:
        """Commits the next requests of messages, or how they go on after the answers; returns the deliveries that are
        due."""
        ready = [replace(turn, progress=await self._prepare_progress(turn.progress)) for turn in turns]

        def commit(transaction: Transaction) -> list[StoredDelivery]:
            save_reads(transaction, [turn.read for turn in ready if turn.read is not None])
            due = step_requests.commit_turns(transaction, ready)
            return due + [row for turn in ready for row in supersede_failures(transaction, turn.progress)]

        return await self._commit(commit, [(it.progress.message.row, it.progress.message.source) for it in ready])

    def with_row_numbers(self, parts: Sequence[NewMessage]) -> list[NewMessage]:
        """Returns the parts of a chunk with the rows that they will have, so that groups can refer to them."""
        return number_rows(parts, self._numbers)

    async def save_aggregation(self, change: AggregationCommit) -> list[StoredDelivery]:
        """Commits the results of stateful steps; returns the deliveries that are due."""
        prepared = [await self._prepare_progress(progress) for progress in change.progress]
        made = [(parent, await self._body_rows.write_message(new)) for parent, new in change.made]
        chunk = change.chunk and await self._prepare_progress(change.chunk)
        ready = replace(change, chunk=chunk, progress=prepared, made=made)
        sources = [(item.message.row, item.message.source) for item in prepared]
        sources += [(parent, new.source) for parent, new in made]
        return await self._commit(lambda transaction: aggregates.commit(transaction, ready), sources)

    async def mark_returned(self, file: OpenMessage, head: bytes) -> OpenMessage:
        """Marks a file of returned rows so that its rows get the age of the bad rows that they correct, and are checked
        for newer values like a release. Returns the marked message.
        """
        if self._new_guard is None or not self._new_guard().targets:
            return file
        trace = unpack_values(file.trace)
        originals = trace.get(ORIGINALS_KEY) or await self._readers.read(returned_files.find_originals, file, head)
        file = replace(file, trace=pack({**trace, ORIGINALS_KEY: originals}))
        number = await self._writer.enqueue_transaction(lambda it: returned_files.save_originals(it, file))
        return replace(file, source={**without_release(file.source), RELEASED_KEY: number})

    def list_guarded(self) -> Sequence[str]:
        """The targets at which a corrected row is held back if it would overwrite a newer value."""
        return self._new_guard().exact_targets if self._new_guard else ()

    async def find_repeated(self, chunk: StageProgress, keys: Sequence[PartKey | None]) -> dict[str, int]:
        """Maps each part of a chunk whose idempotency key belongs to a failed part to the row of that part, for
        `StageProgress.corrected`. The result is empty unless a target overwrites, because only then do ages matter.
        """
        if not chunk.has_part_keys or self._new_guard is None or not self._new_guard().targets:
            return {}
        return await self._readers.read(part_keys.find_repeated, chunk, keys, self._clock.now())

    async def has_later(self, message: int, targets: Collection[str]) -> bool:
        """Whether one of these targets overwrites records, and has data that is newer than the message in this row."""
        if self._new_guard is None:
            return False
        guard = self._new_guard()
        guard.targets = [name for name in guard.targets if name in targets]
        return bool(guard.targets) and await self._readers.read(guard.has_later, message)

    async def _mark_repeated(self, chunk: StageProgress) -> StageProgress:
        """Keeps resent or corrected parts of a split from overwriting newer data at their targets.

        It marks a chunk that repeats or corrects a failed part, so that it is checked for newer values like a release.
        Such a part keeps its old age, and the later values of its key are not sent again, because they are duplicates.
        """
        repeated = chunk.corrected
        if not repeated or not self.list_guarded():
            return chunk
        source = chunk.message.source
        mark = {RELEASED_KEY: source.get(RELEASED_KEY, chunk.message.row)}  # all chunks of the message share a guard
        if RELEASED_KEY not in source or UNATTENDED_KEY in source:
            mark[UNATTENDED_KEY] = True
        await self._open_guard([(row, mark) for row in repeated.values()])
        return replace(
            chunk,
            message=replace(chunk.message, source={**chunk.message.source, **mark}),
            made=[_with_mark(part, mark) if part.uid in repeated else part for part in chunk.made],
        )

    async def is_passed(self, message: OpenMessage) -> bool:
        """Whether this is a released message that may be outdated, because later messages have sent values to a target
        that overwrites.
        """
        found = await self._open_guard([(message.row, message.source)])
        return found is not None and found[1]

    async def _commit(
        self, change: Callable[[Transaction], list[StoredDelivery]], sources: Sequence[SourceRow]
    ) -> list[StoredDelivery]:
        """Commits the change. Deliveries of released messages pass the guard for newer values in the same commit."""
        if (found := await self._open_guard(sources)) is None:
            return await self._writer.enqueue_transaction(change)
        return await self._writer.enqueue_transaction(
            lambda transaction: found[0].hold_outdated(transaction, change(transaction))
        )

    async def _open_guard(self, sources: Sequence[SourceRow]) -> tuple[NewerValues, bool] | None:
        """Returns the checker (`NewerValues`) that keeps the released ones among these messages from overwriting newer
        values, and whether later values exist. Returns None if none is released.

        The messages of one release share a guard, because its first reading is long. A later release gets a new one,
        since it may have revived a newer value.
        """
        released = [(source, row) for row, source in sources if RELEASED_KEY in source]
        if not released or self._new_guard is None:
            return None
        is_attended, number = max((UNATTENDED_KEY not in source, source[RELEASED_KEY]) for source, _ in released)
        if (found := self._guards.get((is_attended, number))) is None:
            guard = self._new_guard()
            guard.targets = guard.targets if is_attended else guard.exact_targets
            found = guard, await self._readers.read(guard.has_later, min(row for _, row in released))
            self._guards = {(is_attended, number): found}
            asyncio.get_running_loop().call_later(GUARD_LIFETIME_S, self._guards.clear)
        return found


def _with_mark(new: NewMessage, mark: Mapping[str, int]) -> NewMessage:
    return replace(new, source={**new.source, **mark}, made_messages=[_with_mark(it, mark) for it in new.made_messages])


def _contents_of_files(made: Sequence[NewMessage], written: Sequence[NewMessage]) -> dict[str, bytes | None]:
    """Maps the file of each multi-row delivery's body to the bytes that were written to it."""
    contents: dict[str, bytes | None] = {}
    for part, saved in zip(made, written, strict=True):
        for item, same in zip(part.deliveries, saved.deliveries, strict=False):
            file = (same.body or saved.body).file if ROWS_KEY in item.values else None
            if file:
                contents[file] = (item.body or part.body).data
    return contents


def supersede_failures(transaction: Transaction, progress: StageProgress) -> list[StoredDelivery]:
    """Keeps a failure in a called route from being listed twice for the operator.

    Ends the called messages and dead letters whose failure has become the reason of their held caller. Returns the
    deliveries that these had blocked.

    The texts are compared as a whole, and no word is read. A called message can fail in several places, and the caller
    shows only one of them: another failure must stay in the lists, or nobody would see it.
    """
    promoted: list[StoredDelivery] = []
    if not progress.has_failed or progress.state not in HELD_STATES:
        return promoted
    place = progress.message.row, int(Stage.parse(progress.message.stage).detail)
    for called, reason, call_error in transaction.db.execute(_FAILED, place).fetchall():
        if reason and call_error.endswith(reason):
            change_held(transaction, called, "superseded", reason)
        for row, error in transaction.db.execute(_REFUSED, (called,)).fetchall():
            if call_error.endswith(error):
                promoted += transitions.end_delivery(transaction, row, "superseded")
    return promoted
