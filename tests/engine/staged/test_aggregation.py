"""Steps with state gather messages or put them in order, also when the bus crashes in the middle (R21)."""

import asyncio
import json
from collections.abc import Sequence
from contextlib import nullcontext
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from support import held_items
from support.kills_after_commits import deaths, taken

from esb import Component, Delivery, Message, Rejected, hook
from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.status import read_status
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store_access import writable_access
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.engine.store.records import NewMessage, Stored
from esb.engine.store.sqlite.inflight_journal import encode_key
from esb.engine.store.startup import count_crashes
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

BEGIN = 'esb = 2\n[bus]\nname = "rounds"\n[defaults]\nowner = "tests@example.org"\n[target.x]\nmemory = "x"\n'
UNTIL = 'until = { count = "{body.lines}", idle = "30s", max_age = "1h" }'
ORDERS = f'{{ gather = "{{body.order}}", {UNTIL}, late = "park", whole = false }}'


def config_text(*steps: str, more: str = "") -> str:
    do = ", ".join(('{ read = "json" }', *steps))
    return f'{BEGIN}[route.r]\nfrom = {{ memory = "r" }}\ndo = [{do}]\nto = ["x"]\n{more}'


def bodies(bus: Harness, target: str = "x") -> list[Any]:
    return [json.loads(body) for body in bus.targets[target].bodies]


async def send(bus: Harness, *messages: Any) -> list[str]:
    sent = [(await bus.send("r", json.dumps(message))).id for message in messages]
    await bus.settled()
    return sent


async def fate(bus: Harness, uid: str) -> tuple[str, str]:
    found = await bus.bus.store.read(message_state, uid)
    assert found is not None
    return found.state, found.reason


async def test_the_lines_of_an_order_become_one_message_when_all_are_there_r21() -> None:
    async with open_harness(config_text(ORDERS)) as bus:
        lines = [{"order": order, "lines": 2, "n": n} for n in (1, 2) for order in ("a", "b")]
        first, *_ = await send(bus, *lines[:3])
        assert bodies(bus) == [[lines[0], lines[2]]]
        state, reason = await fate(bus, first)
        assert state == "gathered"
        assert bus.targets["x"].taken[0].id.removesuffix(".x") in reason
        late, _ = await send(bus, lines[0], lines[3])
        assert (await fate(bus, late)) == ("unmatched", "late: its group has ended (count)")
        assert len(bodies(bus)) == 2
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_group_ends_by_its_time_with_what_it_has() -> None:
    async with open_harness(config_text(ORDERS)) as bus:
        await send(bus, {"order": "a", "lines": 3})
        await bus.advance(20)
        await send(bus, {"order": "a", "lines": 3}, {"order": "b", "lines": 3})
        await bus.advance(29)
        assert bodies(bus) == []
        await bus.advance(1)
        assert [len(body) for body in bodies(bus)] == [2, 1]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_the_message_that_a_condition_names_ends_its_group_and_the_next_one_begins_another() -> None:
    step = """{ gather = "all", until = { when = 'body.last' }, into = "merge" }"""
    async with open_harness(config_text(step)) as bus:
        await send(bus, {"a": 1, "last": False}, {"b": 2, "last": True}, {"c": 3, "last": True})
        assert bodies(bus) == [{"a": 1, "b": 2, "last": True}, {"c": 3, "last": True}]
        assert len({item.id for item in bus.targets["x"].taken}) == 2


SPLIT = (
    '{ split = "body.lines", carry = { id = "body.id" } }',
    '{ keep = "body.n > 0", reason = "nothing ordered" }',
    '{ set = { "body.double" = "body.n * 2" } }',
)


