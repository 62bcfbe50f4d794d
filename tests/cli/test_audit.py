"""`esb audit` on a stopped bus, on a running one, with workers, and on stores of earlier releases."""

import asyncio
import getpass
import hashlib
import json
import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.command_bus import CommandBus
from support.old_stores import create_old_schema
from support.releases import ARCHIVES_WITHOUT_CHAIN, unpack_stores
from support.store_builders import accept, opened
from support.waiting import block_until

from esb.admin.changes.other_stores import chain_retired_stores
from esb.cli.monitoring import audit
from esb.cli.monitoring.audit import format_syslog
from esb.engine.store.journal_chain import OperatorAction, log_action

CONFIG = """
esb = 2
[bus]
audit_key = "secret:audit"
[secrets]
audit = "file:audit.key"
[target.out]
file = "out/{message.id}"
[route.orders]
from = { file = "in" }
owner = "Sales"
to = ["out"]
"""
KEY = "k" * 32
SYSLOG = re.compile(
    r"<(?P<priority>\d{1,3})>1 \d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{1,6}(Z|[+-]\d\d:\d\d) [!-~]{1,255} [!-~]{1,48} "
    r'[!-~]{1,128} (?P<id>[!-~]{1,32}) (-|\[meta sequenceId="(?P<sequence>[1-9]\d{0,9})"\]) (?P<message>[ -~]+)'
)
"""The grammar of RFC 5424, for a message in ASCII."""


def add_records(folder: Path, count: int) -> None:
    async def add() -> None:
        async with opened(folder) as store:
            acts = [OperatorAction(what="pause", actor=("ann", "bob")[n % 2], why=f"Grund ü{n}") for n in range(count)]
            await store.write(lambda transaction: [log_action(transaction, act, "target out") for act in acts])

    asyncio.run(add())


def change(folder: Path, script: str) -> None:
    with closing(sqlite3.connect(folder / "esb.db")) as db:
        db.executescript(script)


def exported(bus: CommandBus, *words: str) -> list[Any]:
    output = bus.call("audit", "export", *words)
    assert output.exit_code == 0, output.output
    return [json.loads(line) for line in output.stdout.splitlines()]


