"""A released message claims its `once` key (R3)."""

import json
from pathlib import Path

import pytest
from support import held_items
from support.encryption import encrypting
from support.former_keys import storing_former_keys
from support.message_outcomes import balanced

from esb import Incoming, Reply
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import waive_rule
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.message_queries import HeldQueue
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import Conflict
from esb.features.replay.send_again import send_message_again
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

ACTION = OperatorAction(what="release")
ONCE = 'once = "{body.id}"'
WAYS = {
    "plain": {},
    "enrich": {"step": '{ enrich = "api", with = "{body.id}", into = "local.found" },'},
    "split": {"step": '{ split = "body.rows" },'},
    "rows": {"step": f'{{ split = "body.rows", {ONCE} }},', "keys": ""},
    "gather": {"step": '{ gather = "{body.id}", until = { count = "1", max_age = "1s" } },'},
    "resequence": {"step": '{ resequence = "{body.n}", gap = "1s" },'},
    "order_by": {"keys": f'{ONCE}\norder_by = "{{body.id}}"\nwhen_stuck = "skip"'},
    "next route": {"to": "route:next"},
    "key of the next route": {"to": "route:next", "keys": "", "next_keys": ONCE},
}
FILES = {
    f"contracts/order@{version}.json": json.dumps({"type": "object", "properties": {"n": {"maximum": limit}}})
    for version, limit in ((1, 1), (2, 9))
}


def config(step: str = "", keys: str = ONCE, to: str = "out", next_keys: str = "") -> str:
    return f"""esb = 2
defaults.owner = "tests@example.org"
target.out.memory = "out"
target.api.memory = "api"
[route.next]
from = {{ route = true }}
{next_keys}
do = [{{ read = "json" }}]
to = ["out"]
[route.r]
from = {{ memory = "r" }}
bad = "quarantine"
{keys}
do = [{{ read = "json" }}, {{ check = "order@1" }}, {step} {{ write = "json" }}]
to = ["{to}"]
"""


def order(n: int, key: str = "A1") -> bytes:
    """Version 1 of the contract allows `n` up to 1."""
    return json.dumps({"id": key, "n": n, "rows": [{"id": key, "n": n}]}).encode()


async def send(bus: Harness, *bodies: bytes) -> list[str]:
    bus.targets["api"].answer(*[Reply(body=b"{}")] * 3)
    ids = [(await bus.send("r", body)).id for body in bodies]
    await bus.advance(3)
    return ids


async def release(bus: Harness, text: str = "", queue: HeldQueue = "quarantine") -> None:
    """Releases all; with the `text` of the configuration, under the wider contract."""
    if text:
        await bus.apply_config(text.replace("order@1", "order@2"))
    await held_items.release(bus.bus.store, queue, Selection(), ACTION)
    bus.bus.outbound.wake()
    await bus.advance(3)


async def sent_and_held(bus: Harness) -> tuple[int, list[str]]:
    """The number of deliveries, and the first word of each reason in the quarantine."""
    assert await balanced(bus)
    held = await held_items.found(bus.bus.store, "quarantine")
    return len(bus.targets["out"].taken), [item.reason.split()[0].rstrip(":") for item in held]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.soak(ci_step=3)
async def test_a_release_after_the_correction_is_a_conflict_that_a_second_release_sends(way: str) -> None:
    async with open_harness(text := config(**WAYS[way]), files=FILES) as bus:
        await send(bus, order(2), order(1))
        await release(bus, text)
        assert await sent_and_held(bus) == (1, ["conflict"])
        await release(bus)
        assert await sent_and_held(bus) == (2, [])
        assert len({item.id for item in bus.targets["out"].taken}) == 2


@pytest.mark.soak(ci_step=2)
@pytest.mark.parametrize("way", WAYS)
async def test_copies_that_are_released_together_and_a_later_repeat_are_sent_once(way: str) -> None:
    async with open_harness(text := config(**WAYS[way]), files=FILES) as bus:
        await send(bus, order(2), order(2))
        await release(bus, text)
        await send(bus, order(2))
        assert await sent_and_held(bus) == (1, [])


