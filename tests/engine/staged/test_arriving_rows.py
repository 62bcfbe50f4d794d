"""The rows of a split join their group in the commit that stores them, with the results of rows that are read again."""

import json
import sqlite3
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support import held_items
from support.subject_bus import BEGIN, call, files_with, finish, open_subject_bus

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.routing.plan_context import decode_decisions
from esb.engine.staged import aggregation_state, aggregator, arriving_rows, part_reader
from esb.engine.staged.group_header import GroupHeader
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.ages import inherit_newest_age
from esb.engine.store.parts.dividing import divide
from esb.engine.store.staged.aggregates import read_open_groups
from esb.message.ids import NumberedUids
from esb.testing.harness import Harness, open_harness

ACTION = OperatorAction(what="repair", why="test")
COUNT = 30
WHOLE = '{ gather = "split" }'
PATHS = {"csv": "rows", "json": "body.rows", "xml": "body.all.row"}
ROWS = """SELECT m.trace, m.part, m.last, m.stage, m.state, m.cause, m.open, m.closed_at IS NULL, m.keys, b.data,
replace(m.reason, m.gathered_into, ''), (SELECT count(*) FROM message g WHERE g.uid = m.gathered_into)
FROM message m JOIN body b ON b.id = m.body WHERE m.made = 'part' ORDER BY m.id"""


def config(format: str = "csv", step: str = WHOLE) -> str:
    return f"""{BEGIN}[target.erp]
file = "out"
name = "all.jsonl"
append = true
[route.r]
from = {{ memory = "r" }}
do = [
  {{ read = "{format}" }}, {{ split = "{PATHS[format]}", keys = {{ customer = "{{body.customer}}" }} }},
  {{ keep = 'body.n != "5"', reason = "none" }}, {{ set = {{ "body.n" = "int(body.n)" }} }}, {step}, {{ write = "json" }},
]
to = ["erp"]
"""


def file_of(format: str = "csv", bad: int = 0) -> str:
    rows = [(f"Qz{n}z", "x" if n == bad else str(n)) for n in range(1, COUNT + 1)]
    if format == "json":
        return json.dumps({"rows": [{"customer": name, "n": n} for name, n in rows]})
    if format == "xml":
        return f"<all>{''.join(f'<row><customer>{name}</customer><n>{n}</n></row>' for name, n in rows)}</all>"
    return "customer,n\n" + "".join(f"{name},{n}\n" for name, n in rows)


def numbers_sent(bus: Harness) -> list[list[int]]:
    return [[row["n"] for row in json.loads(body)] for body in bus.targets["erp"].bodies]


def all_but(*missing: int) -> list[int]:
    return [n for n in range(1, COUNT + 1) if n not in (5, *missing)]


def select(db: sqlite3.Connection, query: str) -> list[Any]:
    return db.execute(query).fetchall()


async def ask(bus: Harness, uid: str) -> Any:
    return await find_endpoint("GET", "/messages/{id}").run(create_control_bus(bus.bus), {"id": uid})


async def load(bus: Harness, text: str) -> str:
    accepted = await bus.send("r", text)
    await bus.settled()
    return accepted.id


async def repair(bus: Harness, text: str) -> None:
    [held] = await held_items.found(bus.bus.store, "quarantine")
    await held_items.edit(bus.bus.store, held.id, text.encode(), ACTION)
    await held_items.release(bus.bus.store, "quarantine", Selection(ids=(held.id,)), ACTION)
    bus.bus.outbound.wake()
    await bus.settled()


async def observe(format: str, step: str, bad: int) -> list[Any]:
    """Returns all that an operator and the target can see of a file, also after the timeout of its groups."""
    async with open_harness(config(format, step)) as bus:
        store = bus.bus.store
        uid = await load(bus, file_of(format, bad))
        seen = [(await ask(bus, uid))["rows"], [(it.rounds, it.held) for it in await store.query(read_open_groups)]]
        await bus.advance(61)
        for (part,) in await store.query(select, "SELECT message FROM joined"):
            await store.write(partial(divide, message=part))
        assert (await store.query(check_accounting_now)).balanced
        rows = [(decode_decisions(trace), cells) for trace, *cells in await store.query(select, ROWS)]
        return [*seen, sorted(bus.targets["erp"].bodies), rows]


@pytest.mark.parametrize(
    ("format", "step", "bad"),
    [
        ("csv", WHOLE, 0),
        ("json", WHOLE, 14),
        ("xml", '{ gather = "split", whole = false }', 14),
        ("csv", '{ gather = "split", if = "body.n != 20" }', 0),
        ("csv", '{ gather = "{body.n % 2}", until = { count = "4", idle = "1m" } }', 14),
        ("json", '{ gather = "{body.n % 2}", until = { when = "size(group) == 9", idle = "1m" }, late = "drop" }', 0),
        ("csv", '{ resequence = "{body.n}", gap = "1m" }', 0),
    ],
)
@pytest.mark.soak(ci_step=2)
async def test_rows_that_join_at_once_end_like_those_from_the_store(
    monkeypatch: pytest.MonkeyPatch, format: str, step: str, bad: int
) -> None:
    monkeypatch.setattr(part_reader, "MAX_CHUNK_PARTS", 17)
    with monkeypatch.context() as patch:
        patch.setattr(aggregator, "find_arrival", lambda *arguments: pytest.fail("a row was read again"))
        at_once = await observe(format, step, bad)
    monkeypatch.setattr(arriving_rows, "MIN_PART_ROWS", COUNT + 1)
    assert at_once == await observe(format, step, bad)
    assert len(at_once[-1]) == COUNT


