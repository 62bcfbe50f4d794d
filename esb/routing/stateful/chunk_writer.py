"""Commits chunks of planning and passes their deliveries to the lanes. Where a split keeps only undelivered parts, it
lets the lanes send first."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from esb.config.sections.part_keys import keeps_all_parts
from esb.message.message import PROBE_HEADER
from esb.routing.planner import Planner
from esb.routing.stateful.stage_context import StageContext, claim_id
from esb.store.records import Progress
from esb.store.unsaved_parts import UnsavedChunk

SEND_FIRST_S = 0.5
"""Seconds after which the parts of a chunk that are still under way are saved."""


class ChunkWriter:
    """A commit that has begun also ends when its caller is cancelled."""

    def __init__(self, context: StageContext) -> None:
        self._context = context
        self._commits: defaultdict[str, set[asyncio.Future[None]]] = defaultdict(set)
        self._sent_unsaved: set[str] = set()

    async def wait_for_store(self, route: str) -> None:
        """Waits for the commits of a route, so that its parts do not pile up beyond the room of its lanes."""
        if commits := self._commits[route]:
            await asyncio.wait(commits)

    async def commit(self, progress: Progress) -> None:
        """Saves a chunk, then passes on its deliveries. Raises StoreError."""
        await self._shielded(progress.message.route, self._save(progress))

    async def commit_parts(self, planner: Planner, progress: Progress) -> None:
        """Commits a chunk of a split. Raises StoreError."""
        row, store = progress.message, self._context.store
        if keeps_all_parts(planner.spec) or not store.unsaved_parts.is_allowed:
            await self.commit(progress)
            return
        progress = replace(progress, keeps_all_parts=False)
        position = claim_id(row, progress.next_index - len(progress.made))
        if not progress.made:
            await self.commit(progress)
            return
        if position in self._sent_unsaved or store.count_crashes("claim", position):
            await self.commit(_as_maybe_sent(progress))
        elif self._may_send_first(progress):
            await self._send_first(progress, position)
        else:
            await self.commit(progress)
        self._sent_unsaved.discard(position)

    def _may_send_first(self, progress: Progress) -> bool:
        """Senders that wait, probes and a canary read the outcomes of parts from the store."""
        row, context = progress.message, self._context
        is_watched = row.made != "source" or PROBE_HEADER in row.headers or len(context.current_planners(row.route)) > 1
        return not is_watched and context.store.refusal is None

    async def _send_first(self, progress: Progress, position: str) -> None:
        """After a crash the journal tells that the chunk may have been sent; after a failed commit `_sent_unsaved`."""
        context, store = self._context, self._context.store
        with store.inflight.track("claim", position), store.unsaved_parts.open(progress, context.clock.now()) as chunk:
            try:
                if chunk.rows and context.send_unsaved(list(chunk.rows.values())):
                    self._sent_unsaved.add(position)
                    with suppress(TimeoutError):
                        async with asyncio.timeout(SEND_FIRST_S):
                            await chunk.is_decided.wait()
            finally:
                await self._shielded(progress.message.route, self._save(chunk.progress(), chunk))

    async def _save(self, progress: Progress, chunk: UnsavedChunk | None = None) -> None:
        rows = await self._context.store.save_progress(progress)
        if chunk is not None:
            chunk.adopt(rows)
        if rows:
            self._context.enqueue(rows)

    async def _shielded(self, route: str, saving: Coroutine[Any, Any, None]) -> None:
        commits = self._commits[route]
        commits.add(commit := asyncio.ensure_future(saving))
        commit.add_done_callback(commits.discard)
        await asyncio.shield(commit)


def _as_maybe_sent(progress: Progress) -> Progress:
    made = [
        replace(part, deliveries=[replace(item, maybe_sent=True) for item in part.deliveries]) for part in progress.made
    ]
    return replace(progress, made=made)
