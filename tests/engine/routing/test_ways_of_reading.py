"""The same documents give the same deliveries on every way in which esb reads and plans them."""

import json
from collections.abc import Sequence
from random import Random
from typing import Any

import pytest
from esb_plugins.formats.json import JsonCodec, Options
from support.varied_documents import FILES, KINDS, Kind
from support.ways import ALIKE_ROWS, PLAIN, WAYS, Way, taking, ways_of

from esb import Incoming
from esb.engine.routing.guesses.guess_places import MadeGuess, add_maker
from esb.engine.routing.planner import Planner
from esb.engine.staged.part_reader import PartReader
from esb.engine.staged.row_parts import join_rows
from esb.engine.store.staged.stages import OpenMessage
from esb.message.guesses import noting_guesses
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import Watchdog
from esb.testing.harness import Harness, open_harness

STEP_BETWEEN = """{ set = { "header.x" = '"1"' } }, """
HELD = "SELECT count(*) FROM message WHERE state = 'quarantined' AND id > ?"
UNREACHED = {
    **{f"{format} orders": {"streamed"} for format in ("json", "yaml", "msgpack")},
    "hl7 batches": {"only the used fields"},
    "csv foot": {"CSV in blocks"},
    "xlsx": {"in a batch"},
}
"""The ways that a kind of documents leaves at once for the plain one."""
OF_PARTS = ("parent", "[parent, part.index, part.last]", "[parent, part.count]")


def routes_for(kind: Kind, chance: Random, splits: int) -> list[str]:
    """The steps of routes, each with STEP_BETWEEN after its read. The first ones do not split."""
    read = f'{{ read = "{kind.format}"{kind.options} }}, {STEP_BETWEEN}'
    routes = [f"""{read}{{ set = {{ "local.x" = '{kind.values[0]}' }} }}, {{ map = "local" }}, {{ write = "json" }}"""]
    write = f'{{ write = "{kind.format}" }}'
    routes += [f"""{read}{{ set = {{ "{path}" = '"new"' }} }}, {write}""" for path in kind.edits]
    for at, first in enumerate(chance.sample(kind.values, splits)):
        values = [first, *chance.sample(kind.values, chance.choice((0, 0, 1)))]
        carry = ", ".join(f"v{number} = '{text}'" for number, text in enumerate(values))
        more = chance.choice(("", "", ", whole = true", ', max_bad = "99%"', ', keys = { at = "{part.index}" }'))
        split = f'{{ split = "{kind.path}", carry = {{ {carry} }}{more} }}'
        routes.append(f'{read}{split}, {{ map = "part{at % len(OF_PARTS)}" }}, {{ write = "json" }}')
    return routes


def config_of(routes: Sequence[str]) -> str:
    """Each route stands in it twice: as it is, and as one that can stream."""
    text = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[map.local]\nx = "local.x"\n'
    text += '[target.erp]\nmemory = "erp"\norder_by = "all"\nwhen_stuck = "skip"\n'
    for at, value in enumerate(OF_PARTS):
        text += f'[map.part{at}]\nbody = "body"\nseen = "{value}"\nfoot = "default(source.foot, [])"\n'
    for at, steps in enumerate(routes):
        for name, do in ((f"whole{at}", steps), (f"streamed{at}", steps.replace(STEP_BETWEEN, ""))):
            text += f'[route.{name}]\nfrom = {{ memory = "{name}" }}\ndo = [{do}]\nto = ["erp"]\n'
    return text


async def outcome_of(bus: Harness, way: Way, route: int, documents: Sequence[bytes]) -> tuple[list[bytes], int]:
    """The delivered bodies in their order, and the number of quarantined messages."""
    name, store, target = f"{'streamed' if way.streams else 'whole'}{route}", bus.bus.store, bus.targets["erp"]
    last = await store.read(lambda db: db.execute("SELECT coalesce(max(id), 0) FROM message").fetchone()[0])
    target.forget()
    if way.is_batch:
        await bus.bus.inbound.acceptor_for_worker(name, name).many([Incoming(body=body) for body in documents])
    else:
        for body in documents:
            await bus.send(name, body)
    await bus.settled()
    return target.bodies, await store.read(lambda db: db.execute(HELD, (last,)).fetchone()[0])


