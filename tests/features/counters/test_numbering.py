"""An interchange without a reference gets its control numbers when it is sent, and keeps them."""

import asyncio
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.memory import MemoryOptions
from support import held_items
from support.interchanges import PAIR, WRITE, control, group, isa13, ship, shipment, shipping, x12
from support.kills_after_commits import deaths

from esb import Component, Delivery, Incoming, Receipt, hook
from esb.admin.store import replay
from esb.admin.store.dead_letter_queries import Selection
from esb.config.loader import load, load_with_problems
from esb.dry_run.impact import impact_on
from esb.engine.routing.probe_mark import ProbeMark
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import list_deliveries
from esb.engine.store.outbox.engine_queries import message_state
from esb.features.canary.control import start_configured
from esb.features.counters import numbers
from esb.features.counters.endpoints import set_counter
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, Harness, open_config_harness, open_harness, write_config

ORDERED = 'order_by = "all"'
ARCHIVE = '[target.archive]\nmemory = "archive"\n'
RENUMBER = '[{ read = "x12" }, { write = "x12", counter = true }]'
ACT = OperatorAction(what="release")


async def counters(bus: Harness) -> dict[str, int]:
    return {item.name: item.last for item in await bus.bus.store.query(numbers.read_counters)}


async def test_each_pair_of_partners_counts_from_1_in_heads_and_feet() -> None:
    async with open_harness(shipping(ORDERED)) as bus:
        await ship(bus, shipment(1), shipment(2, to="OTHER"), shipment(3))
        bodies = bus.targets["shop"].bodies
        assert isa13(bodies) == [1, 1, 2]
        assert b"*2*X*004010~ST*" in bodies[2]
        assert bodies[2].endswith(b"GE*1*2~IEA*1*000000002~")
        assert await counters(bus) == {
            PAIR: 2, f"{PAIR}/groups": 2, "x12/ZZ:MILL/ZZ:OTHER": 1, "x12/ZZ:MILL/ZZ:OTHER/groups": 1,
        }  # fmt: skip
        (note,) = [row.note for row in await bus.bus.store.query(list_deliveries)][2:]
        assert note == f"numbers: {PAIR} 2, {PAIR}/groups 2"


async def test_numbers_ascend_in_the_order_of_sending_also_after_failures() -> None:
    async with open_harness(shipping(ORDERED)) as bus:
        bus.targets["shop"].answer("down", "ok", "timeout", "ok")
        await ship(bus, *map(shipment, range(4)))
        await bus.run_until_done(3600)
        assert isa13(item.body for item in bus.targets["shop"].received) == [1, 1, 2, 2, 3, 4]


async def test_concurrent_deliveries_get_different_numbers() -> None:
    async with open_harness(shipping("concurrency = 32")) as bus:
        await asyncio.gather(*(bus.send("out", shipment()) for _ in range(40)))
        await bus.settled()
        assert sorted(isa13(bus.targets["shop"].bodies)) == list(range(1, 41))


async def test_a_dead_letter_keeps_its_number_for_a_year_and_a_replay_of_a_delivered_one_gets_a_new_one() -> None:
    async with open_harness(shipping()) as bus:
        store, shop = bus.bus.store, bus.targets["shop"]
        bus.bus.maintenance.interval_s = 1e12
        shop.answer("400")
        await ship(bus)
        await ship(bus)
        bus.clock.advance(365 * 86400)
        await bus.bus.maintenance.run_once()
        await held_items.release(store, "dead", Selection(), ACT)
        bus.bus.outbound.wake()
        await bus.settled()
        await store.write(lambda transaction: replay.resend_outputs(transaction, {shop.received[0].id: []}, ACT))
        bus.bus.outbound.wake()
        await bus.settled()
        assert isa13(item.body for item in shop.received) == [1, 2, 1, 3]


@pytest.mark.slow
async def test_a_kill_after_any_commit_changes_no_number_and_gives_none_twice(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, shipping(f'{ORDERED}\nacknowledged_within = "1h"'), {}), registry)

    async def send(bus: Harness) -> None:
        for name in "ab":
            await bus.send("out", shipment(name))

    async with open_config_harness(config, registry, tmp_path) as bus:
        stores = await deaths(bus, tmp_path / "kills", asyncio.ensure_future(send(bus)), ["shop"])
    assert len(stores) >= 6
    for folder, before in stores:
        async with open_config_harness(config, registry, folder) as bus:
            await ship(bus, shipment("c"))
            after = {item.id: item.body for item in bus.targets["shop"].taken}
        assert all(after[name] == body for name, body in before.items() if name in after)
        assert isa13((before | after).values()) == list(range(1, len(before | after) + 1))


