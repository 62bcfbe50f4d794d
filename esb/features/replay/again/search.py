"""Compares the selected messages of one store, a few at a time. The preview and the run both use it."""

from __future__ import annotations

import asyncio
import sqlite3
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.held.resent_files import find_resent, read_letters
from esb.admin.repair.comparison import Comparison, Difference, Rules, is_selected
from esb.admin.repair.families import Family, Member, read_families, select_heads
from esb.admin.repair.inputs import Inputs
from esb.admin.repair.later_messages import LaterMessages
from esb.admin.repair.pairing import Wanted
from esb.admin.repair.rows import check_row, divide_head
from esb.admin.request_parsing import parse_selection, parse_time
from esb.admin.store.message_queries import key_spellings
from esb.config.route_graph import RouteGraph
from esb.dry_run.replan import Replanner
from esb.engine.routing.purpose import planning_with
from esb.engine.store.outbox.ages import age_reader
from esb.engine.store.outbox.newer_values import HOME_MOVED, NewerValues, Outdated, Planned, read_departures
from esb.errors import BodyDamaged
from esb.features.replay.changed import TIME_STEP_S, Change
from esb.features.replay.job import BATCH_ITEMS
from esb.message.topic_names import TOPIC_PREFIX

SELECTED_ROWS: Final = 2000
_EARLIER: Final = "it arrived before the replaced rows came into force; select it by its time"


class Compared(Struct, frozen=True):
    family: Family
    differences: Sequence[Difference]

    @property
    def is_ready(self) -> bool:
        """Whether a run changes something."""
        return any(item.is_sent or item.kind == "withdrawn" for item in self.differences)