def comparable(outcome: tuple[list[bytes], int]) -> Any:
    """The values of the parts. The positions `at` of HL7 and ASTM count within the bytes that were read."""
    bodies, held = outcome
    parts = [json.loads(body) if body.startswith(b'{"body":') else {"body": body} for body in bodies]
    return [{**part, "body": without_positions(part["body"])} for part in parts], held


def without_positions(tree: Any) -> Any:
    if isinstance(tree, dict):
        return {key: without_positions(value) for key, value in tree.items() if key != "at"}
    return list(map(without_positions, tree)) if isinstance(tree, list) else tree


async def compare_ways(name: str, seed: int, ways: Sequence[Way], *, documents: int, splits: int) -> None:
    """The first document is the longest of several, so that it has some parts."""
    kind, chance = KINDS[name], Random(f"{name} {seed}")
    routes = routes_for(kind, chance, splits)
    bodies = [max((kind.make(chance) for _ in range(6)), key=len), *(kind.make(chance) for _ in range(documents - 1))]
    async with open_harness(config_of(routes), files=FILES) as bus:
        with taking(PLAIN) as proofs:
            expected = [await outcome_of(bus, PLAIN, at, bodies) for at in range(len(routes))]
        assert set(+proofs) <= {"in a thread"}, "a busy machine may move a body there"
        assert any(delivered for delivered, _ in expected)
        for way in ways:
            with taking(way) as proofs:
                for at, steps in enumerate(routes):
                    if way.streams and "split" not in steps:
                        continue
                    found = await outcome_of(bus, way, at, bodies)
                    assert comparable(found) == comparable(expected[at]), (way.name, steps, bodies)
            assert proofs[way.name] or way.name in UNREACHED.get(name, ()), f"not taken: {way.name}"


@pytest.mark.slow
@pytest.mark.parametrize("name", KINDS)
@pytest.mark.soak(ci_step=3)
async def test_all_ways_give_the_same_results(name: str) -> None:
    """The ways that do not depend on the format are tried with JSON."""
    ways = [way for way in ways_of(KINDS[name].format) if name == "json" or way.formats or (way.on and way.streams)]
    await compare_ways(name, 0, ways, documents=3, splits=1)


@pytest.mark.parametrize("name", KINDS)
@pytest.mark.slow
@pytest.mark.soak(ci_step=len(KINDS))
async def test_all_ways_give_the_same_results_for_all_expressions(name: str) -> None:
    await compare_ways(name, 1, ways_of(KINDS[name].format), documents=6, splits=len(KINDS[name].values))


ROW_TARGETS = """
[defaults]
owner = "tests@example.org"
[target.table]
sql = "sqlite:///shop.db"
table = "stock"
[target.keyed]
sql = "sqlite:///shop.db"
table = "stock"
upsert = "key"
[target.lines]
file = "out"
name = "rows.txt"
append = true
order_by = "all"
[map.again]
key = 'body.key'
before = '[body, part.index]'
"""
ROW_KEYS = ("string(part.index % 4)", "part.index % 5 == 3 ? dyn(null) : dyn(part.index)", "10 / (part.index % 4 - 3)")
ROW_VALUES = (
    "body",
    "[part, has(part.line), part.?count.orValue(0)]",
    '[uuid(), uuid("x"), message.id, now, today]',
    "[size(raw), source, header]",
    "[1, 2].map(n, [n, body, part.index])",
    "part.index % 3 == 0 ? double('NaN') : 1.0",
    "[body.sku < '5', body.n == 5]",
)
ROW_STEPS = ('{ write = "json" }', '{ map = "again" }, { write = "jsonl" }', '{ write = "json", omit_empty = true }')
WITH_ALIKE_ROWS = ("json", "jsonl", "csv", "csv foot", "xlsx", "text", "fixed", "copybook", "xml")
"""The parts of other kinds may have details for a write, or not be streamed."""


