"""Saves how often the rows of tables were used."""

from collections import Counter
from functools import partial
from typing import Final

from esb.engine.routing.plan_registry import PlanRegistry
from esb.engine.running_config import RunningConfig
from esb.engine.store.store import Store
from esb.errors import EsbError
from esb.features.tables import history

KEY_SEPARATOR: Final = "\x1f"
PRUNE_AFTER_ROWS: Final = 100_000


class UseRecorder:
    """Collects how often each row of a table was used, and saves the counts in the store.

    Counts are stored under the section of their table, such as `lookup.plants`.
    """

    def __init__(self, running: RunningConfig, planners: PlanRegistry, store: Store) -> None:
        self._running = running
        self._planners = planners
        self._store = store
        self._unsaved: Counter[tuple[str, str]] = Counter()
        self._since_pruning = PRUNE_AFTER_ROWS

    def collect(self) -> None:
        """Takes the counts of the running configuration. Call this before it is replaced."""
        for section, counter in list(self._running.services.row_counters.items()):
            for key, count in counter.take().items():
                self._unsaved[section, key if isinstance(key, str) else KEY_SEPARATOR.join(key)] += count
        for route, planner in self._planners.all().items():
            for names, count in planner.route.router.uses.take().items():
                for name in names:
                    self._unsaved[f"route.{route}", name] += count

    async def save(self) -> None:
        """Adds the collected counts to the store. They stay in memory while the store fails."""
        self.collect()
        uses, self._unsaved = self._unsaved, Counter()
        if not uses:
            return
        try:
            if self._since_pruning >= PRUNE_AFTER_ROWS:
                await self._store.write(history.prune_uses)
                self._since_pruning = 0
            await self._store.write(partial(history.add_uses, uses=uses))
            self._since_pruning += len(uses)
        except EsbError:
            self._unsaved.update(uses)
