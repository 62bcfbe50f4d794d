"""Runs a configuration with the pool of planners forced on and without it, and compares all that the two buses show."""

import asyncio
import logging
import sqlite3
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from itertools import zip_longest
from logging.handlers import BufferingHandler
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import tomlkit
from msgspec.structs import replace
from support.small_configs import registry
from support.text_differences import count_equal_start

from esb import Accepted, Incoming, MessageError
from esb.admin.monitoring.metrics import Metrics
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.config.sections.part_keys import has_order
from esb.engine.bus import open_bus
from esb.engine.planner_pool.processes import FORCE_VARIABLE
from esb.features.tables.row_uses import UseRecorder
from esb.testing.harness import Double, Harness, HarnessSettings
from esb.testing.plugin_checks.examples import Example

NOW = 1_790_000_000.0
LOOP_BUDGET_S = 1.0
"""No plan moves into a thread by chance, where the next one could pass it."""
TABLES = ("message", "delivery", "body", "keyed", "ledger", "row_use")

Bodies = Mapping[str, Sequence[bytes]]
Scenario = Callable[[Harness], Awaitable[Sequence[object]]]
"""Sends messages, and returns what their senders are told."""


async def compare_routes(file: Path, bodies: Bodies, processes: int = 1) -> dict[str, int]:
    """Sends each route its bodies, singly and then as a batch. Returns for each how many plans came from the pool."""
    adopted = dict.fromkeys(bodies, 0)

    async def send_all(harness: Harness) -> list[object]:
        pool = harness.bus.planners.pool
        answers = []
        for route, sent in bodies.items():
            before = pool.adopted
            answers += await send_singly(harness, route, sent)
            if not _plans_after_commit(harness, route):
                answers += await send_batch(harness, route, sent)
            adopted[route] += pool.adopted - before
        return answers

    await compare_scenario(file, send_all, processes)
    return adopted


async def compare_scenario(file: Path, scenario: Scenario, processes: int = 1) -> int:
    """Asserts that the pool changes nothing. Returns how many plans came from it."""
    alone, adopted = await _observe(file, scenario, processes=0)
    assert adopted == 0
    pooled, adopted = await _observe(file, scenario, processes)
    differences = [text for name in alone for text in list(_describe(name, alone[name], pooled[name]))[:2]]
    assert not differences, "\n".join([str(file), *differences])
    return adopted


def spell_read_step(codec) -> str:
    options = Example(codec).change(codec.sample.options).options
    step = tomlkit.inline_table()
    step.update(options)
    return step.as_string()


def incoming(body: bytes, source_id: str, *, can_reject: bool = True) -> Incoming:
    """The ID of the source gives the message the same ID in both buses."""
    headers = {"X-Tenant": "north"}
    return Incoming(body=body, source_id=source_id, headers=headers, about={"name": "input"}, can_reject=can_reject)


async def send_singly(harness: Harness, route: str, bodies: Sequence[bytes], label: str = "single") -> list[object]:
    accept = harness.bus.inbound.acceptor_for_worker(route, route)
    answers = []
    for number, body in enumerate(bodies):
        answers += await asyncio.gather(accept(incoming(body, f"{label} {number}")), return_exceptions=True)
        if _plans_after_commit(harness, route):
            await harness.settled()
    return answers


async def send_batch(harness: Harness, route: str, bodies: Sequence[bytes], label: str = "batch") -> list[object]:
    accept = harness.bus.inbound.acceptor_for_worker(route, route)
    batch = [incoming(body, f"{label} {number}", can_reject=False) for number, body in enumerate(bodies)]
    return list(await accept.many(batch))


def _plans_after_commit(harness: Harness, route: str) -> bool:
    """Such work races with the next message for the numbers of rows, with or without a pool."""
    planner = harness.bus.planners.current(route)
    return bool(planner.route.stops) or has_order(planner.spec)


async def _observe(file: Path, scenario: Scenario, processes: int) -> tuple[dict[str, Sequence[object]], int]:
    metrics = Metrics()
    async with open_with_pool(file, processes, metrics) as harness:
        bus = harness.bus
        await harness.settled()
        with _recording_log() as records:
            answers = await scenario(harness)
            await harness.settled()
        await bus.parts[UseRecorder].save()
        samples = [sample for metric in metrics.registry.collect() for sample in metric.samples]
        seen = {
            "answer": list(map(_describe_answer, answers)),
            "sent": sorted(repr((name, item)) for name, target in harness.targets.items() for item in target.received),
            "notice": sorted(map(repr, bus.notices.list_open())),
            "log": sorted(record.getMessage() for record in records if _is_result(record)),
            "metric": sorted(repr(sample) for sample in samples if _is_count(sample.name)),
            **await bus.store.read(_read_tables),
        }
        assert bus.planners.pool.processes.failure == ""
        assert seen["metric"]
        return seen, bus.planners.pool.adopted


def _describe_answer(answer: object) -> object:
    if isinstance(answer, Accepted):
        return replace(answer, planned=None)
    assert isinstance(answer, MessageError), repr(answer)
    return answer.code, str(answer), answer.errors


def _is_result(record: logging.LogRecord) -> bool:
    """A busy machine blocks the loop, and the task of a closed source reports its pause at any time."""
    is_incidental = any(words in record.getMessage() for words in ("blocked the event loop", "paused: in a test"))
    return record.levelno >= logging.WARNING and not is_incidental


def _is_count(metric: str) -> bool:
    return metric.startswith("esb_") and metric.endswith("_total")


@asynccontextmanager
async def open_with_pool(file: Path, processes: int, metrics: Metrics | None = None) -> AsyncIterator[Harness]:
    clock = VirtualClock(NOW)
    doubles: dict[str, Double] = {}
    with TemporaryDirectory() as data, pytest.MonkeyPatch.context() as patch:
        patch.setattr("esb.plugin.loop_budget.BUDGET_S", LOOP_BUDGET_S)
        if processes:
            patch.setenv(FORCE_VARIABLE, str(processes))
        settings = HarnessSettings(data, clock)
        adapt = partial(settings.apply, doubles=doubles)
        config = adapt(load(file, registry()))
        async with open_bus(
            config, registry(), clock=clock, counters=metrics, durable=False, is_test=True, adapt_config=adapt
        ) as bus:
            bus.store.unsaved.is_allowed = False
            yield Harness(bus, clock, doubles, settings)


@contextmanager
def _recording_log() -> Iterator[list[logging.LogRecord]]:
    handler = BufferingHandler(sys.maxsize)
    logging.root.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logging.root.removeHandler(handler)


def _read_tables(db: sqlite3.Connection) -> dict[str, list[dict[str, Any]]]:
    """The numbers of the rows show the order of acceptance, and the row of a message has its trace."""
    tables = {}
    for table in TABLES:
        rows = db.execute(f"SELECT * FROM {table} ORDER BY 1, 2")
        names = [column[0] for column in rows.description]
        tables[f"row of {table}"] = [dict(zip(names, row, strict=True)) for row in rows]
    return tables


def _describe(name: str, alone: Sequence[object], pooled: Sequence[object]) -> Iterator[str]:
    for number, (off, on) in enumerate(zip_longest(map(repr, alone), map(repr, pooled), fillvalue="nothing")):
        if off != on:
            start = max(0, count_equal_start(off, on) - 150)
            yield f"{name} {number}\n  off {off[start : start + 400]}\n  on  {on[start : start + 400]}"