def sized_config(kind: Kind, chance: Random) -> str:
    """A route for each of ROW_VALUES. The first one is the most usual."""
    text = f"esb = 2{ROW_TARGETS}"
    for at, value in enumerate(ROW_VALUES):
        keys = chance.choice(("", ', keys = { at = "{part.index}" }', ', keys = { at = "{6 / (part.index - 2)}" }'))
        steps, to = chance.choice(ROW_STEPS[: at + 1]), chance.sample(["table", "keyed", "lines"], 1 + at % 3)
        split = f'{{ split = "{kind.path}", size = {chance.choice((3, 500))}{keys} }}'
        text += f"[map.row{at}]\nkey = '{chance.choice(ROW_KEYS)}'\nvalue = '''{value} '''\n"
        text += f'[route.rows{at}]\nfrom = {{ memory = "rows{at}" }}\nto = {json.dumps(to)}\n'
        text += f'do = [{{ read = "{kind.format}"{kind.options} }}, {split}, {{ map = "row{at}" }}, {steps}]\n'
    return text


def planned_rows(planner: Planner, bus: Harness, body: bytes) -> list[Any]:
    """All that a split decides: the plan of each row, the parts, the error of the input, and each guess with its row."""
    row = OpenMessage(
        row=1,
        uid="file",
        made="source",
        route=planner.spec.name,
        caller="",
        accepted_at=1.0,
        stage="split:1",
        headers={"x": "1"},
        source={"from": "a"},
        config_hash="",
        body=body,
        body_file=None,
        media="",
        size=len(body),
    )
    guesses: set[MadeGuess] = set()
    reader, found = PartReader(planner, row, JsonCodec(Options()), Watchdog(10)), []
    with noting_guesses(lambda guess: guesses.add(add_maker(guess))):
        error, is_finished = reader.start(0), False
        while error is None and not is_finished:
            plans, error, is_finished = reader.next_chunk()
            found += [list(plans), join_rows(planner.route, plans)]
    reader.close()
    return [found, str(error), guesses, reader.may_have_bad_parts]


async def compare_sized_ways(name: str, seed: int, documents: int) -> None:
    kind, chance = KINDS[name], Random(f"{name} {seed}")
    bodies = [max((kind.make(chance) for _ in range(6)), key=len) for _ in range(documents)]
    config = sized_config(kind, chance)
    async with open_harness(config, files=FILES, real=["table", "keyed", "lines"]) as bus:
        planners, results = [bus.bus.planners.current(route) for route in bus.bus.config.routes], []
        for way in (PLAIN, ALIKE_ROWS):
            with taking(way) as proofs:
                results.append([planned_rows(planner, bus, body) for planner in planners for body in bodies])
            assert bool(proofs[ALIKE_ROWS.name]) == (way is ALIKE_ROWS) or name not in WITH_ALIKE_ROWS
    for alone, alike in zip(*results, strict=True):
        assert alike == alone, config


@pytest.mark.slow
@pytest.mark.parametrize("name", ["json", "csv", "csv foot", "fixed"])
async def test_rows_that_share_a_plan_get_the_plans_that_they_get_alone(name: str) -> None:
    await compare_sized_ways(name, 0, documents=2)


@pytest.mark.parametrize("name", KINDS)
@pytest.mark.slow
@pytest.mark.soak(ci_step=len(KINDS))
async def test_rows_that_share_a_plan_get_these_plans_for_all_kinds_of_documents(name: str) -> None:
    await compare_sized_ways(name, 1, documents=8)


def test_each_way_is_proved_by_some_documents() -> None:
    for way in WAYS:
        assert any(
            way in ways_of(kind.format) and way.name not in UNREACHED.get(name, ()) for name, kind in KINDS.items()
        )


def test_each_codec_that_streams_has_documents() -> None:
    registry = load_plugins()
    for name in set(registry.names("codec")) - {kind.format for kind in KINDS.values()}:
        assert "record" in registry.get("codec", name).traits(None), name
