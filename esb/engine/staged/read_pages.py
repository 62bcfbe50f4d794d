"""Sends the requests of parts that only read before they are stored, a page at a time.

A read can be repeated after a crash, so it needs no commit beforehand. One commit saves the requests of a page with
their replies and the next plans. A request that fails or is slow is stored as usual, and its lane goes on with it.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.planner import Planner
from esb.engine.staged.resume import is_slow, step_index
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.kept_work import KeptWork
from esb.engine.store.records import NewBody, NewMessage, PastAnswer, Settlement
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.engine.store.staged.final_answers import READ_LABEL
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.staged.step_requests import PastRead, RequestState, RequestTurn, StepState
from esb.engine.store.unsaved_messages import UnsavedChunk
from esb.groups import group_by
from esb.message.caller_rules import CALLER_HEADER
from esb.message.message import Message

PAGE_WAIT_S: Final = 1.0
"""The requests of a page that have no outcome after this time are stored."""
MAX_OPEN_READS: Final = 256
"""A route with so many messages in pages begins no further ones."""


class Read(Struct, frozen=True):
    """A message whose planned `turn` sends one request that only reads. `state` is that of its step before."""

    planner: Planner
    state: StepState
    turn: RequestTurn

    @property
    def row(self) -> OpenMessage:
        """The message as it would be stored after its turn."""
        progress = self.turn.progress
        return progress.message if progress.trace is None else replace(progress.message, trace=progress.trace)

    def keep_message(self, cache: KeptWork) -> None:
        """Moves the restored message to the cache, because it will wait for its reply in the store."""
        kept = self.turn.progress.kept
        if kept is not None and self.planner.keeper is not None:
            assert isinstance(kept.result, Message)
            cache.update({self.row.row: self.planner.keeper.keep_message(self.row, kept.result)})


class AnsweredRead(Struct, frozen=True):
    """A read with its reply. `state` is that of its step, as the store would give it."""

    read: Read
    state: StepState
    past: PastRead


def can_go_in_page(planner: Planner, turn: RequestTurn, now: float) -> bool:
    """Whether a turn does nothing but send one read, for a part or for a message that another route has handed over.

    A waiting caller must not wait for other rows, nor they for a slow plan. No deadline may pass within the page.
    """
    progress = turn.progress
    row = progress.message
    if row.made not in ("part", "route") or CALLER_HEADER in row.headers or is_slow(planner, row):
        return False
    if list(turn.labels.values()) != [READ_LABEL] or turn.number is not None or turn.answers or progress.made:
        return False
    expires = progress.deliveries[0].expires
    return expires is None or expires > now + PAGE_WAIT_S


class ReadPage:
    """Reads of one step that are under way without rows in the store. Their outcomes are held back until `close`."""

    def __init__(self, reads: Sequence[Read], context: StageContext) -> None:
        messages = list(map(_as_new_message, reads))
        self._open = ExitStack()
        self.chunk: UnsavedChunk = self._open.enter_context(context.store.unsaved.open(messages, context.clock.now()))
        self.chunk.ends_at_failure = False
        self.reads: dict[int, Read] = {}
        """The reads that can be sent before they are stored, by the row number of their request."""
        for index, read in enumerate(reads):
            (request,) = self.chunk.to_save(index, messages[index]).deliveries
            if request.row:
                progress = replace(read.turn.progress, deliveries=[request])
                self.reads[request.row] = replace(read, turn=replace(read.turn, progress=progress))
                self.chunk.rows[request.row].message = progress.message.row
                self.chunk.rows[request.row].is_only = False

    def list_answered(self) -> list[AnsweredRead]:
        """Returns the reads that have a reply by now, unless it is large or has further effects in the store."""
        answered = []
        for number, read in self.reads.items():
            outcome = self.chunk.outcomes.get(number)
            if outcome is not None and _is_plain_reply(outcome):
                answered.append(_with_reply(read, outcome))
        return answered

    def list_others(self, continued: Sequence[RequestTurn]) -> list[Read]:
        """Returns the reads whose messages are not among those that go on."""
        rows = {turn.progress.message.row for turn in continued}
        return [read for read in self.reads.values() if read.turn.progress.message.row not in rows]

    def close(self) -> None:
        """Passes on the outcomes of the requests that were stored. The others are not sent any more."""
        for row in self.chunk.rows.values():
            row.is_withdrawn = row.is_unsaved
        self._open.close()


class ReadPages:
    """The open pages of a bus. A page is *decided* when all its reads have an outcome, or its time is over."""

    def __init__(self, context: StageContext) -> None:
        self._context = context
        self._waits: dict[ReadPage, asyncio.Task[None]] = {}
        self.reads: dict[int, Read] = {}
        """The reads of all open pages, by the row of their message."""

    def send(self, reads: Sequence[Read]) -> None:
        """Opens a page for the reads of each step, if the lane of their target can send them now."""
        for alike in group_by(reads, _step_of).values():
            page = ReadPage(alike, self._context)
            if not page.chunk.send(self._context.send_unsaved):
                page.close()
                continue
            self.reads |= {read.turn.progress.message.row: read for read in page.reads.values()}
            self._waits[page] = asyncio.create_task(page.chunk.wait(PAGE_WAIT_S), name="page of reads")
            self._waits[page].add_done_callback(lambda _: self._context.request_wakeup.set())

    def list_decided(self) -> list[ReadPage]:
        return [page for page, wait in self._waits.items() if wait.done()]

    def find_full_routes(self) -> set[str]:
        """Returns the routes that must wait for one of their pages before they send more reads."""
        counts = Counter([read.turn.progress.message.route for read in self.reads.values()])
        return {route for route, count in counts.items() if count >= MAX_OPEN_READS}

    @contextmanager
    def ending(self, page: ReadPage) -> Iterator[None]:
        """Closes a page after the block, whether that has committed it or not."""
        try:
            yield
        finally:
            self._close(page)

    def _close(self, page: ReadPage) -> None:
        self._waits.pop(page).cancel()
        for row in page.chunk.rows.values():
            del self.reads[row.message]
        page.close()

    def close_all(self) -> None:
        for page in list(self._waits):
            self._close(page)


def _step_of(read: Read) -> tuple[str, str]:
    message = read.turn.progress.message
    return message.route, message.stage


def _as_new_message(read: Read) -> NewMessage:
    """Returns the message of a read in the form from which unsaved deliveries are built."""
    row = read.turn.progress.message
    return NewMessage(
        uid=row.uid,
        made=row.made,
        route=row.route,
        accepted_at=row.accepted_at,
        body=NewBody(data=row.body, size=row.size, media=row.media),
        headers=row.headers,
        deliveries=read.turn.progress.deliveries,
    )


def _is_plain_reply(outcome: Settlement) -> bool:
    answer = outcome.answer
    if outcome.state != "delivered" or answer is None:
        return False
    return len(answer.body) <= MAX_INLINE_BYTES and outcome.shadow_answer is None and outcome.response is None


def _with_reply(read: Read, outcome: Settlement) -> AnsweredRead:
    state, release = read.state
    assert isinstance(state, RequestState) and outcome.answer is not None
    row = read.turn.progress.message
    (request,) = read.turn.progress.deliveries
    ((name, about),) = read.turn.requests.items()
    answers = {**state.answers, name: replace(outcome.answer, about=about)}
    past = PastRead(
        message=row,
        delivery=replace(request, state="delivered", attempts=1, note=outcome.note),
        answer=PastAnswer(row.uid, step_index(row.stage), name, about, outcome.answer, label=READ_LABEL),
        outcome=outcome,
    )
    return AnsweredRead(read, (replace(state, answers=answers), release), past)