async def test_the_number_after_nine_nines_is_1() -> None:
    async with open_harness(shipping(ORDERED)) as bus:
        await set_counter(control(bus), {"name": PAIR, "number": 999_999_999, "reason": "test"})
        await ship(bus, shipment(), shipment())
        assert isa13(bus.targets["shop"].bodies) == [999_999_999, 1]


async def test_targets_that_get_the_same_bytes_get_the_same_numbers_and_others_do_not() -> None:
    to = '["shop", "archive", { target = "other", do = [{ read = "x12" }, { write = "x12", newline = "\\n" }] }]'
    async with open_harness(shipping(to=to, more=f'{ARCHIVE}[target.other]\nmemory = "other"')) as bus:
        await ship(bus)
        assert bus.targets["shop"].bodies == bus.targets["archive"].bodies
        assert sorted(isa13([*bus.targets["shop"].bodies, *bus.targets["other"].bodies])) == [1, 2]


async def test_probes_and_copies_use_up_no_number() -> None:
    do = '[{ read = "json" }, { map = "notice" }, { write = "x12" }, { tap = "archive" }]'
    async with open_harness(shipping('acknowledged_within = "1h"', do=do, more=ARCHIVE)) as bus:
        mark = ProbeMark("check", {"shop": "shop"})
        await bus.bus.inbound.inject("out", Incoming(body=shipment().encode()), mark)
        await bus.settled()
        await ship(bus)
        probe, real = bus.targets["shop"].bodies
        assert (b"*UNCOUNTED*" in probe, isa13([real])) == (True, [1])
        assert b"*UNCOUNTED*" in bus.targets["archive"].bodies[0]
        assert set((await counters(bus)).values()) == {1}


async def test_a_plan_sees_no_change_and_uses_up_no_number() -> None:
    async with open_harness(shipping()) as bus:
        await ship(bus)
        running = (bus.bus.config, bus.bus.registry)
        impact = await impact_on([bus.bus.store.folder], 10, running, running, frozenset({"out"}))
        assert (impact.same, impact.groups, (await counters(bus))[PAIR]) == (1, [], 1)


async def test_a_target_that_pipelines_gets_interchanges_with_their_numbers(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*arguments: object) -> None:
        raise AssertionError

    monkeypatch.setattr(Double, "deliver_pipelined", refuse, raising=False)
    async with open_harness(shipping("concurrency = 32")) as bus:
        await asyncio.gather(*(bus.send("out", shipment()) for _ in range(12)))
        await bus.settled()
        assert sorted(isa13(bus.targets["shop"].bodies)) == list(range(1, 13))


async def test_a_given_reference_stays_and_uses_no_counter() -> None:
    body = x12(*group("PO", 7, "850", "MSG*UNCOUNTED"))
    async with open_harness(shipping(do='[{ read = "x12" }, { write = "x12" }]')) as bus:
        await ship(bus, body)
        assert (bus.targets["shop"].bodies, await counters(bus)) == ([body.encode()], {})


async def test_each_part_of_a_split_gets_its_own_numbers() -> None:
    do = '[{ read = "x12" }, { split = "body.messages" }, { write = "x12", counter = true }]'
    async with open_harness(shipping(ORDERED, do=do)) as bus:
        await ship(bus, x12(*group("PO", 7, "850", "BEG*1"), *group("PO", 8, "850", "BEG*2")))
        assert bus.targets["shop"].bodies == [
            x12(*group("PO", number, "850", f"BEG*{number}"), number=number).encode() for number in (1, 2)
        ]


async def test_groups_do_not_repeat_the_numbers_of_the_next_interchange() -> None:
    body = x12(*group("PO", 7, "850", "BEG*1"), *group("IN", 7, "810", "BIG*1"))
    async with open_harness(shipping(ORDERED, do=RENUMBER)) as bus:
        await ship(bus, body, body)
        second = x12(*group("PO", 3, "850", "BEG*1"), *group("IN", 4, "810", "BIG*1"), number=2)
        assert bus.targets["shop"].bodies[1] == second.encode()


