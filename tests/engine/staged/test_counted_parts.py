"""A split with `keep = "undelivered"` sends parts before it saves them, and loses none in any window (R5)."""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager

import pytest
from click.testing import CliRunner
from support import held_items
from support.encryption import encrypting
from support.kills_after_commits import record_marks
from support.store_builders import read_backlog

from esb.admin.store.dead_letter_queries import Selection
from esb.cli import esb
from esb.engine.staged import part_reader
from esb.engine.store import unsaved_messages
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.restored_copy import save_file_numbers
from esb.errors import StoreError
from esb.testing.harness import open_config_harness, open_harness, write_config

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[retry.careful]
unknown = { as = "park" }
[target.erp]
memory = "erp"
[target.crm]
memory = "crm"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows", keep = "undelivered" }, { write = "json" }]
to = ["erp"]
"""
CHUNK = 10
IDS = list(range(25))
FILE = "id,n\n" + "".join(f"{id},1\n" for id in IDS)


@pytest.fixture(autouse=True)
def small_chunks_and_patience(monkeypatch):
    monkeypatch.setattr(part_reader, "MAX_CHUNK_PARTS", CHUNK)
    monkeypatch.setattr(unsaved_messages, "SEND_FIRST_S", 60.0)


async def begin(bus, text=FILE):
    await bus.settled()
    return await bus.send("orders", text, about={"name": "a.csv", "path": "drop/a.csv", "size": len(text)})


async def drop(bus, text=FILE):
    accepted = await begin(bus, text)
    await bus.settled()
    return await bus.bus.store.query(read_journey, accepted.id)


def sent(bus, target="erp"):
    return sorted(int(json.loads(body)["id"]) for body in bus.targets[target].bodies)


async def check_accounting(bus, parts=None, deliveries=None):
    store = bus.bus.store
    assert (await store.query(check_accounting_now)).balanced
    totals = dict(await store.query(lambda db: db.execute("SELECT entry, sum(n) FROM account GROUP BY 1").fetchall()))
    assert (totals["made part"], totals["delivered"]) == (parts or len(IDS), deliveries or len(IDS))
    assert await read_backlog(store) == {}


@pytest.mark.slow
@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_delivered_parts_are_counted_and_not_stored(tmp_path, is_encrypted):
    async with open_harness(encrypting(CONFIG, tmp_path) if is_encrypted else CONFIG, folder=tmp_path) as bus:
        assert bus.bus.store.cipher.is_on is is_encrypted
        journey = await drop(bus)
        assert sent(bus) == IDS
        assert (journey.message.state, journey.parts) == ("split", {})
        assert journey.message.reason == "25 of 25 rows are delivered and not kept"
        await check_accounting(bus)


async def test_an_invalid_row_is_quarantined_and_the_others_are_counted():
    async with open_harness(CONFIG) as bus:
        journey = await drop(bus, FILE + "1,2,3\n")
        assert (sent(bus), journey.parts) == (IDS, {"quarantined": 1})
        await check_accounting(bus, parts=26)


async def test_a_rejected_part_is_a_dead_letter_that_can_be_sent_again():
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].answer("ok", "ok", "422", "ok")
        await drop(bus)
        assert len(await held_items.found(bus.bus.store, "dead")) == 1
        assert len(sent(bus)) == len(IDS) - 1
        await held_items.release(bus.bus.store, "dead", Selection(), OperatorAction(what="test"))
        bus.bus.outbound.wake()
        await bus.advance(1)
        assert sent(bus) == IDS
        await check_accounting(bus)


@pytest.mark.slow
async def test_a_part_that_fails_at_one_target_is_not_sent_to_the_other_again():
    async with open_harness(CONFIG.replace('to = ["erp"]', 'to = ["erp", "crm"]')) as bus:
        bus.targets["crm"].answer("ok", "down", "ok")
        await drop(bus)
        await bus.advance(600)
        assert sent(bus) == sent(bus, "crm") == IDS
        await check_accounting(bus, deliveries=2 * len(IDS))


async def test_parts_that_wait_for_a_slow_target_are_stored(monkeypatch):
    monkeypatch.setattr(unsaved_messages, "SEND_FIRST_S", 0.0)
    answers = asyncio.Event()
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].on_delivered = answers.wait
        accepted = await begin(bus)
        await bus.bus.staged.wait_planned(accepted.id)
        assert (await bus.bus.store.query(read_journey, accepted.id)).parts == {"open": len(IDS)}
        answers.set()
        await bus.advance(1)
        assert sent(bus) == IDS
        assert (await bus.bus.store.query(read_journey, accepted.id)).parts == {"done": len(IDS)}
        await check_accounting(bus)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('keep = "undelivered"', 'keep = "all"'),
        ('keep = "undelivered"', 'keep = "undelivered", keys = { id = "{body.id}" }'),
        ('keep = "undelivered"', 'keep = "undelivered", once = "{body.id}"'),
        ('{ write = "json" }', '{ delay = "1s" }, { write = "json" }'),
        ('{ write = "json" }', '{ store_body_over = "1B" }'),
        ('{ write = "json" }]\nto = ["erp"]', ']\nto = [{ target = "erp", do = [{ store_body_over = "1B" }] }]'),
        ('memory = "erp"', 'memory = "erp"\norder_by = "{body.n}"'),
        ('memory = "erp"', 'memory = "erp"\nretry = "careful"'),
        ('memory = "erp"', 'any_of = ["crm", "other"]\n[target.other]\nmemory = "other"'),
    ],
)
@pytest.mark.slow
@pytest.mark.soak(ci_step=3)
async def test_parts_that_need_their_rows_are_stored(old, new):
    async with open_harness(CONFIG.replace(old, new)) as bus:
        journey = await drop(bus)
        assert (sum(journey.parts.values()), journey.message.reason) == (len(IDS), "")
        await bus.advance(2)
        await check_accounting(bus)


async def test_parts_for_a_paused_target_are_stored():
    async with open_harness(CONFIG) as bus:
        await bus.bus.pauses.pause("target", "erp", "test")
        assert (await drop(bus)).parts == {"open": len(IDS)}


@pytest.mark.slow
async def test_a_chunk_whose_commit_fails_is_sent_once_more_and_marked(monkeypatch):
    async with open_harness(CONFIG) as bus:
        store, marks = bus.bus.store, record_marks(bus)
        save, failures = store.staged.save_progress, [StoreError("the disk fails")] * 3

        async def fail_in_second_chunk(progress):
            if progress.next_index == 2 * CHUNK and failures:
                raise failures.pop()
            return await save(progress)

        monkeypatch.setattr(store.staged, "save_progress", fail_in_second_chunk)
        await drop(bus)
        await bus.advance(60)
        assert sent(bus) == sorted([*IDS, *IDS[CHUNK : 2 * CHUNK]])
        assert len(set(marks)) == len(IDS) + CHUNK
        assert len({id for id, _ in marks}) == len(IDS)
        await check_accounting(bus)


@asynccontextmanager
async def restarted(bus, folder):
    async with open_config_harness(bus.bus.config, bus.bus.registry, folder, clock=bus.clock, keeps_all=False) as new:
        yield new


@pytest.mark.parametrize("deliveries", [1, CHUNK, CHUNK + 3, len(IDS)])
@pytest.mark.slow
async def test_after_a_crash_the_chunk_under_way_is_sent_again_with_its_ids(deliveries, tmp_path):
    """The files are copied as a killed process leaves them, when the target has taken so many parts."""
    async with open_harness(CONFIG.replace('memory = "erp"', 'memory = "erp"\nconcurrency = 1')) as bus:
        store, erp, before = bus.bus.store, bus.targets["erp"], []

        async def crash():
            if len(erp.taken) == deliveries:
                while not store.is_idle:
                    await store.write(lambda transaction: None)
                ignored = shutil.ignore_patterns("*-shm", "lock")
                shutil.copytree(bus.bus.config.data_folder, tmp_path / "var", ignore=ignored)
                save_file_numbers(tmp_path / "var")
                before.extend(item.id for item in erp.taken)

        erp.on_delivered = crash
        await drop(bus)
        saved = (deliveries - 1) // CHUNK * CHUNK
        async with restarted(bus, tmp_path) as again:
            marks = record_marks(again)
            await again.advance(1)
            assert sent(again) == IDS[saved:]
            assert [id for id, _ in marks] == [item.id for item in erp.taken[saved:]]
            assert {id for id, is_marked in marks if is_marked} >= set(before[saved:])
            await check_accounting(again)


@pytest.mark.slow
async def test_a_bus_that_stops_saves_the_chunk_under_way(tmp_path):
    async with open_harness(CONFIG) as model, restarted(model, tmp_path) as bus:
        arrived = asyncio.Event()

        async def stall():
            arrived.set()
            await asyncio.Event().wait()

        async def no_drain():
            return False

        bus.targets["erp"].on_delivered, bus.bus.drain = stall, no_drain
        await begin(bus)
        await arrived.wait()
    first = {item.id for item in bus.targets["erp"].taken}
    async with open_harness(CONFIG) as model, restarted(model, tmp_path) as again:
        marks = record_marks(again)
        await again.advance(1)
        assert sent(again) == IDS
        assert {id for id, is_marked in marks if is_marked} == first
        await check_accounting(again)


def test_keep_beside_keys_is_a_warning(tmp_path):
    file = write_config(tmp_path, CONFIG.replace('to = ["erp"]', 'to = ["erp"]\nkeys = { id = "{body.id}" }'), {})
    assert "keep has no effect" in CliRunner().invoke(esb, ["check", "-f", str(file)]).output


@pytest.mark.slow
async def test_a_chunk_whose_commit_failed_before_a_clean_stop_is_marked(tmp_path):
    async def fail(progress):
        raise StoreError("the disk fails")

    async with open_harness(CONFIG) as model, restarted(model, tmp_path) as bus:
        bus.bus.store.staged.save_progress = fail
        await drop(bus)
    async with open_harness(CONFIG) as model, restarted(model, tmp_path) as again:
        marks = record_marks(again)
        await again.advance(1)
        assert sent(again) == IDS
        assert {id for id, is_marked in marks if is_marked} == {item.id for item in bus.targets["erp"].taken}
