"""A plan and the log name the memory that a change leaves behind."""

import asyncio
import re
import sqlite3
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path

import pytest
from msgspec.msgpack import encode

from esb.admin.changes import applying
from esb.admin.changes.config_plan import BadMove, PlanJson, build_plan, describe_warnings
from esb.admin.changes.plan_basis import PlanBasis
from esb.clock import SystemClock, VirtualClock
from esb.config.loader import load
from esb.engine.register.left_behind import LeftStore, find_left_behind
from esb.engine.store.hold_terms import HoldRow, add_holds
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.memory_kinds import MEMORY_KINDS, NO_MEMORY, count_memory
from esb.engine.store.sqlite.migrations import create_schema
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

pytestmark = pytest.mark.slow

TEXT = """esb = 2
[defaults]
owner = "it"
[route.lines]
from = { http = "POST /lines" }
do = [{ read = "json" }, { gather = "{body.order}", until = { count = "3", max_age = "1d" } }, { write = "json" }]
once = "{body.id}"
to = ["packer"]
[route.prices]
from = { http = "POST /prices" }
do = [{ read = "json" }]
to = ["shop"]
[target.packer]
memory = "out"
[target.shop]
http = "PUT http://127.0.0.1:9/{body.sku}"
"""
NEW_ROUTE = TEXT.replace("[route.lines]", "[route.lines_de]")
NEW_TARGET = TEXT.replace("shop", "mall")
DECLARED = NEW_TARGET.replace("[route.lines]", '[route.lines_de]\nwas = "lines"') + 'was = "shop"\n'
OF_LINES = "route lines leaves behind: 1 position, 1 source ID, 2 once keys, 1 open group, 1 held item, 1 pause"


@asynccontextmanager
async def start(folder: Path, text: str) -> AsyncIterator[Harness]:
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder, clock=VirtualClock(SystemClock().now())) as harness:
        await applying.begin(harness.bus)
        yield harness


async def fill(harness: Harness) -> None:
    await harness.send("lines", '{"id": 1, "order": "a"}', source_id="first", checkpoint=b"1")
    await harness.send("lines", '{"id": 2, "order": "a"}')
    await harness.send("lines", "{", can_reject=False)
    await harness.send("prices", '{"sku": "a"}')
    await harness.settled()
    await harness.bus.pauses.pause("route", "lines", "stop")
    await harness.bus.pauses.pause("target", "shop", "stop")
    await harness.send("prices", '{"sku": "b"}')


async def hold_route(harness: Harness, route: str) -> None:
    await harness.bus.store.write(
        partial(add_holds, found=[HoldRow("case", route, encode({"name": "case", "route": route}))])
    )


@pytest.fixture
async def filled(tmp_path: Path) -> AsyncIterator[Harness]:
    async with start(tmp_path, TEXT) as harness:
        await fill(harness)
        yield harness


async def plan(harness: Harness, text: str, moves: Mapping[str, str] = {}) -> PlanJson:
    file = harness.bus.config.file
    registry = harness.bus.registry
    basis = PlanBasis(load(file, registry), registry, True, True, file)
    wanted = load(file, registry, text_overrides={file.name: text})
    return await asyncio.to_thread(build_plan, basis, wanted, registry, 100, moves)


async def list_warnings(harness: Harness, text: str, moves: Mapping[str, str] = {}) -> list[str]:
    lines = describe_warnings(await plan(harness, text, moves))
    return [line.removeprefix("! ") for line in lines if line.startswith("! ")]


@pytest.mark.quick
def test_each_table_is_a_kind_of_memory_or_has_a_reason() -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        create_schema(db, "node")
        query = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
        tables = {name for (name,) in db.execute(query)}
    with_memory = {table for kind in MEMORY_KINDS.values() for table in kind.tables}
    without = {table for listed in NO_MEMORY.values() for table in listed}
    assert tables == with_memory ^ without