async def test_a_body_that_is_stored_in_a_file_is_numbered() -> None:
    content = [f"MSG*{'x' * 200}"] * 400
    async with open_harness(shipping(do=RENUMBER)) as bus:
        await ship(bus, x12(*group("PO", 7, "850", *content)))
        assert bus.targets["shop"].bodies == [x12(*group("PO", 1, "850", *content), number=1).encode()]


@pytest.mark.slow
@pytest.mark.parametrize(("do", "counter"), [('[{ read = "x12" }]', ", counter = true"), (RENUMBER, "")])
async def test_a_batch_gets_one_number_and_keeps_it(do: str, counter: str) -> None:
    batch = f'concurrency = 1\nbatch = {{ as = "x12", count = 2{counter} }}'
    async with open_harness(shipping(batch, do=do)) as bus:
        bus.targets["shop"].answer("timeout")
        for _ in range(2):
            await ship(bus, *[x12(*group("PO", 7, "850", "BEG*1"))] * 2)
            await bus.run_until_done(3600)
        assert isa13(item.body for item in bus.targets["shop"].received) == [1, 1, 2]
        assert bus.targets["shop"].bodies[1].endswith(b"GE*2*2~IEA*1*000000002~")


async def test_a_target_that_takes_many_deliveries_gets_each_with_its_number() -> None:
    got: list[bytes] = []

    class Many:
        async def deliver(self, delivery: Delivery) -> None:
            raise AssertionError

        async def deliver_many(self, deliveries: Sequence[Delivery]) -> list[Receipt | None]:
            got.extend([await item.body() for item in deliveries])
            return [None] * len(deliveries)

    class Plugin:
        @hook
        def esb_targets(self) -> list[Component[Any]]:
            return [
                Component(
                    kind="target", name="many", about="Takes many", options=MemoryOptions, main="name", example="",
                    open=lambda options, context: nullcontext(Many()), idempotent="yes",
                )
            ]  # fmt: skip

    text = shipping("batch = { count = 2 }").replace('memory = "shop"', 'many = "shop"')
    async with open_harness(text, plugins=[Plugin()], real=["shop"]) as bus:
        await ship(bus, shipment(), shipment())
    assert isa13(got) == [1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["997", "999"])
async def test_acknowledgements_share_the_sequence_of_their_partners(kind: str) -> None:
    route = (
        f'[route.ack]\nfrom = {{ memory = "a" }}\ndo = [{{ acknowledge = "{kind}", counter = true }}]\nto = ["shop"]'
    )
    async with open_harness(shipping(ORDERED, more=route)) as bus:
        await ship(bus)
        await ship(bus, x12(*group("PO", 7, "850", "BEG*1")), x12(), route="ack")
        _, answer, technical = bodies = bus.targets["shop"].bodies
        assert isa13(bodies) == [1, 2, 3]
        assert (b"~AK1*PO*7" in answer, b"~GE*1*2~" in answer, b"~TA1*000000900*" in technical) == (True, True, True)


@pytest.mark.parametrize(
    ("target", "do", "codes"),
    [
        ('batch = { as = "x12" }', "[]", []),
        ('batch = { as = "lines", counter = true }', "[]", ["E112"]),
        ("", '[{ acknowledge = "997" }]', []),
        ('[target.both]\nany_of = ["shop", "acks"]\nacknowledged_within = "1h"', "[]", ["E112"]),
    ],
)
def test_check_reports_options_without_effect(tmp_path: Path, target: str, do: str, codes: list[str]) -> None:
    _, found = load_with_problems(write_config(tmp_path, shipping(target, do=do), {}), load_plugins(), {})
    assert [item.code for item in found if item.code != "W302"] == codes


async def test_a_reply_without_its_numbers_is_refused() -> None:
    do = '[{ read = "json" }, { map = "notice" }, { write = "x12" }, { reply = "{body}" }]'
    text = shipping(do=do).replace('{ memory = "out" }', "{ route = true }")
    async with open_harness(text) as bus:
        (uid,) = await ship(bus)
        status = await bus.bus.store.read(message_state, uid)
        assert (status.state, "has no control number" in status.reason) == ("quarantined", True)


PACK = """
import base64
def pack(message):
    return message.with_body(base64.b64encode(message.body))
def label(message):
    return message.with_(media_type="text/plain")
def sign(message):
    return message.with_header("x-size", str(len(message.body)))
"""
WRAP = """
[map.wrapped]
data = 'base64.encode(raw)'
[route.wrap]
from = { route = true }
do = [{ map = "wrapped" }, { write = "json" }]
to = ["shop"]
"""


