"""An erasure removes the bytes of one person from all files, and loses no message of another."""

import asyncio
import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.subject_bus import CONFIG, KEYS, call, files_with, finish, open_subject_bus, remains, send, send_all, small
from support.waiting import until

from esb import Delivery, Rejected
from esb.admin.request_parsing import BadRequest, UnknownName
from esb.admin.store import dead_letters, journal_check, message_queries, purge
from esb.admin.store.backup import back_up_open
from esb.engine.store.encryption.key_names import read_names
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.features.caller_limits.counts import CallerCounts
from esb.features.erasure import proof
from esb.testing.harness import Harness

ANN, BOB = "Qzann7", "Qzbob7"
SUBJECT = f"customer={ANN}-id"


async def export(bus: Harness, mark: str) -> dict[str, Any]:
    response = await call(bus, "export", subject=f"customer={mark}-id")
    return {item["id"]: item for item in response["exported"]}


def outcomes(messages: dict[str, Any]) -> dict[str, Any]:
    return {
        uid: (item["state"], item["body"], [one["state"] for one in item["deliveries"]])
        for uid, item in messages.items()
    }


def read_all_rows(db: sqlite3.Connection) -> str:
    """The rows of all tables, decrypted."""
    tables = [name for (name,) in db.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")]
    keys = read_names(db, "SELECT scope, key FROM ledger")
    return repr([keys, *(db.execute(f"SELECT * FROM {name}").fetchall() for name in tables)])


@pytest.mark.slow
async def test_no_file_of_the_data_folder_or_of_a_later_backup_has_a_value_of_the_subject(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path) as bus:
        store = bus.bus.store
        await send_all(bus, (BOB, ANN))
        await store.pauses.set_pause("route", "orders", reason=f"call of customer {ANN}-id")
        await store.pauses.clear_pause("route", "orders")
        assert all(ANN in repr(bus.targets[name].received) for name in ("copies", "pages", "prices", "knows"))
        others = await export(bus, BOB)
        assert {"esb.db-wal", "bodies"} <= {name.partition("/")[0] for name in files_with(tmp_path / "var", ANN)}

        found = await call(bus, "find", subject=SUBJECT)
        receipt = await call(bus, "erase", subject=SUBJECT, reason=f"{ANN}-id has asked")
        await bus.settled()
        await back_up_open(store, tmp_path / "backup")

        assert files_with(tmp_path / "var", ANN) == files_with(tmp_path / "backup", ANN) == []
        assert ANN not in json.dumps([found, receipt])
        assert (receipt["counts"]["waiting"], receipt["not_purged"], remains(receipt)) == (0, [], {})
        assert receipt["targets"] == found["targets"]
        assert {"backups", "logs", "target takes"} <= {place["name"] for place in receipt["not_reached"]}
        assert (await store.query(check_accounting_now)).balanced
        assert outcomes(await export(bus, BOB)) == outcomes(others)
        assert (await call(bus, "find", subject=SUBJECT))["items"] == []
        (record,) = await store.query(message_queries.actions, what="erase")
        assert (record.actor, record.why) == ("ada", "(erased) has asked")
        assert receipt["receipt"] in record.object
        await store.query(journal_check.verify_step, progress := journal_check.VerifiedChain(), None, bus.clock.now())
        assert (progress.fault, progress.is_done) == (None, True)

        for double in bus.targets.values():
            double.forget()
        await bus.advance(2 * 3600)
        later = [item for double in bus.targets.values() for item in double.received]
        assert ANN not in repr(later)
        assert sum(BOB.encode() in body for body in bus.targets["plain"].bodies) == 4  # delayed, 2 groups, sequence
        assert len(bus.targets["down"].taken) == 1
        assert (await store.query(check_accounting_now)).balanced
        assert files_with(tmp_path / "var", ANN) == []


@pytest.mark.slow
async def test_an_encrypted_store_is_searched_and_erased_like_a_plain_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STORE_KEY", "k" * 40)
    encrypted = CONFIG.replace(
        "[defaults]", '[bus]\nencrypt = "secret:key"\n[secrets]\nkey = "env:STORE_KEY"\n[defaults]'
    )
    receipts = []
    for name, text in (("plain", CONFIG), ("encrypted", encrypted)):
        async with open_subject_bus(tmp_path / name, text) as bus:
            await send_all(bus, (BOB, ANN))
            await call(bus, "hold", subject="customer=Qzcat7", name="case-1", reason="lawsuit")
            receipts.append(await call(bus, "erase", subject=SUBJECT))
            opened = await bus.bus.store.query(read_all_rows)
            assert (ANN in opened, "Qzcat7" in opened) == (False, True)
            assert bool(files_with(tmp_path / name / "var", "Qzcat7")) == (name == "plain")
            assert BOB in json.dumps(await export(bus, BOB))
            await bus.advance(2 * 3600)
            assert (await bus.bus.store.query(check_accounting_now)).balanced
    assert receipts[0]["counts"] == receipts[1]["counts"]
    assert receipts[0]["targets"] == receipts[1]["targets"]


@pytest.mark.slow
async def test_an_export_has_the_own_messages_and_nothing_of_other_people(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path) as bus:
        await send_all(bus, (BOB, ANN))
        messages = (await export(bus, ANN)).values()
    assert BOB not in json.dumps(list(messages))
    assert {item["route"] for item in messages} >= {"checked", "responses", "subscriber", "rows", "row", "called"}
    assert max(len(item["body"]["text"]) for item in messages) > 70_000
    assert any(
        ANN in one["sent"]["answer"]["text"]
        for item in messages
        for one in item["deliveries"]
        if one["target"] == "takes"
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "target", ['limit = "1/h"', 'batch = { count = 9, wait = "10m" }', 'order_by = "all"\nlimit = "1/h"']
)
async def test_a_delivery_that_a_lane_has_in_memory_is_dropped_and_not_sent(tmp_path: Path, target: str) -> None:
    async with open_subject_bus(tmp_path, small(target)) as bus:
        uids = [await send(bus, mark) for mark in (BOB, ANN, BOB)]
        lane = bus.bus.outbound.lanes["erp"]
        await until(lambda: lane.waiting_for_batch == 3 or (bus.targets["erp"].taken and lane.is_idle))
        receipt = await call(bus, "erase", subject=SUBJECT)
        await bus.bus.maintenance.run_once()

        async def has_sent() -> bool:
            bus.clock.advance(3600)
            return (await bus.bus.store.read(message_state, uids[2])).state == "done"

        await until(has_sent)
        await bus.settled()
        await bus.bus.maintenance.run_once()
        assert ANN not in repr(bus.targets["erp"].received)
        assert receipt["targets"] == [{"target": "erp", "received": 0, "dropped": 1, "queued": 0}]
        journey = await bus.bus.store.query(read_journey, uids[1])
        assert [(row.state, row.reason) for row in (journey.message, *journey.deliveries)] == [
            ("dropped", "erased")
        ] * 2
        assert (await bus.bus.store.query(check_accounting_now)).balanced
        assert bus.bus.store.erased_deliveries == set()


async def test_an_attempt_that_is_under_way_is_named_and_its_response_is_not_stored(tmp_path: Path) -> None:
    begun, ends = asyncio.Event(), asyncio.Event()

    async def answer(delivery: Delivery) -> None:
        begun.set()
        await ends.wait()

    async with open_subject_bus(tmp_path, small()) as bus:
        bus.targets["erp"].answer(answer)
        uid = await send(bus, ANN)
        await begun.wait()
        receipt = await call(bus, "erase", subject=SUBJECT)
        ends.set()
        await bus.settled()
        assert receipt["targets"][0]["queued"] == 1
        assert receipt["not_reached"][0]["name"] == "target erp"
        assert (await bus.bus.store.query(read_journey, uid)).deliveries[0].note == "may have been sent"
        assert await bus.bus.store.query(proof._count_queued) == 1
        assert files_with(tmp_path / "var", ANN) == []
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "route"),
    [('{ gather = "all", until = { count = "2", idle = "1h" } }', KEYS), ("", 'keys = { customer = "{body.all}" }')],
)
async def test_a_shared_message_is_delivered_for_the_others_and_erased_afterwards(
    tmp_path: Path, steps: str, route: str
) -> None:
    async with open_subject_bus(tmp_path, small(steps=steps, route=route)) as bus:
        bus.targets["erp"].answer("down for 10m")
        for mark in (BOB, ANN) if steps else (BOB,):
            await send(bus, mark, **({} if steps else {"all": [f"{BOB}-id", f"{ANN}-id"]}))
        await bus.settled()
        receipt = await call(bus, "erase", subject=SUBJECT)
        assert [item["stays"] for item in receipt["items"] if item["stays"]] == ["it is not delivered yet"]
        assert (await call(bus, "find", subject=SUBJECT))["counts"]["waiting"] == 1
    async with open_subject_bus(tmp_path, small(steps=steps, route=route)) as bus:
        assert (await call(bus, "holds"))["erasures"] == [{"name": receipt["receipt"], "messages": 1}]
        await bus.advance(600)
        later = await send(bus, "Qzcat7", customer=f"{ANN}-id", all=f"{ANN}-id")
        await finish(bus)
        assert BOB.encode() in bus.targets["erp"].bodies[0]
        assert (await call(bus, "holds"))["erasures"] == []
        assert [item["id"] for item in (await call(bus, "find", subject=SUBJECT))["items"]] == [later]
        assert files_with(tmp_path / "var", f"{ANN}@") == files_with(tmp_path / "var", f'{BOB}-id", "{ANN}') == []