@pytest.mark.parametrize("setting", ["", 'bus.encrypt = "secret:store"\nsecrets.store = "env:STORE_KEY"\n'])
async def test_each_kind_is_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str) -> None:
    monkeypatch.setenv("STORE_KEY", "0123456789abcdef" * 4)
    async with start(tmp_path, TEXT.replace("[defaults]", f"{setting}[defaults]")) as harness:
        await fill(harness)
        await hold_route(harness, "lines")
        of_route = await harness.bus.store.query(count_memory, "route", "lines", 0.0)
        of_target = await harness.bus.store.query(count_memory, "target", "shop", 0.0)
        assert of_route | of_target == dict.fromkeys(MEMORY_KINDS, 1) | {"keys": 2}
        assert await harness.bus.store.query(count_memory, "route", "line", 0.0) == {}


async def test_a_plan_names_the_memory_and_suggests_was(filled: Harness) -> None:
    assert await list_warnings(filled, NEW_ROUTE) == [
        f'{OF_LINES}. Hint: if it was renamed, write was = "lines" in [route.lines_de]'
    ]
    assert await list_warnings(filled, NEW_TARGET) == [
        "target shop leaves behind: 1 order key, 1 newest value, 1 pause, 1 waiting delivery. Hint: "
        'if it was renamed, write was = "shop" in [target.mall]'
    ]


async def test_a_plan_names_the_legal_hold_that_a_new_name_would_lack(filled: Harness) -> None:
    await hold_route(filled, "prices")
    [warning] = await list_warnings(filled, TEXT.replace("[route.prices]", "[route.costs]"))
    assert warning.startswith("route prices leaves behind: 1 legal hold. Hint: if it was renamed")


async def test_a_declared_rename_is_one_change_and_leaves_nothing(filled: Harness) -> None:
    made = await plan(filled, DECLARED, {"shop": "mall"})
    changes = [(change["name"], change["said"]) for change in made["changes"]]
    assert changes == [("lines_de", "is renamed from lines"), ("mall", "is renamed from shop")]
    assert list(describe_warnings(made)) == []
    assert made["impact"]["groups"] == []
    assert made["impact"]["left_out"] == []
    with pytest.raises(BadMove, match="renamed to mall"):
        await plan(filled, DECLARED, {"shop": "packer"})


@pytest.mark.parametrize(
    ("old", "new", "named"),
    [
        ("{body.id}", "{message.route} {body.id}", []),
        ("{body.id}", "{[message.route, body.id]}", ["route lines_de"]),
        (
            '{ gather = "{body.order}"',
            '{ set = { "body.r" = "message.route" } }, { gather = "{body.r}"',
            ["route lines_de"],
        ),
        ("[target.shop]", '[target.shop]\norder_by = "{[message.route, body.sku]}"', ["target shop"]),
    ],
)
async def test_a_key_that_is_computed_from_a_renamed_route_is_named(
    tmp_path: Path, old: str, new: str, named: list[str]
) -> None:
    text = TEXT.replace(old, new)
    async with start(tmp_path, text) as harness:
        await fill(harness)
        warnings = await list_warnings(harness, re.sub(r"\[route\.(\w+)]", r'[route.\1_de]\nwas = "\1"', text))
    assert [line.partition(" leaves behind")[0] for line in warnings] == named
    assert all("computed from message.route" in line for line in warnings)


async def test_the_impact_has_the_new_names(filled: Harness) -> None:
    made = await plan(filled, DECLARED.replace('to = ["mall"]', 'to = ["packer"]'))
    assert [group["effect"] for group in made["impact"]["groups"]] == ["go to packer, not to mall"]
    assert "shop" not in str(made["impact"])


async def test_a_misspelt_was_is_named(filled: Harness) -> None:
    lines = list(describe_warnings(await plan(filled, DECLARED.replace('"lines"', '"lnes"'))))
    assert f"! {OF_LINES}" in lines
    assert 'route lines_de starts without memory: no route has run here as "lnes"' in lines


@pytest.mark.parametrize(("moves", "effect"), [({}, "can be held"), ({"packer": "depot"}, "can overtake them")])
async def test_an_open_group_of_a_removed_target_is_named(filled: Harness, moves: dict[str, str], effect: str) -> None:
    [warning] = await list_warnings(filled, TEXT.replace("packer", "depot"), moves)
    assert warning.startswith("route lines leaves behind: 1 open group. Hint:")
    assert "target packer" in warning
    assert warning.endswith(effect)


