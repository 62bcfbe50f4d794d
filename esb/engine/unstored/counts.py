"""Counts the requests that leave no record, for the accounting."""

from collections import Counter
from functools import partial
from typing import Final

from esb.engine.store.outbox.accounting import hour_of
from esb.engine.store.outbox.unsaved_counts import EndedRequest, count_requests
from esb.engine.store.store import Store
from esb.engine.tasks import Tasks
from esb.engine.unstored.request import UnstoredRequest
from esb.errors import StoreError

COUNT_INTERVAL_S: Final = 0.1
"""Time between two commits of the counts."""


class RequestCounts:
    """Collects the counts of ended requests, and commits them at intervals: a commit for each request would cost more
    than the request.
    """

    def __init__(self, store: Store, tasks: Tasks) -> None:
        self.last_times: dict[str, float] = {}
        """The time of the last request of each route."""
        self._store = store
        self._tasks = tasks
        self._ended: Counter[EndedRequest] = Counter()
        self._is_counting = False

    def add(self, request: UnstoredRequest) -> None:
        """Counts an ended request. Its unfinished work must have expired already."""
        accepted = request.accepted
        ends = tuple([(item.row.target, item.state) for item in request.deliveries])
        self._ended[accepted.route, hour_of(accepted.accepted_at), request.messages[0].state, ends] += 1
        if not self._is_counting:
            self._is_counting = True
            self._tasks.start(self._keep_counting(), "counts of requests in memory")

    async def _keep_counting(self) -> None:
        while self._ended:
            await self.save()
            await self._store.clock.sleep(COUNT_INTERVAL_S)
        self._is_counting = False

    async def save(self) -> None:
        """Commits the counts of the requests that have ended. After an error they wait for the next call."""
        ended = self._ended
        self._ended = Counter()
        try:
            if ended:
                await self._store.write(partial(count_requests, ended=ended, last_times=dict(self.last_times)))
        except StoreError:
            self._ended += ended
