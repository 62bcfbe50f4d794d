"""A timer during an outage of the systems that its route needs: no false readings, and no lost periods."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

from esb import Delivery, Reply
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.config.tick_rules import TickRule, find_tick_rules
from esb.engine.ingress.stored_problems import read_problems
from esb.expressions import Environment
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, Harness, open_config_harness

REGISTRY = load_plugins()
MIDNIGHT = datetime.fromisoformat("2026-03-02T00:00:00+00:00").timestamp()
DAY = 86400.0
EACH_TEN_SECONDS = 'every = "10s"'
NIGHTLY = 'cron = "0 2 * * *"'
CONFIG = """
esb = 2
defaults.owner = "a@example.org"
defaults.retry = "rarely"
retry.rarely.transient = {{ first = "{pause}", cap = "{pause}" }}
retry.rarely.unknown = {{ as = "park" }}
target.scale = {{ http = "POST http://127.0.0.1:9/weight", only_reads = true }}
target.list = {{ http = "GET http://127.0.0.1:9/weights" }}
target.sales = {{ http = "GET http://127.0.0.1:9/sales/{{today}}" }}
target.out = {{ http = "POST http://127.0.0.1:9/out", id_header = "Idempotency-Key" }}
target.other = {{ like = "out" }}
target.plain = {{ http = "POST http://127.0.0.1:9/plain" }}
target.report = {{ http = "POST http://127.0.0.1:9/report/{{today}}", id_header = "Idempotency-Key" }}
{more}