@pytest.mark.slow
async def test_an_unreadable_message_that_names_the_value_is_erased_when_it_is_discarded(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, small()) as bus:
        uid = (await bus.send("orders", f'{{"customer": "{ANN}-id", ')).id
        await bus.send("orders", f'{{"customer": "X{ANN[1:]}-id7", ')
        (item,) = (await call(bus, "erase", subject=SUBJECT))["items"]
        assert (item["id"], item["stays"]) == (uid, "it is held: release or discard it")
        row = (await bus.bus.store.query(read_journey, uid)).message.row
        await bus.bus.store.write(lambda it: dead_letters.discard_messages(it, [row], OperatorAction(what="discard")))
        await finish(bus)
        assert files_with(tmp_path / "var", ANN) == []


async def test_bytes_that_retention_has_deleted_before_are_purged_too(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, small()) as bus:
        await send(bus, ANN, text=f"{ANN} " * 5000)
        await bus.settled()
        bus.clock.advance(100 * 86400)
        await bus.bus.maintenance.run_once()
        assert files_with(tmp_path / "var", ANN)
        assert (await call(bus, "erase", subject=SUBJECT))["items"] == []
        assert files_with(tmp_path / "var", ANN) == []


@pytest.mark.slow
async def test_a_purge_that_a_reader_blocks_is_reported_and_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purge, "READER_WAIT_MS", 1)
    async with open_subject_bus(tmp_path, small()) as bus:
        await send(bus, ANN, text=f"{ANN} " * 20_000)
        await bus.settled()
        with bus.bus.store.bodies.locked(), closing(sqlite3.connect(tmp_path / "var" / "esb.db")) as backup:
            backup.execute("BEGIN")
            backup.execute("SELECT count(*) FROM message")
            assert "backup" in (await call(bus, "erase", subject=SUBJECT))["not_purged"][0]
            await finish(bus)
            assert "may still be in the files" in bus.bus.maintenance.errors["erasure"]
        await finish(bus)
        assert bus.bus.maintenance.errors == {}
        assert files_with(tmp_path / "var", ANN) == []


