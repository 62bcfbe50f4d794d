"""A group of targets (`any_of`): the choice of a member, failover, and when a failover is forbidden."""

import asyncio
import shutil
import threading
from collections import Counter
from pathlib import Path

import pytest
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.config.loader import load
from esb.config.model import Config
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.engine.store.restored_copy import save_file_numbers
from esb.message.message import Delivery
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

REGISTRY = load_plugins()

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'


def config_text(more: str = "", member: str = "") -> str:
    members = "".join(f'[target.{name}]\nhttp = "POST http://127.0.0.1:9/{name}"\n{member}' for name in ("a", "b", "c"))
    group = f'[target.erp]\nany_of = ["a", "b", "c"]\n{more}\n'
    return f'{HEAD}{members}{group}[route.r]\nfrom = {{ memory = "in" }}\ndo = [{{ read = "json" }}]\nto = ["erp"]\n'


def taken(bus: Harness) -> dict[str, int]:
    return {name: len(target.taken) for name, target in bus.targets.items() if target.taken}


async def send(bus: Harness, *keys: object) -> None:
    for key in keys:
        await bus.send("r", f'{{"k": "{key}"}}')
        await bus.settled()


async def test_the_first_member_gets_all_and_the_next_one_takes_over_under_the_same_id_r13() -> None:
    async with open_harness(config_text()) as bus:
        await send(bus, 1)
        assert taken(bus) == {"a": 1}
        bus.targets["a"].answer("down", "503 Retry-After=60")
        sent = await bus.send("r", '{"k": 2}')
        await bus.settled()
        assert taken(bus) == {"a": 1, "b": 1}
        assert {bus.targets[name].received[-1].id for name in ("a", "b")} == {f"{sent.id}.erp"}
        journey = await bus.bus.store.query(read_journey, sent.id)
        assert journey is not None
        (row,) = journey.deliveries
        assert [attempt.place for attempt in row.attempt_rows] == ["target.a"]
        assert row.note.startswith("at b"), "the journal says who has it"
        await send(bus, 3)
        assert taken(bus) == {"a": 1, "b": 2}
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_when_no_member_is_available_the_delivery_waits_and_begins_with_the_first_again() -> None:
    async with open_harness(config_text()) as bus:
        for name in ("a", "b", "c"):
            bus.targets[name].answer("down")
        await send(bus, 1)
        assert taken(bus) == {}
        await bus.advance(5)
        assert taken(bus) == {"a": 1}


@pytest.mark.slow
async def test_after_a_lost_answer_only_the_same_member_is_tried_again_r16() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["a"].answer("timeout", "down", "down")
        await send(bus, 1)
        await bus.advance(60)
        assert {name: len(target.received) for name, target in bus.targets.items()} == {
            "a": 4,
            "b": 0,
            "c": 0,
            "erp": 0,
        }
        assert taken(bus) == {"a": 1}