[route.job]
from = {{ timer = "job", {schedule}, body = '{{"scales": [{{"no": 1}}, {{"no": 2}}]}}' }}
do = [{{ read = "json" }}, {steps}]
to = {to}
"""
WEIGH = """{ enrich = "scale", with = "SI", into = "body.reading" }"""
PAGES = """{ enrich = "list", with = "all", items = 'body.items', into = "body.reading" }"""
DATE = """{ set = { "body.at" = 'now' } }"""
WRITE = """{ write = "json" }"""
SPLIT = """{ split = "body.scales" }"""
LATER = f"""
[route.later]
from = {{ route = true }}
do = [{{ read = "json" }}, {WEIGH}, {DATE}, {WRITE}]
to = ["out"]
"""
CALLED = """
[route.called]
from = { route = true }
do = [{ read = "json" }, { enrich = "scale", with = "SI", into = "body.reading" }, { reply = "{body}" }]
"""


class Site:
    """A bus with one timer. Its targets answer at once, except those in `down`."""

    def __init__(self, folder: Path, schedule: str, *steps: str, to: str = '["out"]', more: str = "") -> None:
        self.clock = VirtualClock(MIDNIGHT + 1)
        self.down: dict[str, str] = {}
        self.reply_after_s = 0.0
        self._folder = folder
        pause = "2h" if schedule == NIGHTLY else "3s"
        text = CONFIG.format(schedule=schedule, steps=", ".join([*steps, WRITE]), to=to, pause=pause, more=more)
        (folder / "routes.toml").write_text(text)
        self.config = load(folder / "routes.toml", REGISTRY)
        self.targets = {name: Double(name, self.clock) for name in self.config.targets}
        for double in self.targets.values():
            double.answer(*[self._answer] * 1000)

    async def _answer(self, delivery: Delivery) -> Reply | str:
        if delivery.target in self.down:
            return self.down[delivery.target]
        if delivery.target == "scale" and self.reply_after_s:
            await self.clock.sleep(self.reply_after_s)
        return Reply(body=json.dumps({"items": [self.clock.now()]}).encode(), media_type="application/json")

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Harness]:
        async with open_config_harness(
            self.config, REGISTRY, self._folder, clock=self.clock, sources=True, doubles=self.targets, maintenance_s=DAY
        ) as harness:
            yield harness

    def list_errors_s(self) -> list[float]:
        """For each stored reading, the seconds between its date and the moment at which it was taken."""
        rows = [json.loads(body) for body in self.targets["out"].bodies]
        taken = [row["reading"] if isinstance(row["reading"], list) else row["reading"]["items"] for row in rows]
        return [at - datetime.fromisoformat(row["at"]).timestamp() for row, [at] in zip(rows, taken, strict=True)]


async def list_states(harness: Harness) -> list[str]:
    rows = await harness.bus.store.read(lambda db: db.execute("SELECT state FROM message ORDER BY id").fetchall())
    return [row[0] for row in rows]


async def is_skipping(harness: Harness) -> bool:
    return any(problem.title == "skips runs" for problem in await harness.bus.store.read(read_problems))


@pytest.mark.slow
@pytest.mark.parametrize("steps", [(WEIGH, DATE), (DATE, WEIGH), (PAGES, DATE)], ids=["after", "before", "pages"])
async def test_an_outage_leaves_a_gap_and_no_false_reading(tmp_path: Path, steps: tuple[str, ...]) -> None:
    site = Site(tmp_path, EACH_TEN_SECONDS, *steps)
    site.down = {"scale": "down", "list": "down"}
    async with site.running() as harness:
        await harness.advance(45)
        assert await is_skipping(harness)
        site.down = {}
        await harness.advance(30)
        assert not await is_skipping(harness)
        assert await list_states(harness) == ["expired"] * 3 + ["done"] * 4
    assert max(site.list_errors_s()) < 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "to", "more"),
    [((SPLIT, WEIGH.replace("SI", "SI {body.no}"), DATE), "out", ""), ((), "route:later", LATER)],
    ids=["split", "later route"],
)
async def test_no_reading_is_false_in_a_message_that_was_made_of_a_tick(
    tmp_path: Path, steps: tuple[str, ...], to: str, more: str
) -> None:
    site = Site(tmp_path, EACH_TEN_SECONDS, *steps, to=f'["{to}"]', more=more)
    site.down = {"scale": "down"}
    async with site.running() as harness:
        await harness.advance(45)
        assert await is_skipping(harness)
        site.down = {}
        await harness.advance(30)
        assert not await is_skipping(harness)
        assert set(await list_states(harness)) == {"expired", "done"} | ({"split"} if steps else set())
    assert max(site.list_errors_s()) < 10


@pytest.mark.slow
@pytest.mark.parametrize(("request_text", "runs"), [("SI", 1), ("{today}", 4)])
async def test_a_timer_waits_for_a_called_route_that_always_reads_the_same(
    tmp_path: Path, request_text: str, runs: int
) -> None:
    call = """{ enrich = "route:called", with = { all = true }, into = "body.found" }"""
    site = Site(tmp_path, EACH_TEN_SECONDS, call, more=CALLED.replace("SI", request_text))
    site.down = {"scale": "down"}
    async with site.running() as harness:
        await harness.advance(45)
        assert await list_states(harness) == ["open", "open"] * runs
        site.down = {"scale": "400"}
        await harness.advance(20)
        assert not await is_skipping(harness)


@pytest.mark.slow
async def test_a_reading_that_was_open_at_a_stop_is_not_taken_days_later(tmp_path: Path) -> None:
    site = Site(tmp_path, NIGHTLY, WEIGH, DATE)
    site.down = {"scale": "down"}
    async with site.running() as harness:
        await harness.advance(3 * 3600)
    site.down = {}
    site.clock.advance(3 * DAY)
    async with site.running() as harness:
        await harness.advance(60)
        assert await list_states(harness) == ["expired", "done"]
    assert site.list_errors_s() == [0]


@pytest.mark.slow
@pytest.mark.parametrize("steps", [(), (WEIGH,)], ids=["delivery", "request"])
async def test_a_delay_beyond_the_interval_loses_no_run(tmp_path: Path, steps: tuple[str, ...]) -> None:
    site = Site(tmp_path, EACH_TEN_SECONDS, """{ delay = "15s" }""", *steps)
    async with site.running() as harness:
        await harness.advance(47)
        assert await list_states(harness) == ["done"] * 3 + ["open"]


@pytest.mark.slow
async def test_a_reply_that_takes_longer_than_the_interval_still_counts(tmp_path: Path) -> None:
    site = Site(tmp_path, EACH_TEN_SECONDS, WEIGH, DATE)
    site.reply_after_s = 25
    async with site.running() as harness:
        await until(site.clock.due_times)

        async def is_done_after_a_second() -> bool:
            site.clock.advance(1)
            return "done" in await list_states(harness)

        await until(is_done_after_a_second)
        assert (await list_states(harness))[0] == "done"
        assert len(await list_states(harness)) <= 2


@pytest.mark.slow
async def test_equal_deliveries_do_not_pile_up_also_across_a_restart_and_the_status_says_so(tmp_path: Path) -> None:
    site = Site(tmp_path, EACH_TEN_SECONDS)
    site.down = {"out": "down"}
    for _ in range(2):
        async with site.running() as harness:
            await harness.advance(25)
            assert await list_states(harness) == ["open"]
    async with site.running() as harness:
        await harness.advance(12)
        assert await is_skipping(harness)
        site.down = {}
        await harness.advance(5)
        assert await list_states(harness) == ["done", "done"]
        assert not await is_skipping(harness)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "to", "target"), [((), "report", "report"), ((PAGES.replace('"list"', '"sales"'),), "out", "sales")]
)
async def test_a_job_whose_ticks_name_their_period_loses_none(
    tmp_path: Path, steps: tuple[str, ...], to: str, target: str
) -> None:
    site = Site(tmp_path, NIGHTLY, *steps, to=f'["{to}"]')
    site.down = {target: "down"}
    async with site.running() as harness:
        await harness.advance(2.5 * DAY)
        site.down = {}
        await harness.advance(3 * 3600)
        assert await list_states(harness) == ["done"] * 3
    assert len({str(item.values) for item in site.targets[target].taken}) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "to", "down"),
    [
        pytest.param((WEIGH,), '["out"]', {"out": "down"}, id="true readings wait"),
        pytest.param((WEIGH,), '["out"]', {"scale": "400"}, id="quarantined"),
        pytest.param((), '["out"]', {"out": "400"}, id="dead letter"),
        pytest.param((), '["plain"]', {"plain": "timeout"}, id="parked"),
        pytest.param((), '["out", "other"]', {"out": "down"}, id="another target works"),
    ],
)
async def test_the_timer_goes_on(tmp_path: Path, steps: tuple[str, ...], to: str, down: dict[str, str]) -> None:
    site = Site(tmp_path, EACH_TEN_SECONDS, *steps, to=to)
    site.down = down
    async with site.running() as harness:
        await harness.advance(35)
        assert len(await list_states(harness)) == 3


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ((WEIGH, WEIGH), {"present_reads": frozenset({1, 2})}),
        ((WEIGH, WEIGH.replace("SI", "{body.reading}")), {"present_reads": frozenset({1})}),
        ((DATE, WEIGH.replace("SI", "{body.at}")), {}),
        ((WEIGH.replace("SI", "{source.scheduled}"),), {}),
        ((WEIGH.replace("SI", "now"),), {"present_reads": frozenset({1})}),
        (("""{ keep = 'today.endsWith("01")', reason = "monthly" }""", WEIGH), {}),
        ((WEIGH.replace("scale", "out"), WEIGH), {"first_request": 1}),
        ((), {"has_same_deliveries": True}),
        ((DATE,), {}),
        ((WEIGH.replace('"SI"', """{ day = '"today"' }"""),), {"present_reads": frozenset({1})}),
        ((WEIGH.replace("SI", "{{now}} {source.name}"),), {"present_reads": frozenset({1})}),
        ((WEIGH.replace('"SI"', """{ since = 'message["accepted"]' }"""),), {}),
        ((WEIGH.replace('"SI"', "{ run = 'source' }"),), {}),
        ((SPLIT,), {}),
        ((SPLIT, WEIGH), {"present_reads": frozenset({2})}),
        ((DATE, SPLIT, WEIGH), {}),
        ((WEIGH, SPLIT, WEIGH), {"present_reads": frozenset({1})}),
        ((SPLIT, WEIGH, """{ gather = "split" }"""), {}),
    ],
)
def test_only_work_that_is_the_same_for_each_tick_may_be_left_out(
    tmp_path: Path, steps: tuple[str, ...], expected: dict[str, Any]
) -> None:
    config = Site(tmp_path, NIGHTLY, *steps).config
    assert find_tick_rules(config, Environment())["job"] == TickRule(**expected)


@pytest.mark.parametrize("step", [DATE, WEIGH, """{ keep = 'today.endsWith("01")', reason = "monthly" }"""])
def test_a_later_route_gives_up_no_message_that_has_its_own_period_or_data(tmp_path: Path, step: str) -> None:
    config = Site(tmp_path, NIGHTLY, step, to='["route:later"]', more=LATER).config
    assert "later" not in find_tick_rules(config, Environment())
