"""A message costs the same however many routes a bus has and however many deliveries wait. The cost is counted in
lines of esb on the event loop, and in SQLite's steps."""

import asyncio
import sqlite3
import sys
import threading
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
from support.traced_loop import keep_plans_on_loop

import esb
from esb.plugin.watchdog import raise_in_thread
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

PACKAGE = str(Path(esb.__file__).parent)
HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.away]\nmemory = "away"\npaused = "for the test"\n'
ROUTE = """
[target.t{0}]
memory = "t{0}"
[route.r{0}]
from = {{ memory = "r{0}" }}
do = [{{ read = "json" }}]
to = ["t{0}", "away"]
"""


class Meter:
    """Counts the work of a bus, without the harness's own questions to each target."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.work: Counter[str] = Counter()
        self._is_asking = False
        is_idle = vars(Harness)["is_idle"].fget

        def ask(bus: Harness) -> bool:
            self._is_asking = True
            try:
                return bool(is_idle(bus))
            finally:
                self._is_asking = False

        patch.setattr(Harness, "is_idle", property(ask))

    def watch(self, db: sqlite3.Connection) -> None:
        db.set_progress_handler(lambda: self.work.update(["steps"]), 1)

    def trace(self, frame: FrameType, event: str, value: object) -> Any:
        file = frame.f_code.co_filename
        if self._is_asking or not file.startswith(PACKAGE) or file.endswith("harness.py"):
            return None
        self.work["lines"] += 1
        return self.trace


async def cost_of_a_message(meter: Meter, routes: int, backlog: int) -> dict[str, int]:
    """The least of several messages, because timers of the bus add work to some."""
    async with open_harness(HEAD + "".join(map(ROUTE.format, range(routes)))) as bus:
        await asyncio.gather(*(bus.send(f"r{number % routes}", "{}") for number in range(backlog)))
        await bus.settled()
        await bus.bus.store.read(meter.watch)
        await bus.bus.store.write(lambda transaction: meter.watch(transaction.db))
        costs, before = [], sys.gettrace()
        for _ in range(10):
            meter.work.clear()
            sys.settrace(meter.trace)
            try:
                await bus.send("r0", "{}")
                await bus.settled()
            finally:
                sys.settrace(before)
            costs.append(meter.work.copy())
    return {kind: min(cost[kind] for cost in costs) for kind in ("lines", "steps")}


async def test_more_routes_and_more_backlog_add_no_work_to_a_message(monkeypatch: pytest.MonkeyPatch) -> None:
    meter = Meter(monkeypatch)
    keep_plans_on_loop(monkeypatch)
    raise_in_thread(threading.get_ident(), None)  # an earlier test may have left an error for a thread that hangs
    small, large = await cost_of_a_message(meter, 3, 30), await cost_of_a_message(meter, 200, 1000)
    assert min(small.values()) > 100
    assert {kind: (small[kind], cost) for kind, cost in large.items() if cost > small[kind] + 150} == {}
