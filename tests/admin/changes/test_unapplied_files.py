"""A changed file is never unseen: not while it waits, not at a start, and not with `reload = "watch"`."""

import os
import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.command_bus import CommandBus
from support.page_bus import open_page_bus
from support.page_client import read_page
from support.waiting import block_until

from esb.admin.changes import applying as config_versions
from esb.admin.changes import unapplied_files
from esb.admin.changes.applying import RELOAD_BY_BUS, apply, begin, load_config, reload
from esb.admin.changes.unapplied_files import describe_unapplied
from esb.admin.store.config_history import requested_plan
from esb.config.locations import rejection_reason
from esb.errors import ConfigError

CONFIG = """
esb = 2
[defaults]
owner = "ops"
[lookup.plants]
csv = "plants.csv"
key = "code"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { enrich = "plants", with = "{body.code}", into = "body.plant" }, { write = "json" }]
to = ["erp"]
"""
WATCHED = CONFIG + '[bus]\nreload = "watch"\n'
TABLE, ROWS = "lookups/plants.csv", "code,plant\na,1\nb,2\nc,3\n"


@pytest.mark.slow
async def test_a_changed_table_is_a_problem_until_it_is_applied(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, {TABLE: ROWS}) as page:
        bus = page.harness.bus
        assert await describe_unapplied(bus) == ""
        (tmp_path / TABLE).write_text(ROWS + "d,4\n")
        os.utime(tmp_path / TABLE, (time.time() - 7300,) * 2)
        for path in ("/status", "/"):
            assert f"{TABLE} changed 2 h ago and is not applied" in await read_page(bus, path)
        await reload(bus)
        assert "not applied" not in await read_page(bus, "/status")


async def test_the_status_reads_a_lookup_once_for_each_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    compare = Mock(wraps=unapplied_files.differs_from_disk)
    monkeypatch.setattr(unapplied_files, "differs_from_disk", compare)
    monkeypatch.setattr(unapplied_files, "FILE_TIME_STEP_S", 0.0)
    async with open_page_bus(tmp_path, CONFIG, {TABLE: ROWS}) as page:
        assert [await describe_unapplied(page.harness.bus) for _ in range(2)] == ["", ""]
        (tmp_path / TABLE).write_text(ROWS + "d,4\n")
        assert [TABLE in await describe_unapplied(page.harness.bus) for _ in range(2)] == [True, True]
    assert compare.call_count == 2


@pytest.mark.slow
async def test_a_start_logs_the_changed_files(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    for rows in (ROWS, ROWS.replace("b,2", "b,7")):
        async with open_page_bus(tmp_path, CONFIG, {TABLE: rows}) as page:
            await begin(page.harness.bus)
    assert caplog.text.count(f"{TABLE} differs from line 3 (1 line new, 1 removed)") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rows", "reason"),
    [("code,plant\n", "would lose 3 of 3 rows"), (ROWS.replace("a,1\n", ""), "1 of the last 1 messages would fail")],
)
async def test_a_harmful_change_is_held_back(tmp_path: Path, rows: str, reason: str) -> None:
    async with open_page_bus(tmp_path, WATCHED, {TABLE: ROWS}) as page:
        bus = page.harness.bus
        await page.harness.send("orders", '{"code": "a"}')
        (tmp_path / TABLE).write_text(rows)
        with pytest.raises(ConfigError, match=reason):
            await reload(bus)
        assert len(bus.config.lookups["plants"].rows) == 3
        assert reason in await read_page(bus, "/status")
        assert reason in rejection_reason(bus.config.file)
        (tmp_path / TABLE).write_text(ROWS.replace("c,3\n", ""))
        await reload(bus)
        assert len(bus.config.lookups["plants"].rows) == 2


ROUTED = '[route.r]\nfrom = { memory = "r" }\ncases = { table = "t.csv", on = \'"c"\', otherwise = "park" }'
CASES = "key,to\na,erp\nb,erp\nc,erp\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("section", "rows"),
    [
        (ROUTED, CASES),
        ('[decision.d]\ncsv = "t.csv"\nwhen = { code = "body.code" }', ROWS),
        (
            '[target.t]\nmemory = "t"\nwindow = "Mon-Fri 08:00-17:00"\nexcept = "t.csv"',
            "# closed\n2030-01-01\n2030-01-02\n2030-01-03\n",
        ),
    ],
)
async def test_no_kind_of_table_loses_most_rows_unseen(tmp_path: Path, section: str, rows: str) -> None:
    async with open_page_bus(tmp_path, WATCHED + section, {TABLE: ROWS, "lookups/t.csv": rows}) as page:
        (tmp_path / "lookups/t.csv").write_text("\n".join(rows.splitlines()[:2]))
        with pytest.raises(ConfigError, match="would lose 2 of 3 rows"):
            await reload(page.harness.bus)


@pytest.mark.slow
async def test_a_change_that_would_park_messages_is_held_back(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, WATCHED + ROUTED, {TABLE: ROWS, "lookups/t.csv": CASES}) as page:
        await page.harness.send("r", "{}")
        (tmp_path / "lookups/t.csv").write_text(CASES.replace("c,erp\n", ""))
        with pytest.raises(ConfigError, match="would fail"):
            await reload(page.harness.bus)


async def test_a_change_that_a_person_applies_meanwhile_is_not_held_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def apply_meanwhile(*_: object) -> list[str]:
        await apply(bus, requested_plan(bus.config, (await load_config(bus))[0], {}).hash, {}, RELOAD_BY_BUS)
        return ["a message would fail"]

    monkeypatch.setattr(config_versions, "list_risks", apply_meanwhile)
    async with open_page_bus(tmp_path, WATCHED, {TABLE: ROWS}) as page:
        bus = page.harness.bus
        (tmp_path / TABLE).write_text(ROWS + "d,4\n")
        await reload(bus)
        assert rejection_reason(bus.config.file) == ""


async def test_a_changed_file_beside_an_included_one_is_a_problem(tmp_path: Path) -> None:
    files = {TABLE: ROWS, "part/a.toml": "", "part/maps/letter.txt": "Dear"}
    async with open_page_bus(tmp_path, 'include = ["part/a.toml"]' + CONFIG, files) as page:
        (tmp_path / "part/maps/letter.txt").write_text("Hello")
        assert await describe_unapplied(page.harness.bus) == "part/maps/letter.txt changed just now and is not applied"


@pytest.mark.slow
def test_workers_hold_a_change_back_also_after_a_restart(tmp_path: Path) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / TABLE).write_text(ROWS)
    bus = CommandBus(tmp_path, WATCHED)
    with bus.running("--workers", "2"):
        (tmp_path / TABLE).write_text("code,plant\n")
        block_until(lambda: rejection_reason(tmp_path / "routes.toml"))
    with bus.running("--workers", "2"):
        assert "would lose 3 of 3 rows" in bus.call("status").output
        assert bus.call("apply", "--yes").exit_code == 0
        assert "held back" not in bus.call("status").output
    assert rejection_reason(tmp_path / "routes.toml") == ""
