"""Builds the one delivery for a target that takes all rows of a split message as a whole list.

All rows are planned before the first part is made, and those for the target are streamed into one body. It becomes a
delivery of the split message itself.

Each line of that body is an object with `lines` and `rows`. Its `esb list` says what they are: `new` rows, rows that
are `sent` as parts too, the keys of `held` rows, or held rows of which nothing is known (`unknown`). A line without
rows can say that the last row may be cut off (`unended`).
"""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.config.sections.waivers import GUESS_WARNING
from esb.engine.routing.compiled_route import CompiledRoute, CompiledTarget
from esb.engine.routing.plan_context import DecisionLog
from esb.engine.routing.planner import Planner
from esb.engine.staged.bad_parts import TooManyBadParts
from esb.engine.staged.part_reader import PartReader
from esb.engine.staged.reader_thread import ReaderThread
from esb.engine.staged.resume import decode_part, stored_message
from esb.engine.staged.row_parts import PlannedRow, PlannedRows, read_row, with_any_key
from esb.engine.staged.stage_context import RESUMING, StageContext
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import NewDelivery, NewMessage
from esb.engine.store.sqlite.body_files import ORPHAN_AGE_S
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import MessageError, Problem
from esb.message.csv.joined_rows import ANY_KEY, DeliveryRows, RowPlace, to_steps
from esb.message.delivery_marks import CELLS_KEY, LISTED_KEY

NAMED_ROWS: Final = 10
LINE_ROWS: Final = 1000
"""The most rows in a line of the list. The target writes a line within one timeout."""
_decode = msgspec.msgpack.Decoder(DecisionLog).decode
_encode = msgspec.json.encode


class WholeLists(Struct):
    """The deliveries of a split message to targets that take whole lists, and the number of its rows. With
    `needs_parts` the message must also be split into parts, because some rows cause more than an entry in a list.
    """

    deliveries: list[NewDelivery] = []
    rows: int = 0
    needs_parts: bool = False
    begun: float = msgspec.field(default_factory=time.monotonic)

    @property
    def is_stale(self) -> bool:
        """Whether the lists were written so long ago that the store may soon delete their uncommitted bodies as
        orphans.
        """
        return time.monotonic() - self.begun > ORPHAN_AGE_S / 2


async def read_lists(context: StageContext, planner: Planner, row: OpenMessage) -> WholeLists:
    """Plans all rows of a message, and writes one list body and delivery for each target that takes whole lists.

    Raises MessageError when the message breaks off, or has a bad row for a list that is written at once.
    """
    lists = WholeLists()
    for target in planner.route.list_targets.values():
        writer = _ListWriter(context, planner, row, target)
        with context.track(row, RESUMING), ReaderThread(writer.reader.close) as thread:
            body = await context.store.bodies.write(writer.pieces(thread))
        lists.rows, lists.needs_parts = writer.rows, lists.needs_parts or writer.needs_parts
        if not target.takes_rows:  # the double of a test gets each row alone, if the list has no fault
            continue
        first = writer.first or NewDelivery(target=target.name, due=row.accepted_at)
        marks = {CELLS_KEY: ""} if CELLS_KEY in first.values else {}
        values = DeliveryRows(row.uid, writer.steps).added_to(marks, LISTED_KEY)
        body = replace(body, media="application/jsonl")
        lists.deliveries.append(replace(first, nr=1, body=body, media=body.media, order_key=ANY_KEY, values=values))
    return lists


def beside_lists(route: CompiledRoute, plans: Sequence[NewMessage], *, is_list: bool) -> Sequence[NewMessage]:
    """Adapts the plans of a split's parts to a route whose targets also get all rows as one whole list.

    It removes the deliveries that a whole list replaces. The others get the order key of the lists, so that no list
    deletes the rows of a later one.
    """
    taken = {name for name, target in route.list_targets.items() if target.takes_rows and not target.merges_rows}
    if taken and is_list:
        plans = [replace(new, deliveries=[it for it in new.deliveries if it.target not in taken]) for new in plans]
    return plans if route.row_targets else [with_any_key(route, new) for new in plans]