@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_a_waived_message_keeps_its_id_and_has_the_key(is_encrypted: bool, tmp_path: Path) -> None:
    text = encrypting(config(), tmp_path) if is_encrypted else config()
    async with open_harness(text, files=FILES, folder=tmp_path) as bus:
        first, second = await send(bus, order(2), order(3))
        control = create_control_bus(bus.bus)
        for uid in (first, second):
            said = await waive_rule(control, {"ids": [uid], "rule": "body.n", "reason": "agreed"})
        assert said["held_again"][0]["reason"].startswith(f"conflict: message {first} ")
        assert (await waive_rule(control, {"ids": [second], "rule": "body.n", "reason": "agreed"}))["waived"] == 0
        with pytest.raises(Conflict):
            await send(bus, order(1))
        await release(bus)
        assert [item.id for item in bus.targets["out"].taken] == [f"{first}.out", f"{second}.out"]


@pytest.mark.parametrize(
    ("body", "result"),
    [(order(1).replace(b" ", b""), (1, [])), (order(0), (1, ["conflict"])), (order(1, "B2"), (2, []))],
    ids=["same values", "other values", "other key"],
)
async def test_the_edited_body_decides(body: bytes, result: tuple[int, list[str]]) -> None:
    async with open_harness(config(), files=FILES) as bus:
        held, _ = await send(bus, b"{", order(1))
        await held_items.edit(bus.bus.store, held, body, ACTION)
        await release(bus)
        assert await sent_and_held(bus) == result


async def test_a_released_duplicate_is_parked_where_the_route_says_so() -> None:
    async with open_harness(text := config(keys=f'{ONCE}\nduplicate = "park"'), files=FILES) as bus:
        await send(bus, order(2), order(2))
        await release(bus, text)
        assert await sent_and_held(bus) == (1, [])
        await release(bus, queue="parked")
        assert await sent_and_held(bus) == (2, [])


@pytest.mark.parametrize("cause", ["conflict", ""], ids=["today", "held by 0.6"])
@pytest.mark.parametrize("way", ["plain", "key of the next route"])
async def test_a_conflict_from_the_acceptance_is_sent_by_its_first_release(way: str, cause: str) -> None:
    async with open_harness(config(**WAYS[way]), files=FILES) as bus:
        await send(bus, order(1))
        await bus.bus.inbound.acceptor_for_bus("r", "r").many([Incoming(body=order(0), can_reject=False)])
        update = "UPDATE message SET cause = ? WHERE cause = 'conflict'"
        assert await bus.bus.store.write(lambda transaction: transaction.db.execute(update, (cause,)).rowcount) == 1
        await release(bus)
        assert await sent_and_held(bus) == (2, [])


async def test_a_message_that_nobody_got_loses_its_key_and_its_replay_is_a_conflict() -> None:
    text = config('{ keep = "body.n > 1", reason = "draft" },')
    async with open_harness(text, files=FILES) as bus:
        _, pending_write = await send(bus, order(2), order(1))
        await release(bus, text)
        assert await sent_and_held(bus) == (1, [])
        await bus.apply_config(config())
        await send_message_again(create_control_bus(bus.bus), {"id": pending_write})
        await bus.settled()
        assert await sent_and_held(bus) == (1, ["conflict"])


async def test_a_message_that_fails_again_leaves_the_key_to_its_correction() -> None:
    text = config("""{ set = { "local.share" = "6 / (2 - body.n)" } },""")
    async with open_harness(text, files=FILES) as bus:
        await send(bus, order(2))
        await release(bus, text)
        await send(bus, order(1))
        sent, held = await sent_and_held(bus)
        assert (sent, len(held)) == (1, 1)


async def test_a_key_in_its_former_spelling_stops_a_release() -> None:
    async with open_harness(config(), files=FILES) as bus:
        with storing_former_keys():
            await send(bus, b'{"id": 7.0, "n": 2}', b'{"id": 7.0, "n": 1}')
        await release(bus, config())
        assert await sent_and_held(bus) == (1, ["conflict"])


@pytest.mark.parametrize("way", ["plain", "enrich", "split", "gather", "order_by"])
async def test_the_key_of_the_next_route_counts_behind_a_stop(way: str) -> None:
    keys, step = WAYS[way].get("keys", "").replace(ONCE, ""), WAYS[way].get("step", "")
    async with open_harness(config(step, keys, "route:next", "once = '{message.route}'"), files=FILES) as bus:
        for n in (1, 1, 0):
            await send(bus, order(n))
        assert await sent_and_held(bus) == (1, ["conflict"])
