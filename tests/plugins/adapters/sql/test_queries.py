"""A query for each message: steps and senders get the rows of an SQL target, and a change takes effect once."""

import asyncio
import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.message_outcomes import balanced, fate
from support.servers.databases import Server, sqlite_file
from support.small_configs import HEAD, lint_messages, registry
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import open_replanner
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

INSERT = 'statement = "INSERT INTO t (name) VALUES (:name) RETURNING id"\nrows = "one"'
SELECT = 'statement = "SELECT id FROM t WHERE name = :name"'
ONCE = f'{INSERT}\nid_table = "ids"\nid_column = "id"\nresponse_column = "response"'
ENRICH = '{ enrich = "db", with = "{body.name}", into = "body.row" }'
FAILS = """{ set = { "body.x" = 'body.absent' } }"""


@pytest.fixture
def db(tmp_path: Path) -> Server:
    server = sqlite_file(tmp_path / "shop.db")
    server.run("CREATE TABLE t (id integer PRIMARY KEY, name text); CREATE TABLE ids (id text UNIQUE, response text)")
    return server


def config(db: Server, target: str, steps: str) -> str:
    return f"""{HEAD}[target.db]
sql = "{db.url}"
{target}
[target.out]
memory = "out"
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {steps}, {{ write = "json" }}]
to = ["out"]
"""


async def sent(bus: Harness) -> str:
    uid = (await bus.send("r", '{"name": "a"}')).id
    await bus.settled()
    return uid


async def release(bus: Harness) -> None:
    await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
    bus.bus.outbound.wake()
    await bus.settled()


def got(bus: Harness) -> list[Any]:
    return [json.loads(body) for body in bus.targets["out"].bodies]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "row"),
    [
        (ENRICH, {"id": 1}),
        ("""{ ask = ["db"], with = "{ {'name': body.name} }", into = "body.row" }""", {"db": {"id": 1}}),
        ('{ saga = [{ ask = "db", with = "{body.name}" }], into = "body.row" }', {"db": {"id": 1}}),
    ],
)
async def test_each_step_that_asks_gets_the_rows(db: Server, step: str, row: Any) -> None:
    async with open_harness(config(db, ONCE, step), real=["db"]) as bus:
        await sent(bus)
        assert got(bus) == [{"name": "a", "row": row}]


async def test_a_waiting_sender_gets_the_rows(db: Server) -> None:
    text = f'{HEAD}[target.db]\nsql = "{db.url}"\n{ONCE}\n[route.r]\nfrom = {{ memory = "in", reply = "from:db" }}\nto = ["db"]'
    async with open_harness(text, real=["db"]) as bus:
        reply = (await asyncio.wait_for(bus.send("r", '{"name": "a"}'), 30)).reply
        assert reply is not None and (reply.status, reply.body) == (200, b'{"id":1}')


async def test_a_released_message_runs_its_query_again(db: Server) -> None:
    async with open_harness(config(db, f'{SELECT}\nrows = "one"', ENRICH), real=["db"]) as bus:
        assert (await fate(bus, await sent(bus)))[0] == "quarantined"
        db.run("INSERT INTO t VALUES (7, 'a')")
        await release(bus)
        assert got(bus) == [{"name": "a", "row": {"id": 7}}]


@pytest.mark.slow
@pytest.mark.parametrize("target", [INSERT, ONCE], ids=["alone", "with id_table"])
async def test_a_released_message_repeats_no_insert_even_if_its_steps_have_moved(db: Server, target: str) -> None:
    second = ENRICH.replace("body.row", "body.other")
    async with open_harness(config(db, target, f"{ENRICH}, {second}, {FAILS}"), real=["db"]) as bus:
        uid = await sent(bus)
        await release(bus)
        assert (await fate(bus, uid))[0] == "quarantined"
        await bus.apply_config(config(db, target, f"""{{ set = {{ "body.name" = '"b"' }} }}, {ENRICH}, {second}"""))
        await release(bus)
        assert "would now be different" in (await fate(bus, uid))[1]
        await release_held(create_control_bus(bus.bus), {"kind": "quarantine", "ids": [uid], "choice": "keep-answers"})
        await bus.settled()
        assert got(bus) == [{"name": "b", "row": {"id": 1}, "other": {"id": 2}}]
        assert await balanced(bus)
    assert db.run("SELECT * FROM t") == ["1|a", "2|a"]


@pytest.mark.slow
async def test_a_request_whose_outcome_stayed_unknown_has_the_same_id_after_a_release(db: Server) -> None:
    step = '{ ask = ["db"], with = "{body.name}", timeout = "5s", into = "body.row" }'
    async with open_harness(config(db, ONCE, step)) as bus:
        bus.targets["db"].answer("timeout for 10s")
        uid = await sent(bus)
        await bus.advance(20)
        assert (await fate(bus, uid))[0] == "quarantined"
        await release(bus)
        assert bus.targets["db"].taken and {item.id for item in bus.targets["db"].received} == {f"{uid}.db.q1"}


@pytest.mark.slow
async def test_an_insert_whose_outcome_the_store_has_lost_is_not_repeated(db: Server, tmp_path: Path) -> None:
    """A store from before the request is what a kill between the two commits leaves."""
    loaded, clock = load(write_config(tmp_path, config(db, ONCE, ENRICH), {}), registry()), VirtualClock()
    async with open_config_harness(loaded, registry(), tmp_path / "first", clock=clock) as bus:
        bus.targets["db"].answer("down")
        await sent(bus)
    shutil.copytree(tmp_path / "first", tmp_path / "second")
    for folder in ("first", "second"):
        async with open_config_harness(loaded, registry(), tmp_path / folder, clock=clock, real=["db"]) as bus:
            await bus.advance(60)
            await until(lambda bus=bus: got(bus))
            assert got(bus) == [{"name": "a", "row": {"id": 1}}]
    assert db.run("SELECT * FROM t") == ["1|a"]


async def test_a_dry_run_runs_no_statement(db: Server) -> None:
    async with open_harness(config(db, ONCE, ENRICH), real=["db"]) as bus:
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun:
            result = await explain(rerun, example_message("r", b'{"name": "a"}', {}, 0.0))
        assert (result.state, result.reason) == ("unknown", "the reply of db")
    assert db.run("SELECT * FROM t") == []


@pytest.mark.parametrize(
    ("target", "step", "codes"),
    [
        (SELECT, ENRICH, []),
        (ONCE, ENRICH, []),
        (INSERT, ENRICH, ["W302"]),
        ('table = "t"\nid_column = "id"', ENRICH, ["E820"]),
        ('table = "t"\nid_column = "id"', ENRICH.replace(" }", ', miss = "null" }'), ["W820"]),
        ('table = "t"\nid_column = "id"', '{ saga = [{ ask = "db" }] }', []),
        (f'{INSERT}\nid_table = "ids"\nid_column = "id"', '{ ask = ["db"], into = "body.row" }', ["E820"]),
        ("""statement = "UPDATE t SET name = 'RETURNING' WHERE id = :id" """, ENRICH, ["W302", "E820"]),
    ],
)
def test_the_check_knows_whether_a_target_responds(db: Server, target: str, step: str, codes: list[str]) -> None:
    lines = lint_messages(config(db, target, step))
    assert [word for line in lines for word in line.split()[:3] if word[1:].isdigit()] == codes