async def test_steps_that_move_to_a_second_route_leave_their_memory(filled: Harness) -> None:
    text = TEXT.replace('/lines" }', '/lines" }\nto = ["route:work"]\n[route.work]\nfrom = { route = true }')
    [warning] = await list_warnings(filled, text)
    assert warning.startswith("route lines leaves behind: 2 once keys, 1 open group. Hint:")


async def test_a_move_says_that_the_backlog_of_a_paused_target_is_sent(filled: Harness) -> None:
    [warning] = await list_warnings(filled, NEW_TARGET, {"shop": "mall"})
    assert warning.endswith("it is paused, but its backlog of 1 delivery will now be sent to mall")
    assert await list_warnings(filled, NEW_TARGET + 'paused = "stop"', {"shop": "mall"}) == []


async def test_a_plan_names_the_users_whose_rights_change(tmp_path: Path) -> None:
    users = ""
    for digit, (name, pattern) in enumerate({"ann": "*es", "bob": "*_de", "cy": "lines*"}.items()):
        users += f'[user.{name}]\nkey_hash = "sha256:{str(digit) * 64}"\nrights = {{ "{pattern}" = ["pause"] }}\n'
    async with start(tmp_path, TEXT + users) as harness:
        assert await list_warnings(harness, DECLARED + users) == [
            "route lines has other rights as lines_de: user ann loses pause, see; user bob gains pause, see"
        ]


async def test_a_reload_and_a_rollback_name_the_memory(filled: Harness, caplog: pytest.LogCaptureFixture) -> None:
    waiver = '[[waive]]\ncode = "W279"\nat = "route.lines_de"\nreason = "no repeats"\nuntil = 2099-12-31\n'
    filled.bus.config.file.write_text(NEW_ROUTE + waiver)
    await applying.reload(filled.bus)
    assert OF_LINES in caplog.text
    await filled.send("lines_de", '{"id": 3, "order": "b"}')
    await filled.settled()
    done = await applying.roll_back(filled.bus, "", OperatorAction(what="rollback", actor="ann"))
    assert done.warnings[0].startswith("route lines_de leaves behind: 1 once key, 1 open group")


@pytest.mark.parametrize("has_definition", [True, False])
async def test_a_start_names_the_memory(tmp_path: Path, caplog: pytest.LogCaptureFixture, has_definition: bool) -> None:
    async with start(tmp_path, TEXT) as harness:
        await fill(harness)
        if not has_definition:
            await harness.bus.store.write(lambda it: it.db.execute("DELETE FROM definition WHERE kind = 'table'"))
    for _ in range(2):
        async with start(tmp_path, NEW_ROUTE):
            assert OF_LINES in caplog.text
            assert caplog.text.count("leaves behind") == 1


async def test_a_left_store_is_named_even_if_empty_or_unreadable(filled: Harness, tmp_path: Path) -> None:
    config = filled.bus.config
    stores = [LeftStore(folder, "route", "prices", ["groups"], "") for folder in (config.data_folder, tmp_path)]
    assert list(map(str, find_left_behind(config, config, [], 0.0, left_stores=stores))) == [
        "route prices leaves behind: nothing so far",
        "route prices leaves behind: memory that could not be counted",
    ]


async def test_the_rollback_of_a_rename_keeps_the_present_access(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOP_KEY", "0123456789")
    user = f'[user.ann]\nkey_hash = "sha256:{"0" * 64}"\nrights.lines = ["pause"]\n'
    guarded = DECLARED + 'auth = "key"\n[auth.key]\nbearer = "secret:key"\n[secrets]\nkey = "env:SHOP_KEY"\n'
    async with start(tmp_path, TEXT + user) as harness:
        harness.bus.config.file.write_text(guarded + user.replace("lines", "lines_de"))
        await applying.reload(harness.bus)
        done = await applying.roll_back(harness.bus, "", OperatorAction(what="rollback", actor="ann"))
        assert "target.shop.auth" in done.kept
        assert harness.bus.config.users["ann"].rights == {"lines": ("pause",)}


async def test_a_box_that_becomes_a_node_is_told_to_start_first(filled: Harness) -> None:
    cluster = '[bus]\nname = "plant"\nbroker = "amqp://127.0.0.1:9"\nhomes = true\n'
    homes, order = (await plan(filled, DECLARED + cluster))["leftovers"]
    assert homes.startswith("the routes lines_de, prices get a home")
    assert order.startswith("start this node before the others")
