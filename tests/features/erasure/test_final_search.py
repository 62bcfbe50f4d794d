"""An erasure ends with a search of all that is stored, and names what it finds and what it cannot search."""

import base64
import gzip
import io
import json
import sqlite3
import unicodedata
import zipfile
import zlib
from contextlib import closing
from functools import partial
from urllib.parse import quote, quote_plus

import msgspec
import pytest
from support.subject_bus import call, files_with, open_subject_bus, person, remains, send, small

from esb.admin.store import message_queries
from esb.admin.store.backup import back_up_open
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.features.erasure import proof
from esb.features.erasure.store import content_search
from esb.features.erasure.store.content_search import ContentMatch, ContentSearch
from esb.features.erasure.store.full_search import FullSearch
from esb.features.erasure.store.subject import Subject

ANN, BOB = "Qzann7", "Qzbob7"
SUBJECT = f"customer={ANN}-id"
NAME = "Jörg Weiß & Co/1"
NOTES = '[route.notes]\nfrom = { memory = "notes" }\nto = ["erp"]\n'
ENCRYPT = '[bus]\nencrypt = "secret:key"\n[secrets]\nkey = "file:key"\n'
PICTURE = b"\x89PNG\r\n\x1a\n" + bytes(range(256))


def zipped(data):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("sheet.xml", data)
    return file.getvalue()


def search(value, *pieces):
    return ContentSearch(Subject("customer", value)).search(iter(pieces))


SPELLINGS = [
    NAME, NAME.upper(), unicodedata.normalize("NFD", NAME), json.dumps(NAME).replace("/", "\\/"),
    json.dumps(json.dumps(NAME)), "J&#246;rg Wei&#xDF; &amp; Co/1", "J&ouml;rg Wei&szlig; &amp;amp; Co/1", quote(NAME),
    quote_plus(NAME), quote(NAME, encoding="latin-1"), NAME.replace("1", "\uff11"),
]  # fmt: skip
ENCODED = [f"<a>{NAME}</a>".encode(name) for name in ("utf-16", "utf-16-be", "latin-1")]
PACKED = [pack(f"<a>{NAME}</a>".encode() * 9) for pack in (gzip.compress, zlib.compress, zipped)]
BASE64 = [base64.b64encode(f"{' ' * at}{NAME}.".encode()) for at in range(3)]


@pytest.mark.parametrize("data", [*map(str.encode, SPELLINGS), *ENCODED, *PACKED, zipped(PACKED[0]), *BASE64])
def test_each_spelling_is_found_in_a_body_and_in_a_cell(data):
    content, cell = ContentSearch(Subject("customer", NAME)), msgspec.msgpack.encode([1, data, 65])
    assert search(NAME, data) == ContentMatch.FOUND
    assert content.may_be_in([b"other", data])
    assert content.is_in_cell(cell)
    assert search("Jörg Weiss & Co/2", data) == ContentMatch.NOTHING or data in BASE64


@pytest.mark.parametrize(
    ("value", "found", "not_found"),
    [
        (
            "4711",
            ["4711.0", "4,711", "4.711,00", "0004711", "4.711E3", "1,4711,2", "x\\n4711"],
            ["14711", "0.4711", "4711.5", "0197742a-4711-7294-a213-a11fb377abab"],
        ),
        (
            "7",
            ['{"customer": 7}', '"CustomerId":"7"', "<customer>7</", "?customer=7", "n;customer\r\n1;7\r\n"],
            ['{"customer": 8, "n": 7}', '{"customer": 17}', "7", "n;customer\n7;1"],
        ),
    ],
)
def test_a_number_is_found_by_its_value_and_a_short_one_by_the_name_of_its_field(value, found, not_found):
    assert [text for text in (*found, *not_found) if search(value, text.encode())] == found


def test_a_value_is_found_across_pieces_and_other_content_is_told_from_text(monkeypatch):
    assert search("P1001", b"a P10", b"01 b") == search("P1001", "P1001".encode("utf-16")) == ContentMatch.FOUND
    assert search("P1001", b"\x0bMSH|\r\x1c\r") == search("P1001", "text".encode("utf-16")) == ContentMatch.NOTHING
    monkeypatch.setattr(content_search, "MAX_UNPACKED_BYTES", 1000)
    for data in (PICTURE, b"%PDF-1.7", zipped(PICTURE), PACKED[0][:-9], PACKED[2][:-9], gzip.compress(b"a" * 1001)):
        assert search("P1001", data) == ContentMatch.UNREADABLE


async def test_each_column_of_each_table_is_searched(tmp_path):
    async with open_subject_bus(tmp_path, small()):
        pass
    expected = set()
    with closing(sqlite3.connect(tmp_path / "var" / "esb.db")) as db, db:
        db.execute("CREATE TABLE of_tomorrow (note TEXT)")
        db.executemany("INSERT INTO of_tomorrow VALUES (?)", [("other",)] * 450)
        for (trigger,) in db.execute("SELECT name FROM sqlite_schema WHERE type = 'trigger'").fetchall():
            db.execute(f"DROP TRIGGER {trigger}")
        for (table,) in db.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall():
            kinds = dict(db.execute("SELECT name, type FROM pragma_table_info(?)", (table,)))
            cells = [{"TEXT": ANN, "BLOB": ANN.encode()}.get(kind, 999) for kind in kinds.values()]
            if table != "store_key":
                db.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(cells))})", cells)
                expected |= {f"{table}.{name}" for name, kind in kinds.items() if kind in ("TEXT", "BLOB")}
    full = FullSearch(tmp_path / "var", "customer", ContentSearch(Subject("customer", ANN)))
    list(full.steps())
    assert expected - {column for finds in full.places.values() for column in finds.columns} == {
        "body.data",
        "body.file",
    }
    assert "message.body" in full.places["route", ANN].columns


