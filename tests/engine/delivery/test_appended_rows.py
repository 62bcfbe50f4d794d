"""The rows of a split keep their order in an appended file, and arrive soon after an outage (R14)."""

import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.file.appending import AppendingTarget
from esb_plugins.adapters.file.journal import CONFIRMED
from support.encryption import encrypting
from support.small_configs import registry

from esb import Reply
from esb.config.loader import load, load_with_problems
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

ROWS = 600
REFUSED = (5, 6, 30)
WAYS = {
    "parts": 'do = [{ read = "csv" }, { split = "rows" }]\nto = ["ledger"]',
    "single rows": 'do = [{ read = "csv" }, { split = "rows", size = 1 }]\nto = ["ledger"]',
    "counted rows": 'do = [{ read = "csv" }, { split = "rows", keep = "undelivered" }]\nto = ["ledger"]',
    "another route": 'do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]\nto = ["route:on"]\n'
    '[route.on]\nfrom = { route = true }\ndo = [{ read = "json" }]\nto = ["ledger"]',
}


def config_text(way: str = "parts", name: str = "ledger.csv", target: str = "") -> str:
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.ledger]
file = "out"
name = "{name}"
append = true
do = [{{ write = "csv", header = "once" }}]
{target}
[route.bookings]
from = {{ memory = "in" }}
{WAYS[way]}
"""


async def send_rows(bus: Harness, numbers: Sequence[int]) -> None:
    await bus.send("bookings", "number,shop\n" + "".join(f"{number},s{number % 2}\n" for number in numbers))


def numbers_in(file: Path) -> list[int]:
    return [int(line.split(",")[0]) for line in file.read_text().splitlines()[1:]]


def block(file: Path) -> Path:
    """Puts a folder in the place of the file, so that it cannot be written."""
    file.mkdir(parents=True)
    return file


def test_each_shipped_target_that_can_append_has_the_tests_of_this_file() -> None:
    components = registry().components.items()
    assert [name for (kind, name), found in components if kind == "target" and found.heads] == ["file"]


@pytest.mark.slow
@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("way", WAYS)
async def test_rows_keep_their_order_through_an_outage_and_a_restart_r14(tmp_path: Path, way: str) -> None:
    file = block(tmp_path / "out" / "ledger.csv")
    config = load(write_config(tmp_path, config_text(way), {}), registry())
    async with open_config_harness(config, registry(), tmp_path, real=["ledger"], keeps_all=False) as bus:
        await send_rows(bus, range(600))
        await bus.advance(2)
    async with open_config_harness(config, registry(), tmp_path, real=["ledger"], clock=bus.clock) as bus:
        await bus.advance(1)
        file.rmdir()
        await send_rows(bus, range(600, 620))
        await bus.advance(15)
        assert numbers_in(file) == list(range(620))
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("way", ["parts", "single rows"])
async def test_a_probe_finds_the_end_of_a_long_outage_although_only_one_row_is_retried(
    tmp_path: Path, way: str
) -> None:
    file = block(tmp_path / "out" / "ledger.csv")
    async with open_harness(config_text(way), folder=tmp_path, real=["ledger"]) as bus:
        await send_rows(bus, range(30))
        await bus.advance(170)
        file.rmdir()
        await bus.advance(12)
        assert numbers_in(file) == list(range(30))


@pytest.mark.slow
async def test_a_file_that_cannot_be_written_holds_up_no_other_file(tmp_path: Path) -> None:
    blocked = block(tmp_path / "out" / "s0.csv")
    async with open_harness(config_text(name="{body.shop}.csv"), folder=tmp_path, real=["ledger"]) as bus:
        await send_rows(bus, range(60))
        await bus.advance(3)
        assert numbers_in(tmp_path / "out" / "s1.csv") == list(range(1, 60, 2))
        blocked.rmdir()
        await bus.advance(15)
        assert numbers_in(blocked) == list(range(0, 60, 2))


@pytest.mark.slow
@pytest.mark.parametrize("way", ["single rows", "parts"])
async def test_a_refused_row_holds_up_no_later_row(tmp_path: Path, way: str) -> None:
    text = config_text(way).replace('read = "csv"', 'read = "json"')
    rows = [f'{{"number": {number}{', "unknown": 1' if number in REFUSED else ""}}}' for number in range(40)]
    async with open_harness(text, folder=tmp_path, real=["ledger"]) as bus:
        await bus.send("bookings", f'{{"rows": [{",".join(rows)}]}}')
        await bus.settled()
        assert numbers_in(tmp_path / "out" / "ledger.csv") == [n for n in range(40) if n not in REFUSED]
        assert not bus.bus.store.backlog.count_waiting()


@pytest.mark.slow
async def test_single_rows_share_their_writes_also_after_a_pause_and_in_an_encrypted_store(tmp_path: Path) -> None:
    text = config_text("single rows", target='paused = "filling"').replace("[defaults]", "[bus]\n[defaults]")
    text = encrypting(text, tmp_path)
    async with open_harness(text, folder=tmp_path, real=["ledger"]) as bus:
        await send_rows(bus, range(300))
        await bus.settled()
        await bus.bus.pauses.resume("target", "ledger")
        await bus.settled()
    assert numbers_in(tmp_path / "out" / "ledger.csv") == list(range(300))
    assert (tmp_path / "out" / ".esb-ledger.csv.journal").read_text().count(CONFIRMED) < 5


@pytest.mark.slow
async def test_rows_that_wait_for_responses_need_a_decision_and_can_keep_their_order(tmp_path: Path) -> None:
    enrich = '{ enrich = "crm", with = "{body.shop}", into = "local.shop" }'
    text = config_text().replace('"rows" }', f'"rows" }}, {enrich}') + '[target.crm]\nmemory = "crm"\nonly_reads = true'
    in_order = text.replace('"rows"', '"rows", order_by = "all"')
    in_any_order = text.replace("append =", 'order_by = "none"\nappend =')
    for config, is_asked in ((text, True), (in_order, False), (in_any_order, False), (config_text(), False)):
        _, problems = load_with_problems(write_config(tmp_path, config, {}), registry(), {})
        assert ("W784" in [problem.code for problem in problems]) == is_asked
    async with open_harness(in_order, folder=tmp_path, real=["ledger"]) as bus:
        bus.targets["crm"].answer("down", *[Reply(body=b"{}", media_type="application/json")] * 5)
        await send_rows(bus, range(5))
        await bus.advance(10)
    assert numbers_in(tmp_path / "out" / "ledger.csv") == list(range(5))


@pytest.mark.slow
@pytest.mark.parametrize("repeats", [3, pytest.param(200, marks=pytest.mark.soak)])
async def test_each_short_outage_ends_with_the_whole_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, repeats: int
) -> None:
    """An outage ends after any failed write, also while failures are being saved. Every third has no order."""
    chance = random.Random(125)
    fail = AppendingTarget._fail
    for trial in range(repeats):
        folder = tmp_path / str(trial)
        file = block(folder / "out" / "ledger.csv")
        failures = iter(range(chance.randrange(1, 5), 0, -1))

        def fail_then_mend(*arguments: Any, file: Path = file, failures: Iterator[int] = failures) -> None:
            fail(*arguments)
            if next(failures) == 1:
                file.rmdir()

        monkeypatch.setattr(AppendingTarget, "_fail", fail_then_mend)
        is_ordered = trial % 3 != 2
        text = config_text("single rows" if trial % 2 else "parts", target="" if is_ordered else 'order_by = "none"')
        async with open_harness(text, folder=folder, real=["ledger"]) as bus:
            await send_rows(bus, range(ROWS))
            assert await bus.run_until_done(30), f"trial {trial}"
        written = numbers_in(file)
        assert (written if is_ordered else sorted(written)) == list(range(ROWS)), f"trial {trial}"
