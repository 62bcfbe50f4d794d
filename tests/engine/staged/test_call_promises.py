"""A call can say that it only reads, or that a repeat does no harm; a saga can call one target twice (R16, R20)."""

import json

import pytest
from support import held_items
from support.config_schema import fits
from support.message_outcomes import fate
from support.small_configs import lint_messages, loaded

from esb import Reply
from esb.admin.store.dead_letter_queries import Selection
from esb.config.writes import describe_changes
from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import open_replanner
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import Harness, open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.careful]
unknown = { as = "park" }
[target.out]
memory = "out"
[route.r]
from = { http = "POST /r" }
do = [{ read = "json" }, STEPS]
to = ["out"]
[target.erp]
http = "POST http://127.0.0.1:9/erp"
"""
PARKS = 'retry = "careful"\n'
ASKS = """ask_first = { target = "find", after = "5s", arrived = "reply.n > 0", not_arrived = "reply.n == 0" }
[target.find]
http = "GET http://127.0.0.1:9/erp/{body.id}"
"""
STEPS = {
    "enrich": '{ enrich = "erp", with = "{body}", into = "local.a"KEY }',
    "ask": '{ ask = "erp", into = "local.a"KEY }',
    "ask list": '{ ask = ["erp"], into = "local.a"KEY }',
    "loop": '{ loop = "erp", into = "local.a", while = "false", most = 2KEY }',
    "saga": '{ saga = [{ ask = "erp"KEY }], into = "local.a" }',
}
SAGA = """{ into = "local.s", saga = [
  { name = "sale", ask = "erp", with = { new = 'body.id' },
    undo = { ask = "erp", with = { cancel = 'local.s.sale.id' }, safe_to_repeat = true } },
  { name = "look", ask = "erp", with = { read = 'local.s.sale.id' }, only_reads = true },
  { name = "confirm", ask = "erp", with = { confirm = 'local.s.look.id' } },
] }"""


def config(steps: str, erp: str = "", key: str = "") -> str:
    return CONFIG.replace("STEPS", steps.replace("KEY", key and f", {key} = true")) + erp


def answer(number: int) -> Reply:
    return Reply(body=json.dumps({"id": number}).encode())


async def send(bus: Harness, *answers: Reply | str) -> str:
    bus.targets["erp"].answer(*answers)
    uid = (await bus.send("r", '{"id": 7}')).id
    await bus.advance(60)
    return uid


def requests(bus: Harness) -> list[dict[str, int]]:
    return [json.loads(item.body) for item in bus.targets["erp"].received]


@pytest.mark.soak(ci_step=2)
@pytest.mark.slow
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize(("key", "erp"), [("only_reads", PARKS), ("safe_to_repeat", ASKS)], ids=["parks", "asks"])
async def test_a_call_with_a_promise_is_repeated_and_neither_parked_nor_asked_for(
    step: str, key: str, erp: str
) -> None:
    async with open_harness(config(STEPS[step], erp, key)) as bus:
        uid = await send(bus, "timeout", answer(1))
        assert (await fate(bus, uid), len(requests(bus))) == (("done", ""), 2)
        assert erp == PARKS or not bus.targets["find"].received


@pytest.mark.slow
@pytest.mark.parametrize(("erp", "count"), [("", 1), ("safe_to_repeat = true", 2)])
async def test_a_call_without_a_promise_follows_its_target(erp: str, count: int) -> None:
    async with open_harness(config(STEPS["ask"], PARKS + erp)) as bus:
        await send(bus, "timeout", answer(1))
        assert len(requests(bus)) == count


@pytest.mark.parametrize("step", STEPS)
def test_the_warning_ends_when_each_use_has_a_promise(step: str) -> None:
    def is_warned(text: str) -> bool:
        return any("W302" in line for line in lint_messages(text))

    promised = config(STEPS[step], key="safe_to_repeat")
    assert (lint_messages(promised), fits(promised)) == ([], True)
    assert is_warned(config(STEPS[step]))
    assert is_warned(promised.replace('["out"]', '["out", "erp"]'))


def test_a_promise_of_a_target_ends_the_warning_but_does_not_make_it_a_reader() -> None:
    [line] = lint_messages(config(STEPS["ask"], "safe_to_repeat = true"))
    assert "W317" in line
    asking = config(STEPS["ask"], ASKS.replace("GET", "POST") + "safe_to_repeat = true")
    assert any("find may change something" in line for line in lint_messages(asking))


def test_an_undo_does_not_share_the_promise_of_its_call() -> None:
    text = config('{ saga = [{ ask = "erp", undo = "erp", safe_to_repeat = true }] }')
    assert ["W302" in line for line in lint_messages(text)] == [True]


CALLED = """[route.inner]
from = { route = true }
do = [{ read = "json" }, { ask = "erp", safe_to_repeat = true }, { reply = "{body}" }]
to = ["out"]
"""


def test_a_promise_about_a_route_does_not_hide_its_writes() -> None:
    text = config('{ ask = "route:inner", only_reads = true }', CALLED)
    assert ["W309" in line for line in lint_messages(text)] == [True]
    found = loaded(text)
    assert describe_changes(found, found.routes["r"].do[1]) == ["erp through route inner", "out through route inner"]


async def test_a_saga_calls_one_target_several_times_and_each_answer_has_its_name() -> None:
    text = config(SAGA + ', { set = { body = "local.s" } }, { write = "json" }')
    assert fits(text)
    async with open_harness(text) as bus:
        await send(bus, answer(1), answer(2), answer(3))
        assert requests(bus) == [{"new": 7}, {"read": 1}, {"confirm": 2}]
        assert json.loads(bus.targets["out"].bodies[0]) == {"sale": {"id": 1}, "look": {"id": 2}, "confirm": {"id": 3}}


async def test_an_undo_has_its_own_request_and_promise_and_a_read_needs_none() -> None:
    async with open_harness(config(SAGA, PARKS)) as bus:
        uid = await send(bus, answer(1), answer(2), "409", "timeout", answer(4))
        assert requests(bus)[3:] == [{"cancel": 1}, {"cancel": 1}]
        assert await fate(bus, uid) == ("quarantined", "undone: confirm failed: status 409")


@pytest.mark.parametrize("name", ['"sale"', '"undo sale"', '""'])
def test_each_call_of_a_saga_needs_a_name_of_its_own(name: str) -> None:
    assert any("E660" in line for line in lint_messages(config(SAGA.replace('"confirm"', name))))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "state", "result"),
    [(answer(1), "done", {"id": 1}), (Reply(status=204, body=b""), "done", None), ("404", "quarantined", None)],
    ids=["content", "no content", "not found"],
)
async def test_ask_with_one_name_gives_the_response_itself(response: Reply | str, state: str, result: object) -> None:
    async with open_harness(config('{ ask = "erp", into = "body.a" }, { write = "json" }')) as bus:
        uid = await send(bus, response)
        assert (await fate(bus, uid))[0] == state
        assert [json.loads(body)["a"] for body in bus.targets["out"].bodies] == [result] * (state == "done")


async def test_ask_without_into_needs_no_response() -> None:
    text = config('{ ask = "erp" }').replace('http = "POST http://127.0.0.1:9/erp"', 'file = "erp"')
    async with open_harness(text) as bus:
        assert await fate(bus, await send(bus)) == ("done", "")
    assert any("E111" in line for line in lint_messages(config('{ ask = ["erp"] }')))


@pytest.mark.slow
@pytest.mark.parametrize(("key", "count"), [("only_reads", 2), ("safe_to_repeat", 1)])
async def test_after_a_release_only_a_read_is_sent_again(key: str, count: int) -> None:
    text = config(STEPS["ask"] + ', { ask = "other" }', '[target.other]\nhttp = "POST http://127.0.0.1:9/b"', key)
    async with open_harness(text) as bus:
        bus.targets["other"].answer("409")
        uid = await send(bus, answer(1))
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.advance(60)
        assert (await fate(bus, uid), len(requests(bus))) == (("done", ""), count)


@pytest.mark.slow
@pytest.mark.parametrize("is_undone", [True, False])
async def test_after_a_release_a_saga_with_one_target_repeats_only_reads_and_what_was_undone(is_undone: bool) -> None:
    text = config(SAGA + ', { ask = "other" }', '[target.other]\nhttp = "POST http://127.0.0.1:9/b"')
    async with open_harness(text) as bus:
        bus.targets["other"].answer(answer(9) if is_undone else "409")
        uid = await send(bus, answer(1), answer(2), *(["409", answer(3)] if is_undone else [answer(3)]))
        before = len(requests(bus))
        bus.targets["erp"].answer(*map(answer, (5, 6, 7) if is_undone else (2,)))
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.advance(60)
        assert await fate(bus, uid) == ("done", "")
        again = [{"new": 7}, {"read": 5}, {"confirm": 6}] if is_undone else [{"read": 1}]
        assert requests(bus)[before:] == again


async def test_explain_names_each_writing_step_also_behind_an_unknown_reply() -> None:
    steps = f'{STEPS["enrich"]}, {{ ask = "erp", if = "body.id > 1" }}, {{ ask = "route:inner" }}'
    async with (
        open_harness(config(steps, CALLED, "only_reads")) as bus,
        open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as replanner,
    ):
        found = await explain(replanner, example_message("r", b'{"id": 7}', {}, 0.0))
    assert [(line.name, line.text) for line in found.lines if line.kind == "writes"] == [
        ("step ask", "erp, under its if"),
        ("step ask 2", "erp through route inner, out through route inner"),
    ]


async def test_explain_names_the_writes_of_the_route_that_gets_the_parts() -> None:
    text = config('{ split = "body.rows" }', CALLED).replace('to = ["out"]', 'to = ["route:inner"]', 1)
    async with (
        open_harness(text) as bus,
        open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as replanner,
    ):
        found = await explain(replanner, example_message("r", b'{"rows": [{"id": 7}]}', {}, 0.0))
    assert [(line.name, line.text) for line in found.lines if line.kind == "writes"] == [("route inner", "erp, out")]