@pytest.mark.slow
async def test_a_delivery_that_a_removed_member_may_have_goes_to_another_only_when_released_r16() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["a"].answer("timeout")
        await send(bus, 1)
        await bus.apply_config(config_text().replace('any_of = ["a", "b", "c"]', 'any_of = ["b", "c"]'))
        await bus.advance(60)
        assert taken(bus) == {}
        assert len(await held_items.found(bus.bus.store, "parked")) == 1
        await held_items.release(bus.bus.store, "parked", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert taken(bus) == {"b": 1}


async def test_members_that_share_their_ids_may_get_a_delivery_that_another_may_have_r16() -> None:
    async with open_harness(config_text("share_ids = true")) as bus:
        bus.targets["a"].answer("timeout")
        await send(bus, 1)
        assert taken(bus) == {"b": 1}
        assert bus.targets["b"].taken[0].maybe_sent


@pytest.mark.slow
async def test_a_paused_member_or_one_with_an_open_circuit_is_skipped_and_one_message_probes_it() -> None:
    async with open_harness(config_text(member="open_after = 2\n")) as bus:
        await bus.bus.pauses.pause("target", "b", "repairs", by="test")
        bus.targets["a"].answer(*["down"] * 3)
        await send(bus, 1, 2, 3)
        assert len(bus.targets["a"].received) == 2
        assert taken(bus) == {"c": 3}
        await bus.advance(301)
        await send(bus, 4, 5)
        assert len(bus.targets["a"].received) == 3
        await bus.advance(301)
        await send(bus, 6, 7)
        assert taken(bus) == {"a": 2, "c": 5}


@pytest.mark.slow
async def test_deliveries_are_shared_out_in_turn_by_weight_and_by_key() -> None:
    async with open_harness(config_text('by = "round-robin"')) as bus:
        await send(bus, *range(6))
        assert taken(bus) == {"a": 2, "b": 2, "c": 2}
    async with open_harness(config_text('by = "weight"\nweights = { a = 4 }')) as bus:
        await send(bus, *range(12))
        assert taken(bus) == {"a": 8, "b": 2, "c": 2}
    async with open_harness(config_text('by = "sticky:{body.k}"')) as bus:
        await send(bus, *"xyzwvxyzwvxyzwv")
        bodies = [Counter(target.bodies) for target in bus.targets.values() if target.bodies]
        assert len(bodies) > 1
        assert all(count == 3 for counted in bodies for count in counted.values())


@pytest.mark.slow
async def test_a_share_of_the_keys_goes_to_the_new_member_and_stays_there_when_the_share_grows() -> None:
    moved: list[set[bytes]] = []
    for share in ("20%", "50%"):
        async with open_harness(config_text(f'by = "share:{{body.k}}"\nshares = {{ c = "{share}" }}')) as bus:
            await send(bus, *range(30))
            assert set(taken(bus)) == {"a", "c"}
            moved.append(set(bus.targets["c"].bodies))
    assert moved[0] < moved[1]


async def test_a_delivery_cut_off_by_a_stop_goes_to_the_same_member_after_the_start_r16(tmp_path: Path) -> None:
    text = config_text().replace("[defaults]", '[bus]\ndrain = "10ms"\n[defaults]')
    loaded = load(write_config(tmp_path, text, {}), REGISTRY)
    async with open_config_harness(loaded, REGISTRY, tmp_path) as bus:
        bus.targets["a"].answer("down")
        bus.targets["b"].answer(lambda delivery: asyncio.Event().wait())
        sent = await bus.send("r", "{}")
        while bus.bus.outbound.lanes["b"].is_idle:
            await asyncio.sleep(0)
    async with open_config_harness(loaded, REGISTRY, tmp_path) as bus:
        await bus.settled()
        assert taken(bus) == {"b": 1}
        journey = await bus.bus.store.query(read_journey, sent.id)
        assert journey is not None
        attempts = [(attempt.place, attempt.code) for row in journey.deliveries for attempt in row.attempt_rows]
        assert attempts[1:] == [("target.b", "D492")]


async def killed_unwritten(folder: Path, loaded: Config, name: str) -> Path:
    """The store of a process that is killed between the answer of a target and the commit of the outcome."""
    written, left = threading.Event(), folder / "left"
    async with open_config_harness(loaded, REGISTRY, folder) as bus:
        store = bus.bus.store

        def takes(delivery: Delivery) -> str:
            waiting.append(asyncio.ensure_future(store.write(lambda transaction: written.wait(30))))
            return "ok"

        waiting: list[asyncio.Future[bool]] = []
        bus.targets[name].answer(takes)
        await bus.send("r", "{}")
        while not (bus.targets[name].taken and bus.bus.outbound.lanes[name].load.in_flight == 0):
            await asyncio.sleep(0)
        leave(store.folder, left)
        written.set()
        await asyncio.gather(*waiting)
    return left


def leave(folder: Path, left: Path) -> None:
    """Copies the store as a kill would leave it now."""
    shutil.copytree(folder, left / "var", ignore=shutil.ignore_patterns("*-shm", "lock"))
    save_file_numbers(left / "var")


async def test_a_delivery_answered_at_a_crash_is_repeated_at_the_same_member_only_r16(tmp_path: Path) -> None:
    loaded = load(write_config(tmp_path, config_text(), {}), REGISTRY)
    async with open_config_harness(loaded, REGISTRY, await killed_unwritten(tmp_path, loaded, "a")) as bus:
        bus.targets["a"].answer("503", "down")
        await bus.advance(60)
        assert taken(bus) == {"a": 1}
        assert bus.targets["b"].received == []


@pytest.mark.slow
async def test_an_unrepeatable_delivery_is_parked_when_the_process_dies_before_its_outcome_is_written_r16(
    tmp_path: Path,
) -> None:
    single = config_text().replace('to = ["erp"]', 'to = ["a"]\n[retry.patient]\nunknown = { as = "park" }')
    loaded = load(write_config(tmp_path, single, {}), REGISTRY)
    async with open_config_harness(loaded, REGISTRY, await killed_unwritten(tmp_path, loaded, "a")) as bus:
        await bus.advance(60)
        assert bus.targets["a"].received == []
        assert [letter.state for letter in await held_items.found(bus.bus.store, "parked")] == ["parked"]


SINGLE = config_text().replace('to = ["erp"]', 'to = ["a"]\n[retry.patient]\nunknown = { as = "park" }')
NO_ROOM = "CREATE TEMP TRIGGER full BEFORE UPDATE ON delivery BEGIN SELECT RAISE(ABORT, 'no room'); END"


@pytest.mark.slow
async def test_an_unrepeatable_delivery_is_parked_when_its_outcome_failed_to_commit_before_a_crash_r16(
    tmp_path: Path,
) -> None:
    loaded = load(write_config(tmp_path, SINGLE, {}), REGISTRY)
    async with open_config_harness(loaded, REGISTRY, tmp_path) as bus:
        store = bus.bus.store
        await store.write(lambda transaction: bool(transaction.db.execute(NO_ROOM)))
        await bus.send("r", "{}")
        while not (bus.targets["a"].taken and bus.bus.outbound.lanes["a"].is_idle):
            await asyncio.sleep(0)
        leave(store.folder, tmp_path / "left")
        await store.write(lambda transaction: bool(transaction.db.execute("DROP TRIGGER full")))
    async with open_config_harness(loaded, REGISTRY, tmp_path / "left") as bus:
        await bus.advance(60)
        assert bus.targets["a"].received == []
        assert [letter.state for letter in await held_items.found(bus.bus.store, "parked")] == ["parked"]


@pytest.mark.slow
async def test_an_unrepeatable_delivery_is_parked_when_its_outcome_failed_to_commit_before_a_stop_r16(
    tmp_path: Path,
) -> None:
    """An operator who finds the disk full may well make room and restart the bus."""
    loaded = load(write_config(tmp_path, SINGLE, {}), REGISTRY)
    async with open_config_harness(loaded, REGISTRY, tmp_path) as bus:
        await bus.bus.store.write(lambda transaction: bool(transaction.db.execute(NO_ROOM)))
        await bus.send("r", "{}")
        while not (bus.targets["a"].taken and bus.bus.outbound.lanes["a"].is_idle):
            await asyncio.sleep(0)
    async with open_config_harness(loaded, REGISTRY, tmp_path) as bus:
        await bus.advance(60)
        assert bus.targets["a"].received == []
        assert [letter.state for letter in await held_items.found(bus.bus.store, "parked")] == ["parked"]


@pytest.mark.slow
async def test_a_member_is_asked_again_when_its_window_opens_or_a_pause_is_over() -> None:
    """No delivery of its own makes a member look whether its pause is over."""
    async with open_harness(config_text(member='window = "06:00-22:00"\n')) as bus:
        await bus.advance(86_400)
        await send(bus, 1)
        assert taken(bus) == {"a": 1}
        for name in ("a", "b", "c"):
            await bus.bus.pauses.pause("target", name, "repairs", until=bus.clock.now() + 60, by="test")
        await bus.advance(61)
        await send(bus, 2)
        assert taken(bus) == {"a": 2}


@pytest.mark.slow
async def test_a_delivery_that_waits_for_paused_members_does_not_expire_r12() -> None:
    few = 'retry = "few"\n[retry.few]\ntransient = { attempts = 3 }\n'
    async with open_harness(config_text(few)) as bus:
        for name in ("a", "b", "c"):
            await bus.bus.pauses.pause("target", name, "repairs", by="test")
        await send(bus, 1)
        await bus.advance(3600)
        assert taken(bus) == {}
        for name in ("a", "b", "c"):
            await bus.bus.pauses.resume("target", name, by="test")
        await bus.advance(301)
        assert taken(bus) == {"a": 1}
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_delivery_of_a_group_does_not_age_while_all_of_its_members_are_paused_r12() -> None:
    brief = 'retry = "brief"\n[retry.brief]\ntransient = { max_age = "10m" }\n'
    async with open_harness(config_text(brief)) as bus:
        for name in ("a", "b", "c"):
            await bus.bus.pauses.pause("target", name, "repairs", by="test")
        await send(bus, 1)
        await bus.advance(3600)
        for name in ("a", "b", "c"):
            bus.targets[name].answer("down")
            await bus.bus.pauses.resume("target", name, by="test")
        await bus.advance(400)
        assert taken(bus) == {"a": 1}


@pytest.mark.slow
async def test_a_delivery_of_a_group_ages_while_one_member_can_be_tried() -> None:
    brief = 'retry = "brief"\n[retry.brief]\ntransient = { max_age = "10m" }\n'
    async with open_harness(config_text(brief)) as bus:
        for name in ("a", "b"):
            await bus.bus.pauses.pause("target", name, "repairs", by="test")
        bus.targets["c"].answer("down for 1h")
        sent = await bus.send("r", '{"k": 1}')
        await bus.advance(1200)
        state = await bus.bus.store.read(message_state, sent.id)
        assert state is not None
        assert state.state == "dead"