@pytest.mark.slow
@pytest.mark.parametrize("encrypt", ["", ENCRYPT])
async def test_messages_and_files_with_the_value_are_named_and_can_be_erased_or_accepted(tmp_path, encrypt):
    text = (small() + NOTES).replace("[defaults]", f"{encrypt}[defaults]")
    async with open_subject_bus(tmp_path, text, {"key": "k" * 40}) as bus:
        bodies = [f"{ANN.upper()}-ID", f"{'x ' * 200_000}{ANN}-id", gzip.compress(f"{ANN}-id".encode()), PICTURE, "no"]
        uids = [(await bus.send("notes", body)).id for body in bodies]
        await bus.settled()
        (tmp_path / "var" / f"{ANN}-id.txt").write_text("left by hand")
        receipt = await call(bus, "erase", subject=SUBJECT)
        assert {place["name"]: set(place["examples"]) for place in receipt["remains"]} == {
            "route.notes": set(uids[:3]), "binary.notes": {uids[3]}, "files": {"(erased)"},
        }  # fmt: skip
        assert ANN not in json.dumps(receipt)

        (tmp_path / "var" / f"{ANN}-id.txt").unlink()
        more = {"links": [f"origin:{uid}" for uid in uids[:3]], "accept": ["binary.notes"], "reason": "a logo"}
        receipt = await call(bus, "erase", subject=SUBJECT, **more)
        assert (remains(receipt), [place["name"] for place in receipt["accepted"]]) == ({}, ["binary.notes"])
        assert files_with(tmp_path / "var", ANN) == []
        record = (await bus.bus.store.query(message_queries.actions, what="check erasure"))[0]
        assert (record.actor, record.why, record.object.endswith("accepted: binary.notes")) == ("ada", "a logo", True)


@pytest.mark.slow
async def test_a_short_value_in_the_messages_of_others_is_no_obstacle(tmp_path):
    async with open_subject_bus(tmp_path, small() + NOTES) as bus:
        for number in range(9):
            await send(bus, BOB, customer=number, quantity=7)
        await bus.send("notes", "7 boxes")
        await bus.settled()
        receipt = await call(bus, "erase", subject="customer=7")
        assert (receipt["counts"]["messages"], remains(receipt), receipt["labels"]) == (1, {}, "customer")
        await bus.send("notes", '{"customer": 7}')
        assert set(remains(await call(bus, "erase", subject="customer=7"))) == {"route.notes"}


async def test_a_long_search_goes_on_in_further_requests_while_the_bus_delivers(tmp_path, monkeypatch):
    monkeypatch.setattr(proof, "REQUEST_S", -1)
    async with open_subject_bus(tmp_path, small() + NOTES) as bus:
        await bus.send("notes", json.dumps(person(ANN)))
        receipt = found = await call(bus, "erase", subject=SUBJECT)
        await send(bus, BOB)
        await bus.settled()
        assert (receipt["is_searched"], len(bus.targets["erp"].bodies)) == (False, 2)
        while not found["is_searched"]:
            found = await call(bus, "search", subject=SUBJECT, receipt=receipt["receipt"])
        assert "message.body" in remains(found)["route.notes"]


async def test_an_exception_that_is_accepted_after_the_search_is_in_the_journal_once(tmp_path):
    async with open_subject_bus(tmp_path, small() + NOTES) as bus:
        await bus.send("notes", PICTURE)
        receipt = (await call(bus, "erase", subject=SUBJECT))["receipt"]
        for _ in range(2):
            await call(bus, "search", subject=SUBJECT, receipt=receipt, accept=["binary.notes"], reason="a logo")
        records = await bus.bus.store.query(message_queries.actions, what="check erasure")
        assert sorted(item.object.rpartition("accepted: ")[2] for item in records) == ["binary.notes", "nothing"]


async def test_a_backup_is_named_and_is_no_obstacle(tmp_path):
    async with open_subject_bus(tmp_path, small()) as bus:
        (tmp_path / "monday").mkdir()
        for name in ("deleted", "monday"):
            await bus.bus.store.write(
                partial(log_action, act=OperatorAction(what="backup"), thing=f"{tmp_path}/{name}")
            )
        receipt = await call(bus, "erase", subject=SUBJECT)
    named = [place["name"] for place in receipt["not_reached"] if place["name"].startswith("backup ")]
    assert (remains(receipt), named) == ({}, [f"backup {tmp_path}/monday"])


@pytest.mark.slow
async def test_a_copy_of_a_store_is_searched_with_its_wal_and_a_linked_folder_is_named(tmp_path):
    async with open_subject_bus(tmp_path, small()) as bus:
        copy = tmp_path / "var" / "copy"
        await back_up_open(bus.bus.store, copy)
        (tmp_path / "elsewhere").mkdir()
        (tmp_path / "var" / "linked").symlink_to(tmp_path / "elsewhere")
        (copy / "esb.db-wal").write_bytes(b"\0\1 deleted row of " + f"{ANN}-id".encode())
        places = {item["name"]: item["examples"] for item in (await call(bus, "erase", subject=SUBJECT))["remains"]}
    assert places == {"files": ["copy/esb.db-wal"], "other-files": ["linked"]}
