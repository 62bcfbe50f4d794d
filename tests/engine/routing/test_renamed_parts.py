"""After a rename with `was`, each step and each way sends what it would have sent without it, under the same IDs."""

import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import pytest
from support.late_doubts import report_as_sent
from support.links import POST, READ, RESPONSE, WAYS, config_text
from support.pool_comparison import compare_scenario, send_singly
from support.small_configs import registry

from esb.engine.routing.plan_context import DecisionLog
from esb.engine.store import notice_table
from esb.engine.wrong_results import is_problem
from esb.testing.harness import Harness, open_harness

NEW = {"shop": "store", "erp": "shop", "middle": "erp", "next": "last", "first": "next"}
"""Most names are used again, so a name that is translated twice, or not at all, means another part."""
TARGETS = ("shop", "erp", "middle")
STEPS = {
    "tap": '{ tap = "erp", sample = "50%" }',
    "tap within a step": '{ cases = [{ otherwise = true, do = [{ tap = "erp" }] }] }',
    "ask": '{ ask = "erp", into = "body.found" }',
    "ask several": '{ ask = ["erp", "middle"], into = "body.found" }',
    "enrich": '{ enrich = "erp", with = "{body.id}", into = "body.found", miss = "null" }',
    "loop": '{ loop = "erp", while = "!has(body.found) || body.found.id == 7", most = 3, into = "body.found" }',
    "saga": '{ saga = [{ ask = "middle", undo = "shop" }, { ask = "erp" }], into = "body.found" }',
    "saga with names": """{ saga = [{ ask = "middle", undo = "shop" }, { ask = "erp", name = 'shop' }] }""",
    "set": '{ set = { "body.route" = "message.route" } }',
    "split": '{ split = "body.rows", size = 10 }, { set = { "body.route" = "message.route" } }',
}
RECIPIENTS = {
    "from": ('{ from = "{body.to}", allow = ["erp", "shop", "middle"] }', ""),
    "slip": ('{ slip = "{body.to}", allow = ["erp", "shop", "middle"] }', ""),
    "sticky": ('"middle"', 'by = "sticky:{body.id}"'),
    "weight": ('"middle"', 'by = "weight", weights = { "erp" = 3 }'),
    "compare": ('"middle"', 'by = "share:{body.id}", shares = { "erp" = "50%" }, compare = true'),
}


def rename(text: str, names: Mapping[str, str] = NEW) -> str:
    """Replaces the names in double quotes, and renames the sections."""
    if not names:
        return text
    text = re.sub(r'(?<=[":])(?<!memory = ")\w+(?=")', lambda found: names.get(found[0], found[0]), text)
    return re.sub(r"(?m)^(route|target)\.(\w+) = \{", lambda it: f'{it[1]}.{names[it[2]]} = {{ was = "{it[2]}",', text)


def config_with(step: str = "", to: str = '"shop"', middle: str = POST, keys: str = "") -> str:
    return f"""esb = 2
defaults.owner = "tests@example.org"
target.shop = {{ file = "out", name = "all.jsonl", append = true }}
target.middle = {{ {middle} }}
target.erp = {{ {POST} }}
route.first = {{ {keys} from = {{ memory = "in" }}, do = [{READ}, {step}], to = [{to}] }}
"""


@asynccontextmanager
async def open_renamed(text: str, names: Mapping[str, str] = NEW) -> AsyncIterator[Harness]:
    async with open_harness(text) as harness:
        if names:
            await harness.apply_config(rename(text, names))
        yield harness


async def list_sent(text: str, names: Mapping[str, str], failure: str, count: int) -> list[tuple[str, ...]]:
    """The attempts at all targets. `erp` responds twice, then finds nothing, and so on."""
    async with open_renamed(text, names) as harness:
        doubles = {name: harness.targets[names.get(name, name)] for name in TARGETS}
        doubles["erp"].answer(*[RESPONSE, RESPONSE, "404"] * count)
        doubles["middle"].answer(*[failure or RESPONSE] * count)
        for number in range(count):
            body = f'{{"id": {number}, "to": ["erp", "shop"], "rows": [{{"n": 1}}, {{"n": 2}}, {{"n": 3}}]}}'
            await harness.send("first", rename(body, names), source_id=str(number))
            await harness.settled()
        assert await harness.run_until_done(60)
    return sorted(
        (name, item.id, item.headers.get("undoes", ""), item.body.decode())
        for name, double in doubles.items()
        for item in double.received
    )


async def check_same_result(text: str, failure: str = "", count: int = 8, *, has_same_ids: bool = True) -> None:
    plain = await list_sent(text, {}, failure, count)
    assert plain
    renamed = await list_sent(text, NEW, failure, count)
    assert [(name, body) for name, *_, body in renamed] == [(name, rename(body)) for name, *_, body in plain]
    if has_same_ids:
        assert [ids for _, *ids, _ in renamed] == [ids for _, *ids, _ in plain]