@pytest.fixture
def bus(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandBus:
    monkeypatch.setattr(audit, "PAGE_RECORDS", 4)
    (tmp_path / "audit.key").write_text(KEY)
    (tmp_path / "audit.key").chmod(0o600)
    return CommandBus(tmp_path, CONFIG)


def test_verify_names_the_first_record_that_was_changed(bus: CommandBus, tmp_path: Path) -> None:
    add_records(tmp_path / "var", 5)
    assert "5 records, intact" in bus.call("audit", "verify").stdout
    change(tmp_path / "var", "UPDATE action SET why = 'x' WHERE number IN (3, 5)")
    output = bus.call("audit", "verify", "--save-head", str(tmp_path / "head.json"))
    assert (output.exit_code, output.stdout.split(": ")[-1]) == (1, "record 3 was changed\n")
    assert not (tmp_path / "head.json").exists()


@pytest.mark.slow
def test_a_signed_head_shows_a_cut_end_and_is_not_replaced_then(bus: CommandBus, tmp_path: Path) -> None:
    add_records(tmp_path / "var", 5)
    head = str(tmp_path / "head.json")
    assert bus.call("audit", "verify", "--save-head", head).exit_code == 0
    add_records(tmp_path / "var", 1)
    (tmp_path / "audit.key").write_text(f"{'n' * 32}\n{KEY}")
    assert bus.json("audit", "verify", "--head", head)["intact"]
    cut = "DELETE FROM action WHERE number > 3; REPLACE INTO action_head (rowid, number, hash) SELECT 1, number, hash"
    change(tmp_path / "var", f"{cut} FROM action WHERE number = 3")
    assert bus.call("audit", "verify").exit_code == 0
    for option in ("--save-head", "--head"):
        output = bus.call("audit", "verify", option, head)
        assert (output.exit_code, output.stdout.split(": ")[-1]) == (1, "records 4 to 5 were removed\n")


@pytest.mark.slow
def test_a_signed_head_shows_a_store_that_was_replaced(bus: CommandBus, tmp_path: Path) -> None:
    add_records(tmp_path / "var", 1)
    bus.call("audit", "verify", "--save-head", str(tmp_path / "head.json"))
    (tmp_path / "var").rename(tmp_path / "away")
    add_records(tmp_path / "var", 1)
    output = bus.call("audit", "verify", "--head", str(tmp_path / "head.json"))
    assert output.exit_code == 1 and "is in the signed head, and was not found" in output.stdout


@pytest.mark.slow
def test_a_head_counts_only_with_its_signature(bus: CommandBus, tmp_path: Path) -> None:
    add_records(tmp_path / "var", 5)
    head = tmp_path / "head.json"
    bus.call("audit", "verify", "--save-head", str(head))

    def refusal() -> tuple[int, str]:
        output = bus.call("audit", "verify", "--head", str(head))
        return output.exit_code, output.stderr.replace(str(head), "it")

    head.write_text(head.read_text().replace('"5:', '"4:'))
    assert refusal() == (1, "C871 it was changed after it was signed\n")
    (tmp_path / "audit.key").write_text("n" * 32)
    assert refusal()[0] == 1 and "which [bus] audit_key lacks" in refusal()[1]
    head.write_bytes(b"\xff")
    assert refusal()[0] == 2 and "is not a file of esb audit" in refusal()[1]
    (tmp_path / "routes.toml").write_text(CONFIG.replace('audit_key = "secret:audit"', ""))
    assert refusal()[0] == 2 and "audit_key" in refusal()[1]


@pytest.mark.slow
def test_all_stores_of_a_machine_are_listed_verified_and_exported(bus: CommandBus, tmp_path: Path) -> None:
    for folder, count in (("workers/1", 9), ("workers/2", 4), ("retired/3-17", 2)):
        add_records(tmp_path / "var" / folder, count)
    assert sorted(store["records"] for store in bus.json("audit", "verify")["stores"]) == [2, 4, 9]
    assert len({(record["store"], record["number"]) for record in exported(bus)}) == len(exported(bus)) == 15
    assert len(exported(bus, "--who", "ann")) == 8
    assert [record["number"] for record in bus.json("audit", "list", "--limit", "5")["records"]] == [9, 8, 7, 6, 5]
    assert [record["why"] for record in bus.json("audit", "list", "--text", "Ü8")["records"]] == ["Grund ü8"]
    change(tmp_path / "var/retired/3-17", "DELETE FROM action WHERE number = 1")
    assert "3-17): record 1 was removed" in bus.call("audit", "verify").stdout


@pytest.mark.slow
def test_an_export_can_be_verified_without_esb_as_the_manual_says(bus: CommandBus, tmp_path: Path) -> None:
    def hashed(*texts: str) -> str:
        return hashlib.sha256("".join(f"{len(text)}:{text}" for text in texts).encode()).hexdigest()

    add_records(tmp_path / "var", 5)
    before = "0" * 64
    for item in exported(bus):
        assert item["digest"] == hashed(item["salt"], item["object"], item["why"])
        before = hashed(before, str(item["number"]), item["time"], item["actor"], item["what"], item["digest"])
        assert item["hash"] == before
    assert before == bus.json("audit", "verify")["stores"][0]["hash"]
    lines = bus.call("audit", "export", "--format", "syslog").stdout.splitlines()
    assert [json.loads(SYSLOG.fullmatch(line)["message"]) for line in lines] == exported(bus)


@pytest.mark.parametrize(
    ("fields", "wanted"),
    [
        ({}, {"priority": "110", "id": "view-payloads", "sequence": "7"}),
        ({"what": "refused login"}, {"priority": "108"}),
        ({"at": "2026-03-01T02:10:00.000+00:00"}, {}),
        ({"host": "Büro 1", "store": ""}, {}),
        ({"host": "h" * 300, "store": "s" * 200, "what": "w" * 40}, {"id": "w" * 32}),
        ({"why": 'a\n<13>1 - - - - - - forged\r\0\x7f\u2028 "] \\'}, {}),
        ({"why": "\ufeffMüller 😀 "}, {}),
        ({"number": 2**31}, {"sequence": "1"}),
        ({"number": 0}, {"sequence": None}),
    ],
)
def test_a_syslog_line_keeps_to_the_grammar_whatever_the_record_has(fields: dict, wanted: dict) -> None:
    usual = {
        "store": "node-1",
        "host": "a",
        "number": 7,
        "at": "2026-03-01T02:10:00.123+00:00",
        "what": "view payloads",
    }
    found = SYSLOG.fullmatch(format_syslog(usual | fields))
    assert found is not None and json.loads(found["message"]) == usual | fields
    assert {name: found[name] for name in wanted} == wanted


@pytest.mark.slow
@pytest.mark.parametrize("steps", [10, 17])
def test_records_of_an_earlier_release_stay_and_join_the_chain(bus: CommandBus, tmp_path: Path, steps: int) -> None:
    (tmp_path / "var").mkdir()
    with closing(sqlite3.connect(tmp_path / "var/esb.db", isolation_level=None)) as db:
        db.execute("PRAGMA auto_vacuum = INCREMENTAL")
        create_old_schema(db, steps + 1)
        db.execute("PRAGMA journal_mode = WAL")
        db.executemany(
            "INSERT INTO action (rowid, at, actor, what, object) VALUES (?, 5, 'old', 'pause', 'x')", [[4], [9]]
        )
    assert [record["actor"] for record in exported(bus)] == ["old", "old"]
    output = bus.call("audit", "verify")
    assert output.exit_code == 1 and "of an earlier release" in output.stdout
    add_records(tmp_path / "var", 1)
    assert [(record["number"], record["actor"]) for record in exported(bus)] == [(1, "old"), (2, "old"), (3, "ann")]
    assert bus.json("audit", "verify")["intact"]


@pytest.mark.slow
@pytest.mark.parametrize("archive", ARCHIVES_WITHOUT_CHAIN, ids=lambda archive: archive.name)
def test_the_journals_that_a_release_has_written_stay_also_of_a_former_worker(
    bus: CommandBus, tmp_path: Path, archive: Path
) -> None:
    async def start() -> None:
        async with opened(tmp_path / "var/workers/1"):
            await asyncio.to_thread(chain_retired_stores, tmp_path / "var")

    def read_journals() -> list[Any]:
        return [
            [record[name] for name in ("store", "time", "actor", "what", "object", "why")] for record in exported(bus)
        ]

    stores = unpack_stores(archive, tmp_path / "old")
    for store, place in zip(stores, ("workers/1", "retired/0-1", "retired/2-1"), strict=True):
        shutil.copytree(store, tmp_path / "var" / place, ignore=shutil.ignore_patterns("home"))
    before = read_journals()
    asyncio.run(start())
    assert (read_journals(), len({store for store, *_ in before})) == (before, 3)
    assert sum(store["records"] for store in bus.json("audit", "verify")["stores"]) == len(before)


@pytest.mark.slow
def test_a_command_records_its_view_of_a_stopped_bus(bus: CommandBus, tmp_path: Path) -> None:
    async def add() -> str:
        async with opened(tmp_path / "var") as store:
            return (await accept(store, "out")).uid

    uid = asyncio.run(add())
    bus.json("status")
    bus.json("messages", "show", uid)
    assert [(item["actor"], item["what"], item["object"]) for item in exported(bus)] == [
        (getpass.getuser(), "view payloads", f"/messages/{uid}")
    ]
    assert bus.json("audit", "verify")["intact"]


@pytest.mark.slow
def test_the_chain_outlasts_the_encryption_of_its_store(bus: CommandBus, tmp_path: Path) -> None:
    def read_stored(query: str) -> list[Any]:
        with closing(sqlite3.connect(tmp_path / "var/esb.db")) as db:
            return db.execute(query).fetchall()

    (tmp_path / "in").mkdir()
    add_records(tmp_path / "var", 5)
    bus.json("audit", "verify", "--save-head", head := str(tmp_path / "head.json"))
    salts = read_stored("SELECT salt FROM action")
    (tmp_path / "routes.toml").write_text(CONFIG.replace("[bus]", '[bus]\nencrypt = "secret:audit"'))
    with bus.running():
        uid = bus.accepted("orders", "text")
        block_until(lambda: not read_stored("SELECT 1 FROM store_key WHERE NOT is_current"))
    bus.json("messages", "show", uid)
    assert bus.json("audit", "verify", "--head", head)["intact"]
    assert exported(bus)[-1]["object"] == f"/messages/{uid}"
    assert not re.search("Grund|/messages", repr(read_stored("SELECT * FROM action")))
    assert not set(salts) & set(read_stored("SELECT salt FROM action")), "with a salt the details could be guessed"
    change(tmp_path / "var", "UPDATE action SET why = substr(why, 1, length(why) - 8) || 'AAAAAAAA' WHERE number = 4")
    output = bus.call("audit", "verify")
    assert (output.exit_code, output.stdout.split(": ")[-1]) == (1, "record 4 was changed\n")


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_a_command_records_its_view_of_a_running_bus_once(bus: CommandBus, tmp_path: Path, workers: int) -> None:
    (tmp_path / "in").mkdir()
    with bus.running("--workers", str(workers)):
        uid = bus.accepted("orders", "text")
        bus.json("messages", "show", uid)
        bus.call("record", "orders", "--as-text", "-o", str(tmp_path / "recorded"))
        views = [(item["actor"], item["object"]) for item in exported(bus, "--what", "view payloads")]
        assert views == [(getpass.getuser(), f"/messages/{uid}"), (getpass.getuser(), "esb record route orders")]
        assert len(bus.json("audit", "verify", "--save-head", str(tmp_path / "head.json"))["stores"]) == workers
        assert bus.json("audit", "verify", "--head", str(tmp_path / "head.json"))["intact"]
