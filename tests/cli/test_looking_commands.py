"""On a stopped bus a command that only looks changes nothing, and no command confirms a jump of the clock."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import click
import pytest
from support.command_bus import CommandBus
from support.order_bus import rewrite_in_version
from support.subject_bus import open_subject_bus, send, small

from esb import Rejected
from esb.cli import esb
from esb.clock import SystemClock
from esb.engine.store.startup import _clock_jump

CONFIG = small()
LOOKING = [
    "account", "acks", "actions", "alerts", "audit export", "audit list", "audit verify", "canary status", "check",
    "compare", "counters", "doctor", "evidence ID proof", "explain ID", "history", "messages", "messages search 4711", "messages show ID",
    "messages show ID --unmask --why audit", "messages replay ID --diff", "messages replay --route orders --target erp --diff",
    "nodes", "plan", "quality", "record erp", "replays list", "replays show x", "report", "sources", "status",
    "subject export customer=4711", "subject export customer=4711 --unmask --why access", "subject find customer=4711",
    "subject holds", "tables", "tables download x.csv x.xlsx", "tables export copy", "tables history x.csv",
    "tables missing x.csv", "tables review x", "tables show x.csv", "top --once", "topics", "trace ID", "waiting",
    "waiting replay erp --diff", "held",
    *(f"held {verb}" for verb in ("export ID", "list", "show ID", "replay --all --diff")),
]  # fmt: skip
CHANGING = [
    "acks close --target erp --reason x", "apply --yes", "approve x", "backup saved", "canary promote", "canary start",
    "canary undo --why x", "counters confirm --reason x", "counters set x 1 --reason x", "drain", "nodes forget x",
    "now erp", "pause target erp --reason x", "quality agree orders", "reclaim erp", "replays stop x", "resume clock",
    "rollback", "sources reset orders", "subject erase customer=1 --yes", "subject keys customer",
    "subject hold customer=1 --name case --reason x", "subject release case --reason x", "tables apply x --why x",
    "tables approve x", "tables discard x", "tables edit x.csv a=b", "tables merge x", "tables reject x --why x",
    "tables accept x.csv", "tables restore x.csv",
    "tables replay x.csv x", "tables undo x.csv x", "tables update x.csv x", "tables upload x.csv routes.toml",
    "topics replay x --from 2026-03-01", "waiting now erp", "restore saved",
    *(f"held {verb}" for verb in ("edit ID routes.toml", "release ID", "discard ID --reason x")),
    "held waive ID --rule x --why x",
]  # fmt: skip
WITHOUT_STORE = {
    "catalog", "consent", "contracts", "convert", "docs", "eval", "fmt", "graph", "help", "init", "key", "library",
    "lookups", "mock", "new", "plugin", "render", "schemas", "secrets", "test", "user", "workbench",
}  # fmt: skip
NEEDING_A_BUS = {"alerts test", "page", "probe", "run", "send", "sources run", "tail"}


def list_commands(group=esb, before=""):
    context = click.Context(group)
    for name in set(group.list_commands(context)) - (set() if before else WITHOUT_STORE):
        command = group.get_command(context, name)
        is_group = isinstance(command, click.Group)
        yield from [before + name] * (not is_group or command.invoke_without_command)
        yield from list_commands(command, f"{before}{name} ") if is_group else ()


def test_each_command_is_listed_as_looking_or_changing():
    lines = [*LOOKING, *CHANGING, *NEEDING_A_BUS]
    assert [name for name in list_commands() if not any(f"{line} ".startswith(f"{name} ") for line in lines)] == []


@pytest.fixture
def stopped(tmp_path, monkeypatch, request):
    """A bus with a dead letter, which last ran long ago by a clock of its own, and the id of that message."""

    async def fill():
        async with open_subject_bus(tmp_path, CONFIG, {}) as bus:
            bus.targets["erp"].answer(Rejected("no"))
            uid = await send(bus, "ann", customer="4711")
            await bus.settled()
            return uid

    monkeypatch.chdir(tmp_path)
    uid, bus = asyncio.run(fill()), CommandBus(tmp_path, CONFIG)
    if getattr(request, "param", ""):
        with bus.running():  # a difference is shown only to a configuration that has run
            pass
    with closing(sqlite3.connect("var/esb.db")) as db, db:
        db.execute("UPDATE node SET seen = 1000, boot = NULL")
        db.execute("DELETE FROM pause")
    return bus, uid


def read_store():
    """All rows but those of the journal, which records each view of payloads."""
    with closing(sqlite3.connect("var/esb.db")) as db:
        return [line for line in db.iterdump() if not line.startswith('INSERT INTO "action')]


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["has run"], indirect=True)
def test_no_looking_command_changes_the_store(stopped):
    (bus, uid), before, changing = stopped, read_store(), []
    for line in LOOKING:
        result = bus.call(*line.replace("ID", uid).split())
        assert "Usage:" not in result.output and isinstance(result.exception, SystemExit | None), (line, result.output)
        assert result.exit_code == 0 or not line.startswith(("subject", "dead")), (line, result.output)
        changing += [line] * (read_store() != before)
        before = read_store()
    assert changing == []
    assert "find subject" in bus.call("audit", "list").stdout


@pytest.mark.slow
def test_no_command_confirms_the_time(stopped):
    bus, uid = stopped
    shutil.copy("var/esb.db", "first.db")
    for line in CHANGING:
        shutil.copyfile("first.db", "var/esb.db")
        result = bus.call(*line.replace("ID", uid).split())
        assert "Usage:" not in result.output, (line, result.output)
        with closing(sqlite3.connect("var/esb.db")) as db:
            assert (
                _clock_jump(db, SystemClock()) or db.execute("SELECT 1 FROM pause WHERE scope = 'clock'").fetchone()
            ), line


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["has run"], indirect=True)
def test_looking_leaves_the_store_of_an_earlier_release_to_that_release(stopped):
    bus, uid = stopped
    rewrite_in_version(Path("var/esb.db"), 19)
    before = read_store()
    for line in ("subject find customer=4711", "subject export customer=4711", f"held replay {uid} --diff"):
        result = bus.call(*line.split())
        assert (result.exit_code, read_store() == before) == (0, True), (line, result.output)
        assert not line.startswith("subject") or (uid in result.stdout and "not recorded" in result.stderr)


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["has run"], indirect=True)
def test_each_looking_command_finds_its_tables_in_the_store_of_an_earlier_release(stopped):
    bus, uid = stopped
    rewrite_in_version(Path("var/esb.db"), 19)
    shutil.copy("var/esb.db", "first.db")
    outputs = {}
    for line in LOOKING:
        shutil.copyfile("first.db", "var/esb.db")
        outputs[line] = bus.call(*line.replace("ID", uid).split()).output
    assert [line for line, text in outputs.items() if "no such table" in text or "no such column" in text] == []
