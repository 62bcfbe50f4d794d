"""Variables beside the body (`local`) last for the length of a route, through every stage, and reach no target."""

import json
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from support import held_items
from support.message_outcomes import fate
from support.small_configs import HEAD, lint_messages, registry

from esb import MessageError, Reply
from esb.admin.access.redactor import Redactor
from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.replan import open_replanner
from esb.engine.routing.stored_variables import decode_variables, encode_variables
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.staged.open_messages import stored_messages
from esb.expressions.values import DoubleLiteral, Optional, Uint, in_zone, timestamp_from_ns, zone_of
from esb.message.delivery_marks import VARIABLES_KEY
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

SET = """{ set = { "local.who" = 'body.who', "local.price" = 'decimal("1.10")', "local.at" = 'now' } }"""
SHOW = """{ set = { body = '[local.who, local.price * 2, local.at <= now]' } }, { write = "json" }"""
SHOWN = b'["Zoe",2.20,true]'
BODY = '{"who": "Zoe", "lines": [{"n": 1}]}'


def config(steps: str, more: str = "", to: str = '"out"') -> str:
    return f"""{HEAD}[target.out]
memory = "out"
[target.crm]
memory = "crm"
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {steps}]
to = [{to}]
{more}"""


async def sent(bus: Harness, body: str = BODY, **more: Any) -> str:
    uid = (await bus.send("r", body, **more)).id
    await bus.settled()
    return uid


async def sources(bus: Harness) -> bytes:
    return b"".join(
        await bus.bus.store.query(lambda db: [row[0] or b"" for row in db.execute("SELECT source FROM message")])
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "between",
    [
        '{ map = "m" }, { write = "xml", root = "a" }, { read = "xml" }',
        '{ split = "body.lines" }',
        '{ split = "body.lines" }, { enrich = "crm", with = "{local.who}", into = "local.row", miss = "null" }',
        '{ split = "body.lines" }, { gather = "split" }',
        """{ set = { "body.lines" = '[]' } }, { split = "body.lines" }, { gather = "split" }""",
        '{ gather = "{local.who}", until = { count = "1" } }, { ask = ["crm"], into = "local.r", missing = "null" }',
    ],
)
async def test_a_variable_keeps_its_value_and_type_through_each_stage(between: str) -> None:
    async with open_harness(config(f"{SET}, {between}, {SHOW}", "[map.m]\nx = 1")) as bus:
        await sent(bus)
        assert bus.targets["out"].bodies == [SHOWN]