def test_each_component_that_names_targets_is_tried() -> None:
    naming = {item.name for item in registry().components.values() if item.asks or item.targets}
    assert naming - set(STEPS) == {"any_of"}


@pytest.mark.parametrize("step", STEPS)
async def test_a_step_has_the_same_result(step: str) -> None:
    await check_same_result(config_with(STEPS[step]))


@pytest.mark.parametrize("way", WAYS)
async def test_a_way_has_the_same_result(way: str) -> None:
    """The copy of a dead letter has a random ID."""
    await check_same_result(config_text(way), WAYS[way].failure, count=1, has_same_ids="dead" not in way)


@pytest.mark.parametrize("kind", RECIPIENTS)
async def test_a_message_chooses_the_same_recipients(kind: str) -> None:
    to, group = RECIPIENTS[kind]
    middle = f'any_of = ["erp", "shop"], {group}' if group else POST
    await check_same_result(config_with(to=to, middle=middle))


@pytest.mark.parametrize(
    ("way", "field", "name"),
    [
        ("response", "target", "middle"),
        ("dead", "target", "middle"),
        ("dead", "route", "first"),
        ("topic", "route", "first"),
    ],
)
async def test_source_has_the_written_name(way: str, field: str, name: str) -> None:
    text = config_text(way, f'{POST}, do = [{{ set = {{ "body.sender" = "source.{field}" }} }}]')
    sent = await list_sent(text, NEW, WAYS[way].failure, count=1)
    assert f'"sender":"{NEW[name]}"' in sent[0][-1]


async def test_a_key_with_the_name_of_the_route_is_still_known() -> None:
    text = config_with(keys='once = "{message.route} {body.id}",')
    async with open_harness(text) as harness:
        first = await harness.send("first", '{"id": 1}')
        await harness.apply_config(rename(text))
        again = await harness.send("first", '{"id": 1}')
    assert again.id == first.id


async def test_a_key_keeps_a_field_of_the_source_that_only_looks_like_a_name() -> None:
    async with open_renamed(config_with(keys='once = "{source.route}",')) as harness:
        first = await harness.send("first", "{}", about={"route": "first"})
        other = await harness.send("first", "{}", about={"route": NEW["first"]})
    assert other.id != first.id


async def test_a_saga_that_waits_during_the_rename_repeats_no_request() -> None:
    text = config_with(STEPS["saga"])
    async with open_harness(text) as harness:
        harness.targets["erp"].answer("down")
        await harness.send("first", '{"id": 1}')
        await harness.settled()
        await harness.apply_config(rename(text))
        assert await harness.run_until_done(3600)
        taken = {name: len(double.taken) for name, double in harness.targets.items()}
    assert taken == {"middle": 1, NEW["middle"]: 0, NEW["erp"]: 1, NEW["shop"]: 1}


async def test_an_open_notice_stays_the_same_problem(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DecisionLog, "keep_doubt", report_as_sent)
    steps = 'do = [{ set = { "body.t" = "string(timestamp(body.id))" } }]'
    text = config_with('{ tap = "middle" }', middle=f"{POST}, {steps}")
    async with open_harness(text) as harness:
        await harness.send("first", '{"id": 2026011510}')
        await harness.advance(60)
        [before] = await harness.bus.store.read(notice_table.read_notices)
        await harness.apply_config(rename(text))
        assert is_problem(before, harness.bus.config)
        await harness.send("first", '{"id": 2026011511}')
        await harness.advance(60)
        [after] = await harness.bus.store.read(notice_table.read_notices)
        [(_, problem)] = harness.bus.notices.list_open()
    assert after.name == before.name
    assert problem.place.startswith(f"target.{NEW['middle']}.")


async def test_a_paused_connection_still_holds_its_target() -> None:
    text = config_with(to='"middle"', middle='connection = "api", method = "POST", path = "/", id_header = "Key"')
    text += 'connection.api = { http = "http://erp.example.org" }\n'
    async with open_harness(text) as harness:
        harness.bus.pauses.connections.pause("api", "maintenance", until=None, by="ann")
        await harness.apply_config(rename(text))
        await harness.send("first", '{"id": 1}')
        await harness.settled()
        assert harness.bus.pauses.find_paused_connection("target", "middle") == "api"
        assert harness.targets[NEW["middle"]].received == []


@pytest.mark.slow
async def test_a_process_of_the_pool_plans_with_the_same_names(tmp_path) -> None:
    text = config_with(STEPS["set"], to=RECIPIENTS["from"][0])
    file = tmp_path / "routes.toml"
    file.write_text(text)

    async def rename_and_send(harness: Harness) -> list[object]:
        await harness.apply_config(rename(text))
        file.write_text(text)  # the second bus starts with it too
        return await send_singly(harness, "first", [b'{"to": "shop"}', b'{"to": "store"}'])

    assert await compare_scenario(file, rename_and_send) > 0
