"""The status, its exit code, `esb_problem`, the page and `problems = true` agree on whether a person is needed."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.command_bus import CommandBus
from support.http_peer import Peer, peer
from support.page_bus import PageBus, open_page_bus
from support.waiting import block_until

from esb.admin.control_bus import create_control_bus
from esb.admin.operation.pauses import pause
from esb.cli.monitoring.status_problems import list_other_problems, list_problems, needs_attention
from esb.engine.ingress.stored_problems import StoredProblems
from esb.errors import Rejected
from esb.features.alerts.watcher import AlertWatcher, group_reader

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
to = ["erp"]
"""
ALERT = '[notify.ops]\nwebhook = "{url}"\n[alert.all]\nfor = "0"\nresolve_after = "0"\n{keys}\n'


class Shop:
    """A bus with its page and an alert, and the things that happen to it."""

    def __init__(self, page: PageBus, hook: Peer) -> None:
        self.page, self.hook, self.bus = page, hook, page.harness.bus
        self.watcher = AlertWatcher(self.bus, group_reader(self.bus))

    async def send(self, body: str, *answers: Any) -> None:
        self.page.harness.targets["erp"].answer(*answers)
        await self.page.harness.send("orders", body)

    async def health(self, component: str, state: str) -> None:
        self.bus.services.health(component, state, "")

    async def report(self, state: str, key: str = "a", adapter: str = "memory") -> None:
        problems = StoredProblems(self.bus.store, self.page.harness.clock, "route.orders", adapter)
        await problems.report(key, state, "has rejected a file", key)

    async def pause(self, scope: Any, name: str) -> None:
        await pause(create_control_bus(self.bus), {"scope": scope, "name": name, "reason": "stocktaking"})

    async def hang(self) -> None:
        await self.bus.store.pauses.set_pause("route", "orders", reason="its code hangs", by="bus")
        self.bus.inbound.sources[0].set_pause("its code hangs", None)

    async def count_notifications(self) -> int:
        await self.page.harness.settled()
        await self.watcher.check()
        return len(self.hook.seen)


@asynccontextmanager
async def open_shop(folder: Path, keys: str = "problems = true") -> AsyncIterator[Shop]:
    async with (
        peer() as hook,
        open_page_bus(folder, CONFIG + ALERT.format(url=hook.url("/"), keys=keys), sources=True) as page,
    ):
        await page.harness.settled()
        yield Shop(page, hook)


PROBLEMS = {
    "quarantined": lambda shop: shop.send("{"),
    "dead": lambda shop: shop.send("{}", Rejected("no")),
    "target fails": lambda shop: shop.send("{}", "down for 1h"),
    "source down": lambda shop: shop.health("route.orders", "down"),
    "source degraded": lambda shop: shop.health("route.orders", "degraded"),
    "broker": lambda shop: shop.health("broker", "degraded"),
    "rejected file": lambda shop: shop.report("degraded"),
    "failed export": lambda shop: shop.report("down"),
    "route paused by the bus": lambda shop: shop.hang(),
}
HARMLESS = {
    "delivered": lambda shop: shop.send("{}"),
    "information": lambda shop: shop.report("up"),
    "replaced source": lambda shop: shop.report("degraded", adapter="file"),
    "paused route": lambda shop: shop.pause("route", "orders"),
    "paused target": lambda shop: shop.pause("target", "erp"),
}


@pytest.mark.parametrize("event", [*PROBLEMS, *HARMLESS])
async def test_all_signals_agree(tmp_path: Path, event: str) -> None:
    async with open_shop(tmp_path) as shop:
        await (PROBLEMS | HARMLESS)[event](shop)
        await shop.page.harness.settled()
        status, overview = await (await shop.page.client.get("/status")).json(), await shop.page.text("/")
        signals = {
            "lines": list_problems(status),
            "exit code": needs_attention(status),
            "held": list_other_problems(status),
            "metric": "esb_problem{" in await shop.page.text("/metrics"),
            "page": re.search(r"<h2>\d+ problem", overview),
            "alert": await shop.count_notifications(),
        }
    assert {name: bool(value) for name, value in signals.items()} == dict.fromkeys(signals, event in PROBLEMS)
    assert ("1 note for your information" in overview) is (event == "information")