async def test_a_body_file_that_cannot_be_removed_is_named_in_the_receipt(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, small()) as bus:
        await send(bus, ANN, text=f"{ANN} " * 20_000)
        await bus.settled()
        file = next((tmp_path / "var" / "bodies").iterdir())
        file.unlink()
        file.mkdir()
        assert f"the body {file.name} cannot be removed" in (await call(bus, "erase", subject=SUBJECT))["not_purged"][0]


@pytest.mark.slow
@pytest.mark.parametrize("encrypt", ["", '[bus]\nencrypt = "secret:key"\n[secrets]\nkey = "file:key"\n'])
async def test_the_receipt_names_each_place_in_which_the_value_stays(tmp_path: Path, encrypt: str) -> None:
    text = small(f'about = "also for {ANN}-id"').replace("[defaults]", f"{encrypt}[defaults]")
    async with open_subject_bus(tmp_path, text, {"key": "k" * 40}) as bus:
        bus.bus.parts[CallerCounts].count("orders", f"{ANN}-id", "", True)
        await bus.bus.store.pauses.set_pause("route", "other", reason=f"call of {ANN}-id")
        await bus.bus.store.write(lambda it: log_action(it, OperatorAction(what="note"), f"{ANN}-id"))
        bus.targets["erp"].answer(Rejected(f"{ANN}-id has this address"))
        await send(bus, "Qzcat7")
        await bus.settled()
        first, second = [await call(bus, "erase", subject=f"customer={mark}-id") for mark in (ANN, BOB)]
    always = {place["name"] for place in second["not_reached"]}
    assert always == {"backups", "logs", "other values", "sources"}
    assert remains(second) == {}
    assert set(remains(first)) == {
        "route.orders",
        "store.action",
        "store.caller_day",
        "store.definition",
        "store.pause",
    }
    assert {"attempt.params", "delivery.error"} <= set(remains(first)["route.orders"])
    assert ANN not in json.dumps(first)