class _ListWriter:
    """Builds the body of the one delivery that brings all rows of a split message to a target as a whole list.

    It plans the rows, and yields the lines of that body. `steps` are the differences between the numbers of the rows
    that only the list delivers.
    """

    def __init__(self, context: StageContext, planner: Planner, row: OpenMessage, target: CompiledTarget) -> None:
        self.reader = PartReader(planner, row, context.json, context.watchdog)
        self._context = context
        self._planner = planner
        self._row = row
        self._target = target
        self._held: list[str] = []
        self._doubts: dict[str, Problem] = {}  # by which an operator can insist on the whole list
        self._held_count = self._last_listed = self.rows = 0
        self.first: NewDelivery | None = None
        self.steps: list[int] = []
        self.needs_parts = target.merges_rows or not target.takes_rows

    async def pieces(self, thread: ReaderThread) -> AsyncIterator[bytes]:
        """Yields the body of the list in pieces. Raises MessageError for unreadable input, or for a held row if the
        target replaces its list as a whole.
        """
        if (fault := await thread.run(self.reader.start, 0)) is not None:
            raise fault
        is_finished = False
        planning = asyncio.create_task(thread.run(self._next_piece))
        try:
            while not is_finished:
                piece, is_finished = await planning
                if not is_finished:  # the next piece is planned while this one is written
                    planning = asyncio.create_task(thread.run(self._next_piece))
                yield piece
        finally:
            planning.cancel()
        if self._held and not self._target.merges_rows:
            counts = f"{self._held_count} of {self.rows} rows are invalid"
            reason = f"nothing is replaced, because {counts}: {'; '.join(self._held)}"
            raise TooManyBadParts(reason, errors=list(self._doubts.values()))
        if await thread.run(self.reader.body.may_be_cut):
            yield _line("unended", ())

    def _next_piece(self) -> tuple[bytes, bool]:
        """Plans the next chunk of rows. Returns its lines of the list, and whether the input is finished."""
        plans, error, is_finished = self.reader.next_chunk(most_rows=LINE_ROWS)
        if error is not None:
            raise error
        listed: list[tuple[RowPlace, bytes]] = []
        held: dict[str, list[tuple[RowPlace, bytes]]] = {}
        rows = plans.rows if isinstance(plans, PlannedRows) else map(read_row, plans)
        for row in rows:
            if row.data is not None:  # it has the plan of an earlier row
                listed.append((row.place, row.data))
            elif (bodies := self._read_bodies(row)) is None:
                key = self._key_of_held(row.plan)
                held.setdefault("held" if key else "unknown", []).append((row.place, key or b"{}"))
            else:
                listed += [(row.place, body) for body in bodies]
        self.rows += len(plans)
        if listed and not self._target.merges_rows:
            first, *rest = to_steps([place[0] for place, _ in listed])
            self.steps += first - self._last_listed, *rest
            self._last_listed = first + sum(rest)
        piece = _line("sent" if self._target.merges_rows else "new", listed)
        return piece + b"".join(map(_line, held, held.values())), is_finished

    def _read_bodies(self, row: PlannedRow) -> list[bytes] | None:
        """Returns the bodies that one separately planned row adds to the list for the target.

        For a held row it records the reason, and returns None.
        """
        new = row.plan
        own = [item for item in new.deliveries if item.target == self._target.name]
        is_held = new.state in HELD_STATES
        self.needs_parts |= is_held or len(own) < len(new.deliveries) or bool(new.made_messages or new.keys)
        self.first = self.first or next(iter(own), None)
        if own or not is_held:
            return [(item.body or new.body).data or b"" for item in own]
        self._held_count += 1
        self._doubts |= {it.place: it for it in _decode(new.trace).errors if it.code == GUESS_WARNING}
        if len(self._held) < NAMED_ROWS:  # only the first has its reason, in which a reader has named the line
            has_place = re.search(rf"\b{row.name}\b", new.reason)
            self._held.append(row.name if self._held else new.reason if has_place else f"{row.name}: {new.reason}")
        return None

    def _key_of_held(self, new: NewMessage) -> bytes | None:
        """Computes the key of a held row at a target that syncs a whole list, so that it does not count as missing.

        Returns the fields of the key as JSON, or None if they cannot be computed.
        """
        planner = self._planner
        json = self._context.json
        if (key := planner.route.held_row_keys.get(self._target.name)) is None:
            return None
        stored = stored_message(replace(self._row, made="part", source=new.source), new.body.data or b"")
        if new.last and not stored.raw.endswith(b"\n"):  # the file may be cut off in this row
            return None
        decisions = _decode(new.trace)
        has_wrong_type = not decisions.step and [it.code for it in decisions.errors] == ["M293"]
        read = planner.route.key_reads.get(self._target.name) if has_wrong_type else None
        with suppress(MessageError):
            message, unreadable = decode_part(planner, stored, decisions, json, read)
            if unreadable is None and (decisions.step or read):  # else the reader has refused all its cells
                guard = self._context.watchdog.guard_in_thread
                return json.encode(guard(f"route {new.route}", new.body.size, key.find, planner.scope(message)))
        return None


def _line(kind: str, rows: Sequence[tuple[RowPlace, bytes]]) -> bytes:
    """Encodes rows of one kind, with their line numbers, as one JSON line of a list.

    A row without a line has the negative of its number. In JSON a line break is only a space.
    """
    lines = _encode([line or -index for (index, _, _, line), _ in rows])
    bodies = b",".join([body for _, body in rows]).replace(b"\n", b" ")
    return b'{"esb list":"%b","lines":%b,"rows":[%b]}\n' % (kind.encode(), lines, bodies)
