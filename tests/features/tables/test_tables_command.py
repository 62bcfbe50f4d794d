"""`esb tables` at a running bus."""

import asyncio
import errno
from collections.abc import Iterator
from pathlib import Path

import pytest
from aiohttp import web
from support.command_bus import CommandBus
from support.page_bus import open_page_bus
from support.table_shop import FILES, PARTNERS, shop_config, write_tables

from esb.config.durable_write import write_whole
from esb.features.tables import changes

pytestmark = pytest.mark.slow


@pytest.fixture
def bus(tmp_path: Path) -> Iterator[CommandBus]:
    write_tables(tmp_path)
    made = CommandBus(tmp_path, shop_config())
    with made.running():
        yield made


def run(bus: CommandBus, line: str, code: int = 0) -> str:
    result = bus.call("tables", *line.split())
    assert result.exit_code == code, result.output
    return result.output


def draft_of(bus: CommandBus, line: str) -> str:
    return bus.json("tables", *line.split())["draft"]["id"]


def test_a_row_is_changed_reviewed_applied_and_undone(bus: CommandBus) -> None:
    file = bus.folder / "lookups/partners.csv"
    bus.accepted("returns", '{"id": 7, "partner": "acme"}')
    bus.accepted("returns", '{"id": 8, "partner": "dora"}')
    assert "partners.csv\trouting\t3\treturns\tedith emil" in run(bus, "")
    assert "next: esb tables show p" in run(bus, "")
    assert run(bus, "show partners.csv BOLT").startswith("2\tbolt\tBolt\twms")
    assert "key=dora\t1\torder 8" in run(bus, "missing partners.csv")
    draft = draft_of(bus, "edit partners.csv key=acme to=wms")
    assert "error: partners.csv, row 4, to:" in run(bus, f"edit partners.csv --draft {draft} --add key=x to=wsm", 1)
    run(bus, f"edit partners.csv --draft {draft} --row 4 --remove to=erp", 2)
    run(bus, f"edit partners.csv --draft {draft} --row 4 --remove")
    assert "would go to wms, not to erp\n  order 7" in run(bus, f"apply {draft} --why moved", 2)
    assert "C940" in run(bus, f"apply {draft} --why moved --revision 1 --yes", 1)
    assert file.read_text() == PARTNERS
    change = bus.json("tables", "apply", draft, "--why", "moved", "--yes")["change"]
    assert file.read_text() == PARTNERS.replace("Acme,erp", "Acme,wms")
    assert 'to "erp" -> "wms"' in run(bus, "history partners.csv")
    assert "would be different: 0" in run(bus, f"replay partners.csv {change} --dry-run")
    seen = bus.json("tables", "replay", "partners.csv", change, "--dry-run")
    guard = ("--configuration", seen["configuration"][:12])
    assert bus.json("tables", "update", "partners.csv", change, *guard)["count"] == 0
    assert bus.json("tables", "replay", "partners.csv", change, *guard, "--seen", seen["seen"])["count"] == 0
    for verb in ("update", "replay"):
        assert "has changed since" in run(bus, f"{verb} partners.csv {change} --configuration 000000000000", 1)
    printed = run(bus, f"apply {draft_of(bus, f'undo partners.csv {change}')} --why back --yes")
    assert "done: new messages use the new rows" in printed and "next:" not in printed
    hint = printed.partition("were the old rows a mistake?")[2].splitlines()[1]
    assert bus.json(*hint.split()[1:])["compared"] == 0
    assert file.read_text() == PARTNERS


def test_an_edit_leads_to_the_deliveries_that_wait_with_old_values(bus: CommandBus) -> None:
    bus.json("pause", "target", "erp", "--why", "upkeep")
    bus.accepted("returns", '{"id": 8, "partner": "acme"}')
    draft = draft_of(bus, "edit partners.csv key=acme to=wms")
    printed = run(bus, f"apply {draft} --why moved --yes")
    assert "with old values: 1" in run(bus, printed.partition("next: esb tables")[2]), printed


def test_a_workbook_is_uploaded_merged_submitted_and_withdrawn(bus: CommandBus) -> None:
    first, book = draft_of(bus, "edit plants.csv --row 2 plant=1100"), bus.folder / "mine.xlsx"
    run(bus, f"download plants.csv {book} --draft {first}")
    assert "exists" in run(bus, f"download plants.csv {book}", 1)
    run(bus, f"discard {first}")
    draft, file = draft_of(bus, f"upload plants.csv {book}"), bus.folder / "lookups/plants.csv"
    file.write_bytes(file.read_bytes().replace(b"9999", b"1300"))
    assert 'draft "1100", other "1300"' in run(bus, f"review {draft}", 1)
    run(bus, f"merge {draft} --prefer draft")
    assert bus.json("tables", "apply", draft, "--why", "moved", "--yes")["state"] == "submitted"
    run(bus, f"approve {draft} --yes", 1)
    assert bus.json("tables", "reject", draft)["state"] == "open"
    assert "nothing to export" in run(bus, "export")


async def test_export_writes_a_change_of_a_read_only_folder_and_overwrites_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_outside_lookups(path: Path, content: bytes) -> None:
        if path.parent.name == "lookups":  # root may write into any folder
            raise OSError(errno.EROFS, "Read-only file system")
        write_whole(path, content)

    def change_and_export(bus: CommandBus) -> None:
        draft = draft_of(bus, "edit partners.csv key=acme to=wms")
        assert "exports the table" in run(bus, f"apply {draft} --why moved --yes")
        file, changed = tmp_path / "lookups/partners.csv", PARTNERS.replace("Acme,erp", "Acme,wms")
        run(bus, f"export {tmp_path / 'copy'}")
        assert (file.read_text(), (tmp_path / "copy/lookups/partners.csv").read_text()) == (PARTNERS, changed)
        (tmp_path / "copy/lookups/partners.csv").write_text(PARTNERS + "emma,Emma,erp,\n")
        assert "has another change" in run(bus, f"export {tmp_path / 'copy'}", 1)
        file.write_text(PARTNERS + "dora,Dora,erp,\n")
        assert "has another change" in run(bus, "export", 1)
        file.write_text(PARTNERS)
        run(bus, "export")
        assert file.read_text() == changed

    monkeypatch.setattr(changes, "write_whole", write_outside_lookups)
    config = shop_config().partition("\n[user.")[0].replace('["edith"]', "[]")
    config = config.replace('["anna"]', "[]").replace('["edith", "emil"]', "[]")
    async with open_page_bus(tmp_path, config, FILES) as running:
        await web.UnixSite(running.client.server.runner, tmp_path / "var" / "admin.sock").start()
        await asyncio.to_thread(change_and_export, CommandBus(tmp_path, config))
    (tmp_path / "lookups/partners.csv").write_text(PARTNERS)
    await asyncio.to_thread(run, CommandBus(tmp_path, config), "export")
    assert "Acme,wms" in (tmp_path / "lookups/partners.csv").read_text()
