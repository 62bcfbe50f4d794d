"""The facts of a store of format 19 are derived from its texts: by the migration, and by commands before it."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.encryption import OLD_KEY, cipher_of
from support.old_stores import create_old_database
from support.own_sentences import BATCH, LOOKALIKES, PLAN, REASONS, SENTENCES
from support.store_builders import opened, rows_of

from esb.engine.store.encryption.sealing import SealingConnection
from esb.engine.store.outbox.rows import pack
from esb.engine.store.sqlite import migrations
from esb.message.causes import derive_facts
from esb.message.cipher import NO_CIPHER, Cipher

PLACES = sorted({(kind, state) for kind, state, *_ in SENTENCES})
RECORDS = [
    *SENTENCES,
    *((kind, state, text, "", "") for kind, state in PLACES for text in LOOKALIKES),
    *(("pause", "ann", text, "", "") for text in REASONS),
    *(("delivery", "dead", text, "", "") for text in REASONS),
    *(("message", "done", text, "", "") for text in REASONS),
]
MESSAGE = "INSERT INTO message (id, uid, made, route, accepted_at, state, reason, body) VALUES (:id, :id, 'source', 'r', 1, :state, :text, {})"
INSERTS = {
    "message": MESSAGE.format("1"),
    "blank message": MESSAGE.format("NULL"),
    "delivery": "INSERT INTO delivery (id, message, target, state, error) VALUES (:id, :id, 'erp', :state, :text)",
    "attempt": "INSERT INTO attempt (delivery, n, at, class, code, params) VALUES (:id, 1, 1, '', :state, :params)",
    "pause": "INSERT INTO pause (scope, name, by, reason) VALUES ('target', :id, :state, :text)",
    "action": "INSERT INTO action (rowid, at, actor, what, object) VALUES (:id, 1, 'ann', :state, :text)",
}
FACTS = """SELECT * FROM (SELECT id, cause, gathered_into AS link FROM message_facts
UNION SELECT id, cause, '' FROM delivery_facts UNION SELECT CAST(name AS INTEGER), cause, '' FROM pause_facts
UNION SELECT id, '', plan FROM plan_action) WHERE cause || link <> '' ORDER BY id"""
TEXTS = "SELECT reason FROM message UNION ALL SELECT error FROM delivery UNION ALL SELECT reason FROM pause"
EXPECTED = [(at, *item[3:]) for at, item in enumerate(SENTENCES, 1) if item[0] not in ("attempt", "response")]

plain_and_encrypted = pytest.mark.parametrize("cipher", [NO_CIPHER, cipher_of(OLD_KEY)], ids=["plain", "encrypted"])


def write_old_store(folder: Path, cipher: Cipher) -> sqlite3.Connection:
    create_old_database(folder, 19)
    db = sqlite3.connect(folder / "esb.db", factory=SealingConnection)
    with db:
        if cipher.is_on:
            db.execute("INSERT INTO store_key VALUES (?, 1)", (cipher.key_id,))
            db.use(cipher, cipher.key_id)
        db.execute("INSERT INTO definition VALUES (?, 'plan', x'', 1)", (PLAN,))
        for at, (kind, state, text, *_) in enumerate(RECORDS, 1):
            if kind in INSERTS:
                db.execute(INSERTS[kind], {"id": at, "state": state, "text": text, "params": pack({"text": text})})
    return db


def test_only_a_whole_sentence_of_the_bus_in_its_place_states_a_fact() -> None:
    assert [(*item[:3], *derive_facts(*item[:3])) for item in RECORDS] == RECORDS


@pytest.mark.slow
@plain_and_encrypted
@pytest.mark.damages_store
async def test_the_migration_stores_the_facts_and_leaves_the_texts(tmp_path: Path, cipher: Cipher) -> None:
    write_old_store(tmp_path, cipher).close()
    texts = rows_of(tmp_path, TEXTS)
    assert (("erased",) not in texts) == cipher.is_on
    async with opened(tmp_path, cipher=cipher):
        assert rows_of(tmp_path, FACTS) == EXPECTED
        assert rows_of(tmp_path, "SELECT batch FROM attempt WHERE batch <> ''") == [(BATCH,)]
        assert rows_of(tmp_path, TEXTS) == texts


@plain_and_encrypted
def test_commands_read_the_same_facts_before_the_migration(tmp_path: Path, cipher: Cipher) -> None:
    with closing(write_old_store(tmp_path, cipher)) as db:
        migrations.add_stand_ins(db)
        assert db.execute(FACTS).fetchall() == EXPECTED
    assert rows_of(tmp_path, "PRAGMA user_version") == [(19,)]


@pytest.mark.damages_store
async def test_a_damaged_reason_does_not_stop_the_migration(tmp_path: Path) -> None:
    write_old_store(tmp_path, cipher_of(OLD_KEY)).close()
    with closing(sqlite3.connect(tmp_path / "esb.db")) as db, db:
        db.execute("UPDATE message SET reason = substr(reason, 1, length(reason) - 8) WHERE id = 1")
    async with opened(tmp_path, cipher=cipher_of(OLD_KEY)):
        assert rows_of(tmp_path, FACTS) == EXPECTED[1:]