class Search:
    """One selection and the running configuration. `guard` is None where newer values may be overwritten."""

    def __init__(
        self, control: ControlBus, request: Mapping[str, Any], change: Change | None, overwrites: bool
    ) -> None:
        bus = control.require_bus()
        self._control = control
        self._table = None if change else request.get("table")
        self._wrong_since = change.since if change else 0.0
        self._row_keys = key_spellings(request["row_key"]) if request.get("row_key") else []
        # A user who has signed in must not try out hidden values.
        self._redactor = Redactor(bus.config, unmasked=not request.get("actor"))
        self.config = bus.config
        self.guard = None if overwrites else NewerValues(bus.config)
        self._later = LaterMessages(bus.config, overwrites)
        selection = parse_selection(request)
        self.rules = Rules(
            inputs=Inputs(
                Replanner(bus.config, bus.planners.all(), bus.services.codec, bus.watchdog, services=bus.services)
            ),
            before=None if change is None else Inputs(change.before),
            selection=selection,
            now=bus.clock.now(),
        )
        last = parse_time(request.get("last"))
        ends = [end for end in (selection.until, last and last + TIME_STEP_S) if end is not None]
        routes = [selection.route] if selection.route else change.routes if change else selection.routes
        if routes is not None:
            graph = RouteGraph(bus.config.routes)
            known = [name for name in routes if name in bus.config.routes]
            routes = {*routes, *graph.feeding(known), *graph.paths(known)}
        self._heads = replace(
            selection, routes=None if routes is None else tuple(routes), until=min(ends, default=None)
        )

    async def count_messages(self) -> int:
        return len(await self._control.query(select_heads, self._heads, self._table, 0, sys.maxsize))

    async def scan(self, after: int = 0) -> AsyncIterator[tuple[list[Compared], int]]:
        """Yields the selected messages behind a row in batches, each with its last row."""
        while True:
            rows = await self._control.query(select_heads, self._heads, self._table, after, SELECTED_ROWS)
            if not rows:
                return
            after = rows[-1]
            async for batch in self.compare(rows):
                yield batch

    async def compare(self, rows: Sequence[int]) -> AsyncIterator[tuple[list[Compared], int]]:
        """As `scan`, for these heads."""
        while rows:
            families, count = await self._control.query(read_families, rows[:BATCH_ITEMS], self.config)
            compared = await asyncio.to_thread(list, map(self._compare, families))
            compared = await self._leave_out_resent(compared)
            compared = await self._control.query(self.mark_outdated, compared)
            yield await self._control.query(self._mark_overtaken, compared), rows[count - 1]
            rows = rows[count:]

    async def _leave_out_resent(self, compared: list[Compared]) -> list[Compared]:
        """A held file whose correction has arrived is not missing."""
        held = {item.member.message.row for one in compared for item in one.differences if item.member.is_held}
        if not held:
            return compared
        resent = await find_resent(self._control, await self._control.query(read_letters, list(held)))

        def check(item: Difference) -> Difference:
            found = resent.get(item.member.message.uid)
            is_resent = found is not None and found.holds
            return item.left_out("it is held, and a later file may have corrected it") if is_resent else item

        return [Compared(one.family, list(map(check, one.differences))) for one in compared]

    def _compare(self, family: Family) -> Compared:
        routes = tuple(member.message.route for member in (*family.origins, family.head))
        gap = Difference(kind="left_out", member=family.head, routes=routes)
        found: list[Difference] = []
        try:
            with planning_with(counts=False, logs=False):
                for head in self._select_rows(family):
                    own = Comparison(self.rules, family, head).list_differences()
                    if own and head.message.accepted_at < self._wrong_since:
                        own = [replace(gap, member=head, note=_EARLIER)]
                    found += own if head is family.head else map(check_row, own)
        except (OSError, BodyDamaged):
            found = [gap.left_out("its body cannot be read")]
        if family.lost_rows:
            found.append(replace(gap, note="its row is no longer stored", count=family.lost_rows))
        return Compared(family, [item for item in found if is_selected(item, self.rules.selection)])

    def _select_rows(self, family: Family) -> list[Member]:
        """A key that no row has belongs to the whole file."""
        rows = divide_head(family)
        return [row for row in rows if self._row_keys and self._has_key(row)] or rows

    def _has_key(self, row: Member) -> bool:
        return any(self._redactor.shows_key(row.message.route, row.key_texts, key) for key in self._row_keys)

    def mark_outdated(self, db: sqlite3.Connection, batch: Sequence[Compared]) -> list[Compared]:
        """Marks the deliveries that would overwrite a newer value."""
        return [Compared(one.family, [self._judge(db, one.family, it) for it in one.differences]) for one in batch]

    def _mark_overtaken(self, db: sqlite3.Connection, batch: Sequence[Compared]) -> list[Compared]:
        return [Compared(one.family, self._later.mark(db, one.family, one.differences)) for one in batch]

    def _judge(self, db: sqlite3.Connection, family: Family, item: Difference) -> Difference:
        wanted = item.wanted
        if self.guard is None or wanted is None or not item.is_sent:
            return item
        if item.sent is not None and item.sent.state == "due":  # it keeps its position before newer values
            return item
        is_event = wanted.target.startswith(TOPIC_PREFIX)
        if is_event and wanted.start and wanted.start.reach.intersection(self.guard.targets):
            return replace(item, kind="outdated", note="its subscribers may overwrite a newer value")
        found = _find_newer(db, self.guard, family, wanted) if wanted.target in self.guard.targets else None
        if found is None:
            return item
        note = f"it may overwrite a newer value: {found.doubt}" if found.doubt else "the target has a newer value"
        return replace(item, kind="outdated", note=note)


def _find_newer(db: sqlite3.Connection, guard: NewerValues, family: Family, wanted: Wanted) -> Outdated | None:
    message = wanted.member.message
    last_at_home = read_departures(db).get(f"target {wanted.target}")
    if last_at_home and age_reader(db)(message.row)[0] <= last_at_home:
        return Outdated(id=message.uid, newer="", doubt=HOME_MOVED)
    is_row = message.row == family.head.message.row and message.uid != family.head.message.uid
    planned = Planned(wanted.target, wanted.delivery.order_key, wanted.body, wanted.delivery.values)
    plans = {message.row: (message.uid, [planned])}
    return next(iter(guard.find_planned(db, plans, part=message.part if is_row else None)), None)