@pytest.mark.parametrize("keys", ["problems = true", 'problems = true\nheld = 1\ndown = true\nroutes = ["orders"]'])
async def test_each_new_cause_is_told_once_although_an_incident_is_open(tmp_path: Path, keys: str) -> None:
    async with open_shop(tmp_path, keys) as shop:
        for count, event in enumerate(["quarantined", "rejected file", "source degraded", "source down"], 1):
            await PROBLEMS[event](shop)
            assert await shop.count_notifications() == await shop.count_notifications() == count, event
        await shop.report("degraded", "b")
        assert await shop.count_notifications() == 5
        assert b'"also":[]' in shop.hook.seen[0].body and b'"causes":[{' in shop.hook.seen[0].body


async def test_an_incident_that_only_waits_for_its_end_says_so(tmp_path: Path) -> None:
    async with open_shop(tmp_path, 'dead = 1\n[alert.slow]\nproblems = true\nfor = "0"') as shop:
        for state in ("degraded", "up"):
            await shop.health("route.orders", state)
            await shop.count_notifications()
        [line] = list_problems(await (await shop.page.client.get("/status")).json())
        assert "Recovered, but its alert is still open" in line


@pytest.mark.parametrize(("event", "count"), [("source down", 1), ("source degraded", 0), ("paused route", 0)])
async def test_down_tells_of_a_source_that_the_status_calls_down(tmp_path: Path, event: str, count: int) -> None:
    async with open_shop(tmp_path, "down = true") as shop:
        await (PROBLEMS | HARMLESS)[event](shop)
        assert await shop.count_notifications() == count


async def test_stored_problems_leave_the_bus_ready_and_become_information_after_a_takeover(tmp_path: Path) -> None:
    async with open_shop(tmp_path) as shop:
        for number in range(12):
            await shop.report("degraded", str(number))
        assert '"ready"' in await shop.page.text("/ready")
        assert "(and 2 more)" in await shop.page.text("/status")
        shop.bus.inbound.sources[0].is_local = False
        shop.page.harness.clock.advance(61)
        status = await (await shop.page.client.get("/status")).json()
        assert (status["problems"], len(status["information"])) == ([], 10)


@pytest.mark.parametrize("words", [(), ("--workers", "2")])
def test_a_rejected_file_is_a_problem_until_it_is_corrected_or_taken_away(
    tmp_path: Path, words: tuple[str, ...]
) -> None:
    source = '{ file = "in", bad = "bad/{today}", every = "20ms", settled = "50ms" }\nbad = "reply 422"'
    bus = CommandBus(tmp_path, CONFIG.replace('{ memory = "orders" }', source))
    (tmp_path / "in").mkdir()
    for name in ("a.json", "b.json"):
        (tmp_path / "in" / name).write_text("{")

    def count_named() -> int:
        return bus.call("held").stderr.count("! Route orders has rejected a file: in/bad/")

    with bus.running(*words):
        block_until(lambda: len(list(tmp_path.glob("in/bad/*/*.json"))) == 2)
    assert count_named() == 2
    with bus.running(*words):
        assert (count_named(), bus.call("status", "--fail-if-any").exit_code) == (2, 1)
        next(tmp_path.glob("in/bad/*/a.json")).unlink()
        block_until(lambda: count_named() == 1)
        (tmp_path / "in/b.json").write_text("{}")
        block_until(lambda: bus.call("status", "--fail-if-any").exit_code == 0)
        assert "b.json is still there" in bus.call("status", "--all").stdout
    assert "! The bus is stopped" in bus.call("held").stderr


def test_files_in_bad_are_no_problem_once_their_held_items_are_gone(tmp_path: Path) -> None:
    text = CONFIG.replace('memory = "orders" }', 'file = "in", every = "20ms", settled = "50ms" }\nonce_for = "12h"')
    bus = CommandBus(tmp_path, text.replace('"json" }', '"csv" }, { split = "rows" }, { write = "json" }'))
    (tmp_path / "in").mkdir()
    (tmp_path / "in/rows.csv").write_text("a,b\n1,2\n1,2,3\n4,5\n")
    (tmp_path / "in/whole.csv").write_bytes(b"\xff\x00,\xfe\n1,2\n")
    with bus.running():
        block_until(lambda: all((tmp_path / "in/bad" / name).exists() for name in ("rows.bad.csv", "whole.csv")))
        assert bus.call("status", "--fail-if-any").exit_code == 1
        bus.json("held", "discard", "--all", "--reason", "a test")
        assert bus.call("status", "--fail-if-any").exit_code == 0