@pytest.mark.slow
async def test_the_parts_of_a_split_come_together_again_and_those_that_failed_are_known() -> None:
    more = """cases = [{ name = "whole", when = 'size(source.gathered.failed) == 0', to = ["x"] }, { name = "rest", otherwise = true, to = ["y"] }]
[target.y]
memory = "y"
"""
    text = config_text(*SPLIT, '{ gather = "split" }', more=more).replace('to = ["x"]\ncases', "cases")
    async with open_harness(text) as bus:
        [whole] = await send(bus, {"id": 7, "lines": [{"n": 1}, {"n": 0}, {"n": 3}]})
        assert bodies(bus) == [[{"n": 1, "double": 2}, {"n": 3, "double": 6}]]
        assert (await fate(bus, whole))[0] == "split"
        await send(bus, {"id": 8, "lines": [{"n": 1}, {"n": "two"}, {"n": 3}]}, {"id": 9, "lines": []})
        assert bodies(bus, "y") == [[{"n": 1, "double": 2}, {"n": 3, "double": 6}]]
        assert bodies(bus)[1:] == [[]]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_numbered_messages_go_on_in_order_and_no_gap_is_waited_for_for_ever() -> None:
    step = '{ resequence = "{body.n}", key = "{body.k}", gap = "1m" }'
    async with open_harness(config_text(step)) as bus:
        sent = await send(bus, *({"k": "a", "n": n} for n in (2, 3, 1, 1, 5, 7)))
        assert [body["n"] for body in bodies(bus)] == [1, 2, 3]
        assert (await fate(bus, sent[3])) == ("dropped", "duplicate: number 1 has gone on")
        assert (await fate(bus, sent[4])) == ("open", "waits for number 4")
        await bus.advance(60)
        assert [body["n"] for body in bodies(bus)] == [1, 2, 3, 5, 7]
        [late] = await send(bus, {"k": "a", "n": 4})
        assert (await fate(bus, late)) == ("unmatched", "late: number 4 was waited for no longer")
        await send(bus, {"k": "a", "n": 8}, {"k": "b", "n": 1})
        assert [body["n"] for body in bodies(bus)][5:] == [8, 1]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


ALL = """[route.parts]
from = { memory = "parts" }
do = [{ read = "json" }, { split = "body" }, { set = { "body.seen" = "true" } }, { gather = "split" }]
to = ["x"]
[route.stream]
from = { memory = "stream" }
do = [{ read = "json" }, { resequence = "{body.seq}", gap = "1m" }]
to = ["x"]
"""
SENT = [
    ("r", {"order": "a", "lines": 2, "n": 1}),
    ("parts", [{"n": 1}, {"n": 2}]),
    ("stream", {"seq": 2}),
    ("r", {"order": "b", "lines": 2, "n": 1}),
    ("r", {"order": "a", "lines": 2, "n": 2}),
    ("stream", {"seq": 1}),
]


async def send_all(bus: Harness) -> None:
    """Each with a claim: a source that had no answer reads its message again (R2)."""
    for number, (route, body) in enumerate(SENT):
        await bus.send(route, json.dumps(body), source_id=str(number))


@pytest.mark.slow
async def test_a_kill_after_any_commit_gives_the_same_groups_r21(tmp_path: Path) -> None:
    async with open_harness(config_text(ORDERS, more=ALL)) as bus:
        sending = asyncio.ensure_future(send_all(bus))
        left = await deaths(bus, tmp_path, sending, ["x"])
        await bus.advance(31)
        made = taken(bus, ["x"])
        assert sorted(len(body) for body in bodies(bus) if isinstance(body, list)) == [1, 2, 2]
        assert len(made) == 5
        assert len(left) > len(SENT)
        for place, before in left:
            async with open_config_harness(bus.bus.config, bus.bus.registry, place, clock=VirtualClock()) as again:
                await send_all(again)
                await again.advance(31)
                assert {**before, **taken(again, ["x"])} == made
                assert (await again.bus.store.query(check_accounting_now)).balanced