async def test_a_bad_row_is_held_alone_and_joins_the_rows_that_are_stored_together() -> None:
    async with open_harness(config()) as bus:
        store = bus.bus.store
        uid = await load(bus, file_of(bad=14))
        assert await store.query(select, "SELECT rows FROM joined") == [(COUNT - 3,)]
        assert numbers_sent(bus) == []
        await repair(bus, "customer,n\nQz14z,14\n")
        assert numbers_sent(bus) == [all_but()]
        account = (await ask(bus, uid))["rows"]
        assert (account["delivered"], account["dropped"], account["pruned"]) == (COUNT - 1, 1, 0)
        assert await store.query(select, "SELECT rows FROM joined") == [(COUNT - 3,)]
        row = await ask(bus, NumberedUids(uid, "part").uid(20))
        assert (row["state"], row["keys"]) == ("gathered", {"customer": "Qz20z"})
        assert (await store.query(check_accounting_now)).balanced


async def test_a_chunk_does_not_pass_stored_rows_of_its_file(monkeypatch: pytest.MonkeyPatch) -> None:
    """The gathered message has the headers of the last row, also if the aggregator is late for the first chunk."""
    chunks = []
    aggregate_page = aggregator.Aggregator._aggregate_page

    def refuse_first(route: object, chunk: object) -> bool:
        chunks.append(chunk)
        return len(chunks) > 1

    async def begin_late(self: aggregator.Aggregator, rows: Any) -> None:
        if len(chunks) > 1:
            await aggregate_page(self, rows)

    monkeypatch.setattr(part_reader, "MAX_CHUNK_PARTS", 17)
    monkeypatch.setattr(aggregator, "can_arrive_at_once", refuse_first)
    monkeypatch.setattr(aggregator.Aggregator, "_aggregate_page", begin_late)
    mark = """{ set = { "header.n" = 'string(body.n)' } }"""
    show = """{ set = { "body" = '[{"n": int(header.n)}]' } }"""
    async with open_harness(config(step=f"{mark}, {WHOLE}, {show}")) as bus:
        await load(bus, file_of())
        assert numbers_sent(bus) == [[COUNT]]


async def test_the_rows_of_a_part_are_as_old_as_their_file() -> None:
    async with open_harness(config()) as bus:
        store = bus.bus.store
        await load(bus, file_of(bad=14))
        members = [row for (row,) in await store.query(select, "SELECT message FROM item")]
        await store.write(partial(inherit_newest_age, uid="group", members=members))
        [(file,)] = await store.query(select, "SELECT id FROM message WHERE made = 'source'")
        [(age,)] = await store.query(select, "SELECT age FROM inherited_age")
        assert json.loads(age) == [file, COUNT]


async def test_a_row_that_breaks_the_step_is_held_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    add = aggregation_state.AggregationBatch.add

    def break_at_row(batch: Any, arrival: aggregation_state.Arrival, *, last: bool = False) -> None:
        if arrival.row.part == 14:
            raise RuntimeError("broken")
        add(batch, arrival, last=last)

    monkeypatch.setattr(aggregation_state.AggregationBatch, "add", break_at_row)
    async with open_harness(config(step='{ gather = "split", whole = false }')) as bus:
        await load(bus, file_of())
        [held] = await held_items.found(bus.bus.store, "quarantine")
        assert "broken" in held.reason
        assert numbers_sent(bus) == [all_but(14)]


@pytest.mark.slow
@pytest.mark.parametrize("erased", [COUNT, 20])
async def test_an_erasure_takes_one_row_out_of_an_open_group(tmp_path: Path, erased: int) -> None:
    async with open_subject_bus(tmp_path, config()) as bus:
        await load(bus, file_of(bad=14))
        await call(bus, "erase", subject=f"customer=Qz{erased}z")
        [(about,)] = await bus.bus.store.query(select, "SELECT about FROM state")
        newest = msgspec.msgpack.decode(about, type=GroupHeader).last
        assert await bus.bus.store.query(select, f"SELECT state FROM message WHERE id = {newest}") == [("gathered",)]
        await repair(bus, "customer,n\nQz14z,14\n")
        await held_items.release(bus.bus.store, "quarantine", Selection(), ACTION)
        bus.bus.outbound.wake()
        await bus.settled()
        assert numbers_sent(bus) == [all_but(erased)]
        await call(bus, "erase", subject=f"customer=Qz{erased}z")
        await finish(bus)
        assert files_with(bus.bus.store.folder, f"Qz{erased}z") == []
        assert (await bus.bus.store.query(check_accounting_now)).balanced