async def test_a_value_in_other_capitals_or_under_another_name_is_another_subject(tmp_path: Path) -> None:
    keys = 'keys = { customer = "{body.customer}", order = "{body.order}" }'
    async with open_subject_bus(tmp_path, small(route=keys)) as bus:
        await send(bus, ANN.upper(), order=f"{ANN}-id")
        receipt = await call(bus, "erase", subject=SUBJECT)
        assert (receipt["items"], receipt["other_spellings"]) == ([], 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("subject", "error"),
    [
        ("custmer=1", UnknownName),
        ("4711", BadRequest),
        ("customer=", BadRequest),
        ("customer=" + "x" * 1000, BadRequest),
    ],
)
async def test_a_slip_in_the_subject_is_refused(tmp_path: Path, subject: str, error: type[Exception]) -> None:
    async with open_subject_bus(tmp_path, small()) as bus:
        with pytest.raises(error):
            await call(bus, "erase", subject=subject)


@pytest.mark.slow
async def test_an_erasure_amid_splits_and_groups_loses_no_row_of_another_person(tmp_path: Path) -> None:
    steps = '{ split = "body.rows" }, { gather = "all", until = { count = "50", idle = "1m" } }'
    async with open_subject_bus(tmp_path, small(steps=steps)) as bus:
        for number in range(3):
            uids = [await send(bus, mark, rows=[f"{mark} {number} {n}" for n in range(620)]) for mark in (BOB, ANN)]
            planned = asyncio.create_task(bus.bus.staged.wait_planned(uids[1]))
            await call(bus, "erase", subject=SUBJECT)
            assert (await planned).state in ("dropped", "split")
        await bus.advance(120)
        await finish(bus)
        rows = [row for body in bus.targets["erp"].bodies for row in json.loads(body) if BOB in row]
        assert len(rows) == len(set(rows)) == 3 * 620
        assert (await bus.bus.store.query(check_accounting_now)).balanced
        assert files_with(tmp_path / "var", ANN) == []