async def test_a_group_survives_a_reload_and_is_sent_when_its_step_is_removed_r21() -> None:
    async with open_harness(config_text(ORDERS, more='[target.y]\nmemory = "y"\n')) as bus:
        await send(bus, {"order": "a", "lines": 2}, {"order": "b", "lines": 2})
        await bus.apply_config(
            config_text(
                ORDERS.replace("30s", "20s"), '{ set = { "body" = "body" } }', more='[target.y]\nmemory = "y"\n'
            )
        )
        await send(bus, {"order": "a", "lines": 2})
        assert [len(body) for body in bodies(bus)] == [2]
        await bus.apply_config(config_text(more='[target.y]\nmemory = "y"\n'))
        await bus.settled()
        assert [len(body) for body in bodies(bus)] == [2, 1], "b ends with what it has"
        await send(bus, {"order": "b"})
        assert bodies(bus)[2:] == [{"order": "b"}]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_messages_that_wait_for_a_number_go_on_when_the_step_leaves_the_configuration_r21() -> None:
    async with open_harness(config_text('{ resequence = "{body.n}", gap = "1h" }')) as bus:
        await send(bus, *({"n": n} for n in range(300, 1, -1)))
        assert bodies(bus) == []
        await bus.apply_config(config_text())
        await bus.settled()
        assert [body["n"] for body in bodies(bus)] == list(range(2, 301))
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_part_that_is_corrected_after_its_whole_is_gathered_goes_on_by_itself() -> None:
    do = '{ split = "body" }, { set = { "body.half" = "body.n / 2" } }, { gather = "split", whole = false }'
    async with open_harness(config_text(do)) as bus:
        await send(bus, [{"n": 2}, {"m": 4}])
        assert [len(body) for body in bodies(bus)] == [1]
        store = bus.bus.store
        [letter] = await held_items.found(store, "quarantine")
        await held_items.edit(store, letter.id, b'{"n": 4}', OperatorAction(what="edit"))
        await held_items.release(store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert bodies(bus)[1:] == [[{"n": 4, "half": 2}]]
        assert (await store.query(check_accounting_now)).balanced


async def test_open_groups_are_listed_with_their_start() -> None:
    async with open_harness(config_text(ORDERS, more=ALL)) as bus:
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        assert (await read_status(control, {}))["rounds"] == []
        await send(bus, {"order": "a", "lines": 3})
        await bus.advance(10)
        await send(bus, {"order": "a", "lines": 3}, {"order": "b", "lines": 3})
        await bus.send("stream", '{"seq": 2}')
        await bus.settled()
        first, second = (await control.backlog.list_waiting({}))["rounds"]
        assert (first["route"], first["step"], first["open"], first["held"]) == ("r", "gather", 2, 3)
        assert (second["route"], second["open"], second["held"]) == ("stream", 1, 1)
        assert datetime.fromisoformat(first["oldest"]).timestamp() == bus.clock.now() - 10


async def test_a_message_whose_body_is_gone_holds_up_no_other_r4(caplog: pytest.LogCaptureFixture) -> None:
    async with open_harness(config_text(ORDERS)) as bus:
        store, stored = bus.bus.store, bus.bus.store.events.on_stored

        def lost(message: NewMessage, outcome: Stored) -> None:
            if message.body.file is not None:
                (store.bodies.folder / message.body.file).unlink()
            stored(message, outcome)

        store.events.on_stored = lost
        await asyncio.gather(
            bus.send("r", json.dumps({"order": "a", "lines": 1, "pad": "x" * 100_000})),
            bus.send("r", '{"order": "b", "lines": 1}'),
        )
        await bus.settled()
        assert bodies(bus) == [[{"order": "b", "lines": 1}]]
        assert "waits for the store" in caplog.text


async def test_a_message_from_another_route_is_gathered_and_split_at_once() -> None:
    more = """[route.a]
from = { memory = "a" }
to = ["route:r"]
[route.b]
from = { memory = "b" }
to = ["route:c"]
[route.c]
from = { route = true }
do = [{ read = "json" }, { split = "body" }, { gather = "split" }]
to = ["x"]
"""
    text = config_text(ORDERS, more=more).replace('from = { memory = "r" }', "from = { route = true }")
    async with open_harness(text) as bus:
        for _ in range(2):
            await bus.send("a", '{"order": "a", "lines": 2}')
        await bus.send("b", "[1, 2]")
        await bus.settled()
        assert bodies(bus) == [[{"order": "a", "lines": 2}] * 2, [1, 2]]


async def test_a_step_that_makes_two_messages_of_one_is_refused_in_front_of_a_gather() -> None:
    class Twice:
        def apply(self, message: Message) -> Sequence[Message]:
            return (message, message.with_body({"second": True}))

    class Options(Struct, frozen=True, forbid_unknown_fields=True):
        by: int = 2

    class Plugin:
        @hook
        def esb_steps(self) -> list[Component[Any]]:
            return [
                Component(
                    kind="step", name="twice", about="Two of one.", options=Options, main="by",
                    open=lambda options, context: nullcontext(Twice()), example="do = [{ twice = 2 }]",
                )
            ]  # fmt: skip

    async with open_harness(config_text("{ twice = 2 }", ORDERS), plugins=[Plugin()]) as bus:
        [sent] = await send(bus, {"order": "a", "lines": 1})
        state, reason = await fate(bus, sent)
        assert state == "quarantined"
        assert "2 messages of one, but gather takes only one" in reason


async def test_parts_that_pass_by_a_gather_are_no_empty_message() -> None:
    do = """{ split = "body" }, { gather = "split", if = 'header.whole == "yes"' }"""
    async with open_harness(config_text(do)) as bus:
        await bus.send("r", "[1, 2]")
        await bus.send("r", "[3, 4]", headers={"whole": "yes"})
        await bus.settled()
        assert sorted(bodies(bus), key=str) == [1, 2, [3, 4]]


async def tenfold(delivery: Delivery) -> Reply | Exception:
    """Answers with ten times the number that it is asked for, and knows no 2."""
    number = int(await delivery.body())
    return Rejected("status 404") if number == 2 else Reply(status=200, body=str(10 * number).encode())


@pytest.mark.slow
async def test_messages_that_ask_another_system_first_are_gathered_and_put_in_order_with_its_answers() -> None:
    ask = '{ enrich = "z", with = "{body.n}", into = "body.told" }'
    more = f"""[target.z]
http = "GET http://127.0.0.1:1/{{body}}"
[route.ordered]
from = {{ memory = "ordered" }}
do = [{{ read = "json" }}, {ask}, {{ resequence = "{{body.n}}" }}]
to = ["x"]
"""
    async with open_harness(
        config_text('{ split = "body" }', ask, '{ gather = "split", whole = false }', more=more)
    ) as bus:
        bus.targets["z"].answer(*[tenfold] * 5)
        [whole] = await send(bus, [{"n": 1}, {"n": 2}, {"n": 3}])
        assert [[part["told"] for part in body] for body in bodies(bus)] == [[10, 30]]
        assert (await fate(bus, whole))[0] == "split"
        for n in (3, 1):
            await bus.send("ordered", json.dumps({"n": n}))
            await bus.settled()
        await bus.advance(60)
        assert bodies(bus)[1:] == [{"n": 1, "told": 10}, {"n": 3, "told": 30}]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_message_that_crashed_the_process_goes_on_when_it_is_released_r15(tmp_path: Path) -> None:
    registry, body = load_plugins(), {"order": "a", "lines": 2, "n": 1}
    loaded = load(write_config(tmp_path, config_text(ORDERS, more='once = "{body.n}"\n'), {}), registry)
    async with open_config_harness(loaded, registry, tmp_path / "before") as bus:
        (uid,) = await send(bus, body)
    async with open_config_harness(loaded, registry, tmp_path) as bus:
        died = [("claim", encode_key(f"fold:1:{uid}:0").hex())]
        for _ in range(3):
            await bus.bus.store.write(lambda transaction: count_crashes(transaction, [], died))
    async with open_config_harness(loaded, registry, tmp_path) as bus:
        assert await send(bus, body) == [uid]
        assert (await fate(bus, uid))[0] == "quarantined"
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await send(bus, {**body, "n": 2})
        assert (await fate(bus, uid))[0] == "gathered"
        assert len(bodies(bus)) == 1