def with_own_steps(text: str, folder: Path) -> AbstractAsyncContextManager[Harness]:
    path = write_config(folder, f'{text}\n[bus]\nplugins = "plugins"', {"plugins/own.py": PACK})
    registry = load_plugins(folder / "plugins")
    return open_config_harness(load(path, registry), registry, folder)


def after_write(steps: str) -> str:
    return f"{WRITE[:-1]}, {steps}]"


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        shipping(do=after_write('{ python = "own:pack" }')),
        shipping(do=after_write('{ python = "own:label" }')),
        shipping(do=after_write('{ read = "text" }, { write = "json" }')),
        shipping(to='["route:wrap"]', more=WRAP),
    ],
    ids=["encoded", "another media type", "read as a text", "wrapped by another route"],
)
async def test_a_step_that_hides_the_places_of_the_numbers_is_refused(text: str, tmp_path: Path) -> None:
    async with with_own_steps(text, tmp_path) as bus:
        await ship(bus)
        reasons = await bus.bus.store.query(lambda db: db.execute("SELECT reason FROM message").fetchall())
        assert bus.targets["shop"].bodies == []
        assert "has no control numbers yet" in str(reasons)


@pytest.mark.slow
@pytest.mark.parametrize("steps", ['{ python = "own:sign" }', '{ read = "x12" }, { write = "x12", newline = "\\n" }'])
async def test_a_step_that_keeps_the_places_of_the_numbers_goes_on(steps: str, tmp_path: Path) -> None:
    note = '{ target = "archive", do = [{ map = "sent" }, { write = "json" }] }'
    text = shipping(do=after_write(steps), to=f'["shop", {note}]', more=f"{ARCHIVE}[map.sent]\nid = 'message.id'")
    async with with_own_steps(text, tmp_path) as bus:
        await ship(bus)
        assert (isa13(bus.targets["shop"].bodies), len(bus.targets["archive"].bodies)) == ([1], 1)


async def test_a_copy_without_numbers_is_logged_once_and_noted_each_time(caplog: pytest.LogCaptureFixture) -> None:
    async with open_harness(shipping(do=after_write('{ tap = "archive" }'), more=ARCHIVE)) as bus:
        await ship(bus, shipment(), shipment())
        rows = await bus.bus.store.query(list_deliveries)
    assert [row.note for row in rows if row.target == "archive"] == ["a copy: UNCOUNTED in place of its numbers"] * 2
    assert caplog.text.count("archive gets copies with UNCOUNTED") == 1


async def test_only_the_target_that_answers_uses_numbers_when_two_are_compared() -> None:
    group = '[target.both]\nany_of = ["shop", "archive"]\nshares = { archive = "100%" }\ncompare = true'
    group += '\nby = "share:{message.id}"'
    async with open_harness(shipping(to='["both"]', more=ARCHIVE + group)) as bus:
        await ship(bus)
        assert isa13(bus.targets["shop"].bodies) == [1]
        assert (b"*UNCOUNTED*" in bus.targets["archive"].bodies[0], (await counters(bus))[PAIR]) == (True, 1)


@pytest.mark.slow
@pytest.mark.parametrize("share", ["0%", "100%"])
async def test_a_canary_uses_one_number_for_each_interchange(share: str, tmp_path: Path) -> None:
    text = shipping(ORDERED, more=f'[bus]\ncanary = {{ config = "next.toml", share = "{share}" }}')
    tried = shipping(ORDERED).replace('"00"', '"05"')
    async with open_harness(text, files={"next.toml": tried}, folder=tmp_path) as bus:
        await start_configured(bus.bus)
        await ship(bus, shipment(), shipment())
        bodies = bus.targets["shop"].bodies
        assert (isa13(bodies), (await counters(bus))[PAIR]) == ([1, 2], 2)
        assert (b"BSN*05" in bodies[0]) == (share == "100%")


async def test_interchanges_that_are_joined_as_lines_get_a_number_each() -> None:
    async with open_harness(shipping('batch = { as = "lines", count = 2 }')) as bus:
        await ship(bus, shipment(), shipment())
        assert isa13(bus.targets["shop"].bodies[0].splitlines()) == [1, 2]
