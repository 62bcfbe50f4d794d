"""Commits the chunks of a split."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Container
from contextlib import nullcontext
from itertools import compress

from msgspec.structs import replace

from esb.config.sections.part_keys import keeps_all_parts
from esb.engine.routing.planner import Planner
from esb.engine.staged.row_parts import PlannedRows, join_rows, list_part_keys
from esb.engine.staged.stage_context import (
    StageContext,
    work_id,
)
from esb.engine.store.outbox import turns
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.parts.row_keys import find_known
from esb.engine.store.staged.part_keys import part_key_scope
from esb.engine.store.staged.stages import StageProgress
from esb.message.delivery_marks import RELEASED_KEY
from esb.message.message import PROBE_HEADER


class ChunkWriter:
    """Commits chunks of planning and passes their deliveries to the lanes. Where a split keeps only undelivered parts,
    it lets the lanes send first. A commit that has begun also ends when its caller is cancelled."""

    def __init__(self, context: StageContext, has_refused_nodes: Callable[[], bool]) -> None:
        self._has_refused_nodes = has_refused_nodes
        self._key_turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._context = context
        self._commits: defaultdict[str, set[asyncio.Future[None]]] = defaultdict(set)
        self._sent_unsaved: dict[str, int] = {}

    async def wait_for_store(self, route: str) -> None:
        """Waits for the commits of a route, so that its parts do not pile up beyond the room of its lanes."""
        if commits := self._commits[route]:
            await asyncio.wait(commits)

    async def commit(self, progress: StageProgress) -> None:
        """Saves a chunk, then passes on its deliveries. Raises StoreError."""
        commits = self._commits[progress.message.route]
        commit = asyncio.ensure_future(self._save(progress))
        commits.add(commit)
        commit.add_done_callback(commits.discard)
        await asyncio.shield(commit)

    async def commit_joined(self, planner: Planner, progress: StageProgress) -> StageProgress:
        """Commits a chunk of a split with its rows joined into parts, and returns it in that form. Raises StoreError.

        Only rows with new idempotency keys are joined, so no other chunk of the route may take keys meanwhile.
        """
        async with self._key_turns[progress.message.route] if progress.has_part_keys else nullcontext():
            joined = join_rows(planner.route, progress.made, await self._find_single_rows(planner, progress))
            if isinstance(progress.made, PlannedRows):
                self._context.store.body_rows.kept.add(progress.made.trees)
            progress = replace(progress, made=joined)
            await self.commit(progress)
        return progress

    async def _find_single_rows(self, planner: Planner, progress: StageProgress) -> Container[int]:
        """Returns the positions of the rows of a chunk that must not be joined into parts.

        The store or another node decides about these rows one by one.
        """
        staged = self._context.store.staged
        is_guarded = progress.corrected and not planner.route.row_targets.keys().isdisjoint(staged.list_guarded())
        if is_guarded or progress.shares_keys or self._has_refused_nodes() or await staged.is_passed(progress.message):
            return range(len(progress.made))
        waiting = range(await self._find_first_waiting(planner, progress), len(progress.made))
        if not (progress.has_part_keys and progress.made):
            return waiting
        keys = list_part_keys(progress.made)
        scope = part_key_scope(progress.message.route, progress.message.caller)
        known = await self._context.store.write(lambda transaction: find_known(transaction.db, scope, keys))
        return {*known, *waiting}

    async def _find_first_waiting(self, planner: Planner, progress: StageProgress) -> int:
        """Returns the position from which the rows of a chunk wait for a held message, or else the size of the chunk.

        A target that takes parts and has an `order_by` has one key for all rows.
        """
        order = planner.route.target_order
        rows = progress.made
        if order is None or planner.route.row_targets.keys().isdisjoint(order.blocking):
            return len(rows)
        if await self._context.store.read(turns.has_line, planner.route.shared_line or planner.spec.name):
            return 0
        plans = [row.plan for row in rows.rows] if isinstance(rows, PlannedRows) else rows
        return next((at for at, plan in enumerate(plans) if plan.state in HELD_STATES), len(rows))

    async def commit_parts(self, planner: Planner, progress: StageProgress) -> None:
        """Commits a chunk of a split. Raises StoreError."""
        row = progress.message
        store = self._context.store
        # The guard for newer values is in the commit, so released and corrected parts are not sent before it.
        is_guarded = RELEASED_KEY in row.source or progress.corrected
        if keeps_all_parts(planner.spec) or not store.unsaved.is_allowed or is_guarded:
            await self.commit(progress)
            return
        progress = replace(progress, keeps_all_parts=False)
        first = progress.next_index - len(progress.made)
        position = work_id(row, first)
        if not progress.made:
            await self.commit(progress)
            return
        if position in self._sent_unsaved or self._context.follows_crash(row, first):
            await self.commit(replace(progress, made=[part.as_maybe_sent() for part in progress.made]))
        elif row.made == "source" and PROBE_HEADER not in row.headers:  # others are followed through their parts
            await self._send_first(progress, position)
        else:
            await self.commit(progress)
        store.inflight.leave(self._sent_unsaved.pop(position, 0))

    async def _send_first(self, progress: StageProgress, position: str) -> None:
        """Sends the parts of a chunk first, and then stores only those that were not delivered. Until the commit has
        succeeded, the in-flight journal marks the chunk as possibly sent.
        """
        context = self._context
        store = self._context.store
        with store.unsaved.open(progress.made, context.clock.now()) as chunk:
            store.inflight.reserve(1)
            if not chunk.send(context.send_unsaved):
                await self.commit(progress)
                return
            self._sent_unsaved[position] = store.inflight.enter("claim", position)
            try:
                await chunk.wait()
            finally:
                is_delivered = chunk.is_delivered()
                made = [chunk.to_save(at, part) for at, part in enumerate(progress.made) if not is_delivered[at]]
                delivered = list(compress(progress.made, is_delivered))
                await chunk.commit(self.commit(replace(progress, made=made, delivered=delivered)))

    async def _save(self, progress: StageProgress) -> None:
        if rows := await self._context.store.staged.save_progress(progress):
            self._context.store.unsaved.adopt(rows)
            self._context.enqueue(rows)