@pytest.mark.slow
async def test_a_part_keeps_its_variables_through_a_restart_a_release_and_a_dry_run(tmp_path: Path) -> None:
    steps = f'{SET}, {{ split = "body.lines" }}, {{ enrich = "crm", with = "{{body.n}}", into = "local.row" }}, {SHOW}'
    loaded, clock = load(write_config(tmp_path, config(steps), {}), registry()), VirtualClock()
    async with open_config_harness(loaded, registry(), tmp_path, clock=clock) as bus:
        bus.targets["crm"].answer("down")
        await sent(bus)
    async with open_config_harness(loaded, registry(), tmp_path, clock=clock) as bus:
        bus.targets["crm"].answer(Reply(status=404), Reply(body=b"{}"))
        await bus.advance(60)
        store = bus.bus.store
        await held_items.release(store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert (len(bus.targets["crm"].taken), bus.targets["out"].bodies) == (2, [SHOWN])
        rows = await store.query(lambda db: db.execute("SELECT id FROM message WHERE made = 'part'").fetchone())
        (part,) = await store.read(stored_messages, rows, store.bodies.file)
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun:
            assert rerun.plan(part).deliveries[0].body.data == SHOWN
        assert VARIABLES_KEY in part.source and VARIABLES_KEY not in Redactor(loaded).redact_source(part.source)


async def test_cases_and_targets_see_variables_and_the_body_keeps_its_bytes() -> None:
    more = """[[route.r.cases]]
name = "known"
when = 'local.row.n == 7'
to = ["api"]
[target.api]
http = "POST http://127.0.0.1:1/{local.who}/{local.row.n}/{local.own}"
order_by = "{local.who}"
do = [{ set = { "local.own" = 'local.price' } }]
[map.m]
n = 7"""
    async with open_harness(config(f'{SET}, {{ map = "m", into = "local.row" }}', more)) as bus:
        await sent(bus)
        (got,) = bus.targets["api"].taken
        assert (got.body, dict(got.headers)) == (BODY.encode(), {})
        assert list(got.values.values()) == ["POST http://127.0.0.1:1/Zoe/7/1.10"]


async def test_neither_a_sender_nor_another_route_gives_a_message_variables() -> None:
    show = """{ set = { body = '[size(local), source.size()]' } }, { write = "json" }"""
    more = f'[route.next]\nfrom = {{ route = true }}\ndo = [{{ read = "json" }}, {show}]\nto = ["out"]'
    steps = """{ enrich = "crm", with = "x", into = "body.x", miss = "null" }, { keep = 'size(local) == 0', reason = "set" }"""
    steps += f', {SET}, {{ split = "body.lines" }}, {{ write = "json" }}'
    async with open_harness(config(steps, more, '"route:next"')) as bus:
        await sent(bus, about={VARIABLES_KEY: encode_variables({"x": 1})})
        assert bus.targets["out"].bodies == [b"[0,0]"]


@pytest.mark.slow
async def test_a_python_step_reads_and_sets_variables_and_remove_drops_them(tmp_path: Path) -> None:
    code = "def run(message):\n    return message.with_local('twice', message.local['who'] * 2)\n"
    steps = f"""{SET}, {{ python = "own:run" }}, {{ remove = ["local.at", "local.price"] }}"""
    steps += """, { set = { body = '[local.twice, local]' } }, { write = "json" }"""
    file = write_config(tmp_path, config(steps, '[bus]\nplugins = "plugins"'), {"plugins/own.py": code})
    plugins = load_plugins(tmp_path / "plugins")
    async with open_config_harness(load(file, plugins), plugins, tmp_path) as bus:
        await sent(bus)
        assert bus.targets["out"].bodies == [b'["ZoeZoe",{"who":"Zoe","twice":"ZoeZoe"}]']


@pytest.mark.slow
async def test_stored_variables_are_deleted_with_the_body() -> None:
    text = config(f'{SET}, {{ split = "body.lines" }}, {SHOW}', 'retain = { body = "1h", journey = "30d" }')
    async with open_harness(text) as bus:
        await sent(bus)
        assert VARIABLES_KEY.encode() in await sources(bus)
        await bus.advance(3700)
        await bus.bus.maintenance.run_once()
        assert VARIABLES_KEY.encode() not in await sources(bus)


@pytest.mark.slow
async def test_variables_that_are_too_large_for_each_part_quarantine_the_message() -> None:
    async with open_harness(config(f'{SET}, {{ split = "body.lines" }}, {SHOW}')) as bus:
        state, reason = await fate(bus, await sent(bus, json.dumps({"who": "x" * 1_000_001, "lines": [1]})))
        assert state == "quarantined" and "Remove local.who" in reason


def test_each_type_of_value_is_stored_exactly() -> None:
    berlin = in_zone(timestamp_from_ns(1_772_353_800_000_000_001), ZoneInfo("Europe/Berlin"))
    offset = timezone(timedelta(hours=-5))
    values = [
        {"": ["", ["decimal", "1"]], 2: None, True: b"\xff"}, Decimal("1.100"), 2**70, -(2**63), Uint(3), 0.1,
        DoubleLiteral("0.10"), Optional(True, [1]), Optional(False), timedelta(days=-1, microseconds=1), berlin,
        datetime(2026, 3, 1, tzinfo=UTC), datetime(2026, 3, 1, tzinfo=offset), date(2026, 3, 1),
    ]  # fmt: skip
    restored = decode_variables(encode_variables({"all": values}))["all"]
    assert [(type(value), str(value)) for value in restored] == [(type(value), str(value)) for value in values]
    assert (restored[10], zone_of(restored[10])) == (berlin, ZoneInfo("Europe/Berlin"))
    with pytest.raises(MessageError, match="holds a set"):
        encode_variables({"x": {1}})


@pytest.mark.parametrize(
    ("steps", "more", "unset"),
    [
        (SHOW, "", ["who", "price", "at"]),
        (f"{SET}, {SHOW}", "", []),
        ("""{ set = { "local.a" = '1', "local.b" = 'local.a' } }""", "", ["a"]),
        ("""{ keep = 'has(local.x) && local.x > default(local.y, 0)', reason = "r" }""", "", []),
        ("""{ keep = 'body.all(local, local.x > 0) && body.h != "local.org"', reason = "r" }""", "", []),
        (
            '{ map = "m" }, { write = "json" }',
            "[map.m]\nx = { each = 'body', map = \"n\" }\n[map.n]\ny = 'local.y'",
            ["y"],
        ),
        (SET, '[[route.r.cases]]\nname = "a"\nwhen = \'local.whom == 1\'\ndrop = "no"', ["whom"]),
        ("""{ loop = "crm", into = "local.job", every = "1s", while = 'local.job.busy', most = 3 }""", "", []),
        (f"{{ cases = [{{ when = 'true', do = [{SET}] }}, {{ otherwise = true, do = [] }}] }}, {SHOW}", "", []),
        ('{ tap = "api" }', '[target.api]\nfile = "out"\nname = "{local.name}"', ["name"]),
    ],
)
def test_the_check_finds_a_variable_that_is_read_and_not_set(steps: str, more: str, unset: list[str]) -> None:
    errors = [line for line in lint_messages(config(steps, more)) if " E" in line]
    assert [line.partition('E821 route "r": no step sets local.')[2].partition(" ")[0] for line in errors] == unset


async def test_variables_that_are_too_large_to_store_hold_the_message() -> None:
    steps = """{ set = { "local.copy" = 'body.who' } }, { split = "body.lines" }, { write = "json" }"""
    async with open_harness(config(steps)) as bus:
        uid = await sent(bus, BODY.replace("Zoe", "x" * 1_100_000))
        assert "more than 1 MB" in (await fate(bus, uid))[1] and not bus.targets["out"].received
