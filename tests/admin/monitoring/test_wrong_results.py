"""A wrong result stays a problem until the configuration is corrected or an operator acknowledges it."""

import re
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest
from support.bus_process import ESB, BusProcess, typed
from support.encryption import encrypting
from support.late_doubts import AS_PLUGIN, late_doubts  # noqa: F401
from support.waiting import until

from esb.admin.control_bus import ControlBus, create_control_bus
from esb.admin.monitoring.notice_entries import notice_information, notice_problems
from esb.admin.operation.pauses import resume
from esb.admin.request_parsing import NotFound
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.replay import read_delivered
from esb.admin.store_access import open_read_access
from esb.config.loader import load
from esb.engine.store import notice_table
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
retain = { body = "1h", journey = "1h" }
[var]
other = 1
[target.erp]
memory = "erp"
[map.m]
at = 'timestamp(body.at)'
no = 'body.no'
[steps.reading]
do = [{ read = "json" }]
[route.orders]
from = { memory = "orders" }
do = [{ use = "reading" }, { map = "m" }, { write = "json" }]
to = ["erp"]
"""
CORRECTED = CONFIG.replace("timestamp(body.at)", "string(body.at)")
WAIVER = '[[waive]]\ncode = "W481"\nat = "map.m"\ndoubt = "date-as-seconds"\nreason = "meant"\n'
WRONG = '{"at": 2026011510, "no": 1}'
RIGHT = '{"at": 1799999999, "no": 2}'


def running(folder: Path, text: str = CONFIG) -> AbstractAsyncContextManager[Harness]:
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    return open_config_harness(config, registry, folder, maintenance_s=3600)


async def send(bus: Harness, *bodies: str) -> list[str]:
    uids = [(await bus.send("orders", body)).id for body in bodies]
    await bus.settled()
    return uids


async def problems_of(bus: Harness) -> Any:
    return await notice_problems(create_control_bus(bus.bus))


def name_of(entry: Any) -> str:
    return str(entry["remedies"][-1]["fields"]["name"])


async def test_the_problem_names_its_messages_in_a_stopped_and_in_a_restarted_bus(tmp_path: Path) -> None:
    async with running(tmp_path) as bus:
        first, _, last = await send(bus, WRONG, RIGHT, WRONG)
        [problem] = await problems_of(bus)
    assert problem["messages"] == [first, last]
    with open_read_access(tmp_path / "var") as access:
        assert await notice_problems(ControlBus(bus.bus.config, access, None)) == [problem]
    async with running(tmp_path) as bus:
        assert await problems_of(bus) == [problem]
        assert await bus.bus.store.query(read_delivered, Selection(fingerprint=name_of(problem)), 10) == [1, 3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "count"),
    [
        ("tests@", "others@", 1),
        ("other = 1", "other = 2", 1),
        ("'body.no'", "'body.no + 1'", 1),
        ('memory = "erp"', 'memory = "new"', 1),
        ('to = ["erp"]', 'to = ["erp"]\nowner = "new@example.org"', 1),
        ("[var]", '[route.more]\nfrom = { memory = "more" }\nto = ["erp"]\n[var]', 1),
        ("timestamp(body.at)", "string(body.at)", 0),
        ('read = "json"', 'read = "json", types = { at = "text" }', 0),
        ("[var]", f"{WAIVER}[var]", 0),
    ],
)
@pytest.mark.parametrize("is_reloaded", [False, True])
@pytest.mark.soak(ci_step=5)
async def test_only_a_correction_ends_it(tmp_path: Path, old: str, new: str, count: int, is_reloaded: bool) -> None:
    async with running(tmp_path) as bus:
        await send(bus, WRONG)
        if is_reloaded:
            await bus.apply_config(CONFIG.replace(old, new))
            assert len(await problems_of(bus)) == count
    async with running(tmp_path, CONFIG.replace(old, new)) as bus:
        assert len(await problems_of(bus)) == count


async def test_a_change_that_did_not_help_loses_no_message(tmp_path: Path) -> None:
    async with running(tmp_path) as bus:
        uids = await send(bus, WRONG)
        await bus.apply_config(CONFIG.replace('read = "json"', 'read = "json", types = { no = "text" }'))
        uids += await send(bus, WRONG)
        assert [item["messages"] for item in await problems_of(bus)] == [uids]


async def test_an_acknowledgement_lasts_until_the_next_wrong_result(tmp_path: Path) -> None:
    async with running(tmp_path) as bus:
        await send(bus, WRONG)
        [problem] = await problems_of(bus)
        request: Any = {"scope": "notice", "name": name_of(problem)}
        await resume(create_control_bus(bus.bus), request)
        assert await problems_of(bus) == []
        with pytest.raises(NotFound):
            await resume(create_control_bus(bus.bus), request)
        uids = await send(bus, WRONG)
        assert [item["messages"] for item in await problems_of(bus)] == [uids]


@pytest.mark.parametrize(("text", "count"), [(CONFIG, 1), (CORRECTED, 0)], ids=["open", "corrected"])
async def test_retention_deletes_only_a_corrected_notice(tmp_path: Path, text: str, count: int) -> None:
    async with running(tmp_path) as bus:
        await send(bus, WRONG)
        await bus.apply_config(text)
        await bus.bus.maintenance.run_once()
        assert len(await notice_information(create_control_bus(bus.bus))) == 1 - count
        await bus.advance(4 * 3600)
        assert len(await bus.bus.store.query(notice_table.read_notices)) == len(await problems_of(bus)) == count


async def test_a_quarantined_or_waived_message_leaves_no_lasting_problem(tmp_path: Path) -> None:
    failing = CONFIG.replace("'body.no'", "'int(body.no)'")
    async with running(tmp_path, failing + WAIVER) as bus:
        await send(bus, WRONG)
        await bus.apply_config(failing)
        await send(bus, '{"at": 2026011510, "no": "x"}')
    async with running(tmp_path, failing) as bus:
        assert await problems_of(bus) == []


async def test_stored_information_of_an_earlier_release_is_no_problem(tmp_path: Path) -> None:
    async with running(tmp_path) as bus:
        await send(bus, WRONG)
        await bus.bus.store.write(lambda transaction: transaction.db.execute("UPDATE notice SET settings = ''").close())
    async with running(tmp_path) as bus:
        assert await problems_of(bus) == []
        [note] = await notice_information(create_control_bus(bus.bus))
        assert note["remedies"][1]["command"].startswith("esb messages replay --group")


async def test_the_named_messages_are_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notice_table, "MAX_NAMED_MESSAGES", 2)
    async with running(tmp_path) as bus:
        uids = await send(bus, WRONG, WRONG, WRONG)
        assert [item["messages"] for item in await problems_of(bus)] == [uids[:2]]


@pytest.mark.slow
@pytest.mark.parametrize("size", [pytest.param("", marks=pytest.mark.soak), ", size = 50"])
async def test_after_a_kill_the_shown_commands_repair_the_rows_in_encrypted_workers(tmp_path: Path, size: str) -> None:
    text = CONFIG.replace('memory = "erp"', 'file = "out"\nname = "rows.jsonl"\nappend = true')
    text = text.replace('memory = "orders" }', 'file = "in", settled = "100ms", every = "100ms" }\nonce_for = "12h"')
    text = text.replace("[defaults]", '[bus]\nplugins = "plugins"\n[defaults]')
    text = encrypting(text.replace("{ map =", f'{{ split = "body.rows"{size} }}, {{ map ='), tmp_path)
    rows = f'{{"rows": [{RIGHT}, {WRONG}, {WRONG}]}}'
    write_config(tmp_path, text, {"in/a.json": rows, "plugins/late.py": AS_PLUGIN})
    bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])

    def read_sent() -> list[str]:
        return [line for file in tmp_path.glob("out/*.jsonl") for line in file.read_text().splitlines()]

    async with BusProcess(tmp_path).running():
        await until(lambda: len(read_sent()) == 3)
    _, shown = await typed(tmp_path, "status")
    assert ". It affects 2 messages: " in shown
    replay, acknowledge = re.findall(r"(?:Process again|Acknowledge): esb ([^.\n]+)", shown)
    write_config(tmp_path, text.replace("timestamp(body.at)", "string(body.at)"), {})
    async with bus.running():
        code, shown = await typed(tmp_path, "status", "--all", "--fail-if-any")
        assert code == 0 and replay in shown, shown
        code, shown = await typed(tmp_path, *replay.split())
        assert sum("2026011510" in sent for sent in read_sent()) == 2, shown
        code, shown = await typed(tmp_path, *acknowledge.split())
        assert code == 0 and "!" not in shown, shown
        assert (await bus.ask("/status"))[1]["information"] == []
        assert "acknowledge" in (await typed(tmp_path, "actions"))[1]
        assert bus.stop() == 0
