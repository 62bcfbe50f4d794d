"""The versions of the schema since the first release. Each migration is one transaction: an interrupted one leaves the
store old or new, never between. A store of a newer version is refused."""

import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from uuid import uuid4

from esb.engine.store.encryption.sealing import cipher_of, run_sealed
from esb.engine.store.journal_chain import chain_older_records
from esb.engine.store.outbox.accounting import IS_PROBE
from esb.engine.store.outbox.file_names import fold_text, received_name
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.sqlite import older_encodings, older_sequences, uid_index
from esb.errors import StoreCorrupt, StoreError
from esb.message.causes import Facts, RecordKind, derive_facts
from esb.message.cipher import NO_CIPHER, Cipher

APPLICATION_ID = 0x45534231
"""The id of esb's files in SQLite's header ("ESB1")."""
MOVED_ROWS = 5000
"""Rows that one statement moves into a table that is built again."""
_NAMES_WRITER = 23
"""The first format that records the version of esb."""
_OF_MESSAGE = """SELECT type, name, sql FROM sqlite_schema WHERE tbl_name = 'message'
ORDER BY type <> 'table', sql IS NOT NULL, rowid"""
"""The table, the index of its UNIQUE, and then its other indexes and its triggers."""


def _read_sql(name: str) -> str:
    return Path(__file__).with_name(name).read_text()


def _run_script(db: sqlite3.Connection, script: str) -> None:
    for statement in split_statements(script):
        db.execute(statement)


def _add_governance(db: sqlite3.Connection, cipher: Cipher) -> None:
    _run_script(db, _read_sql("governance.sql"))
    chain_older_records(db)


def _index_uids(db: sqlite3.Connection) -> None:
    """Builds the table `message` again without UNIQUE, which SQLite cannot drop. The rows move in chunks, so that the
    new table takes the pages of the old one."""
    table, _, *others = db.execute(_OF_MESSAGE).fetchall()
    for kind, name, _ in others:
        db.execute(f"DROP {kind} {name}")
    db.execute("PRAGMA legacy_alter_table = 1")  # views and other tables' triggers keep the name `message`
    db.execute("ALTER TABLE message RENAME TO old_message")
    db.execute("PRAGMA legacy_alter_table = 0")
    db.execute(table[-1].replace("uid TEXT NOT NULL UNIQUE", "uid TEXT NOT NULL"))
    indexes, triggers = ([sql for kind, _, sql in others if kind == wanted] for wanted in ("index", "trigger"))
    for statement in (*indexes, *split_statements(_read_sql("uid_index.sql"))):
        db.execute(statement)
    while run_sealed(db, f"INSERT INTO message SELECT * FROM old_message ORDER BY id LIMIT {MOVED_ROWS}").rowcount:
        db.execute("DELETE FROM old_message WHERE id <= (SELECT max(id) FROM message)")
    for statement in ("DROP TABLE old_message", *triggers):
        db.execute(statement)


def _dirty_fewer_pages(db: sqlite3.Connection, cipher: Cipher) -> None:
    _index_uids(db)
    _run_script(db, _read_sql("account_sums.sql"))


_FORMAT_23: frozendict[str, str] = frozendict(
    folder_mount="folder_mounts.sql",
    newest_value="newest_values.sql",
    notice="notices.sql",
    partner="partners.sql",
)
"""The scripts of format 23, each by the name of its first table."""
_ADD_CONTENT = "ALTER TABLE newest_value ADD COLUMN content TEXT NOT NULL DEFAULT '';"
_MARK_OLDER_PARTS = "ALTER TABLE node ADD COLUMN has_older_parts INTEGER NOT NULL DEFAULT 1;"
"""The next start takes them over: see `parts/older_parts.py`."""
_WITHOUT_CONTENT = "CREATE TEMP VIEW newest_value AS SELECT *, '' AS content FROM main.newest_value;"


def _make_format_23(db: sqlite3.Connection, cipher: Cipher) -> None:
    for name in ("own_columns.sql", *_FORMAT_23.values()):
        _run_script(db, _read_sql(name))
    older_encodings.convert(db, cipher)
    older_sequences.convert(db, cipher)


MIGRATIONS: tuple[str | Callable[[sqlite3.Connection, Cipher], None], ...] = (
    """CREATE TABLE receipt (
        id INTEGER PRIMARY KEY, node TEXT NOT NULL, data BLOB NOT NULL, at REAL NOT NULL,
        sent INTEGER NOT NULL DEFAULT 0
    ) STRICT;
    CREATE INDEX receipt_unsent ON receipt (id) WHERE sent = 0;
    CREATE INDEX delivery_forwarded ON delivery (target, id) WHERE state = 'forwarded';
    """,
    """CREATE TABLE keyring (
        scope TEXT NOT NULL, key TEXT NOT NULL, node TEXT NOT NULL, sha256 BLOB NOT NULL, expires REAL NOT NULL,
        PRIMARY KEY (scope, key)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX keyring_expires ON keyring (expires);
    """,
    f"CREATE INDEX message_probe ON message (route, state) WHERE {IS_PROBE};",
    """ALTER TABLE state ADD COLUMN held INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE state ADD COLUMN since REAL;
    ALTER TABLE state ADD COLUMN table_hash TEXT NOT NULL DEFAULT '';
    ALTER TABLE state ADD COLUMN about BLOB;
    CREATE INDEX state_due ON state (due) WHERE due IS NOT NULL;
    CREATE INDEX state_held ON state (route, step, since) WHERE held > 0;
    CREATE TABLE item (
        round INTEGER NOT NULL, step TEXT NOT NULL, place INTEGER NOT NULL, message INTEGER NOT NULL, value BLOB,
        PRIMARY KEY (round, step, place, message)
    ) STRICT, WITHOUT ROWID;
    """,
    """CREATE TABLE answer (
        message INTEGER NOT NULL, step INTEGER NOT NULL, target TEXT NOT NULL, about BLOB NOT NULL, data BLOB,
        PRIMARY KEY (message, step, target)
    ) STRICT;
    CREATE INDEX message_asks ON message (id) WHERE open = 1 AND stage >= 'remote:' AND stage < 'remote;';
    CREATE INDEX delivery_asks ON delivery (expires) WHERE nr >= 1000 AND expires IS NOT NULL AND ended_at IS NULL;
    """,
    """ALTER TABLE delivery ADD COLUMN batch TEXT NOT NULL DEFAULT '';
    CREATE INDEX delivery_batch ON delivery (batch, id) WHERE batch <> '' AND state = 'due';
    """,
    """CREATE TABLE event (
        seq INTEGER PRIMARY KEY AUTOINCREMENT, topic TEXT NOT NULL, message INTEGER NOT NULL, at REAL NOT NULL
    ) STRICT;
    CREATE INDEX event_topic ON event (topic, seq);
    CREATE INDEX event_message ON event (message);
    CREATE TABLE subscription (
        name TEXT PRIMARY KEY, pattern TEXT NOT NULL, position INTEGER NOT NULL, round INTEGER NOT NULL DEFAULT 0,
        live INTEGER NOT NULL DEFAULT 1
    ) STRICT, WITHOUT ROWID;
    """,
    """ALTER TABLE answer ADD COLUMN nr INTEGER;
    ALTER TABLE answer ADD COLUMN kept TEXT;
    """,
    """CREATE TABLE heard (
        pair TEXT NOT NULL, old INTEGER NOT NULL, target TEXT NOT NULL, message TEXT NOT NULL, at REAL NOT NULL,
        answer BLOB NOT NULL, PRIMARY KEY (pair, old)
    ) STRICT;
    CREATE INDEX heard_target ON heard (target, at);
    CREATE TABLE comparison (
        target TEXT NOT NULL, what TEXT NOT NULL, n INTEGER NOT NULL, first REAL NOT NULL, last REAL NOT NULL,
        example TEXT NOT NULL, message TEXT NOT NULL, PRIMARY KEY (target, what)
    ) STRICT, WITHOUT ROWID;
    """,
    """DROP INDEX delivery_batch;
    CREATE INDEX delivery_batch ON delivery (batch, id)
        WHERE batch <> '' AND state IN ('due', 'forwarded', 'parked', 'dead');
    """,
    """CREATE TABLE sent (
        delivery INTEGER PRIMARY KEY ON CONFLICT REPLACE, route TEXT NOT NULL, delivered_at REAL,
        body INTEGER NOT NULL, record BLOB NOT NULL
    ) STRICT;
    CREATE INDEX sent_delivered ON sent (route, delivered_at) WHERE delivered_at IS NOT NULL;
    CREATE INDEX message_held_age ON message (route, closed_at) WHERE state IN ('quarantined', 'unmatched', 'dead');
    """
    + _read_sql("kept_counts.sql"),
    _read_sql("search_indexes.sql"),
    _read_sql("account_totals.sql"),
    _read_sql("source_ids.sql"),
    _read_sql("state_indexes.sql"),
    _read_sql("counters.sql"),
    _read_sql("tables.sql"),
    _add_governance,
    _read_sql("facts.sql"),
    _dirty_fewer_pages,
    _read_sql("turns.sql"),
    _make_format_23,
    _ADD_CONTENT,  # Earlier releases also ignore the register, and would cross the positions of sources.
    _read_sql("held_marks.sql") + _read_sql("joined.sql") + _MARK_OLDER_PARTS,
)
"""MIGRATIONS[0] makes version 2 of version 1, and so on: SQL, or a function on the connection. Together they must
give what schema.sql makes."""

_STAND_INS = {
    "sent": "CREATE TEMP TABLE sent (delivery, route, delivered_at, body, record);",
    "retrying": """CREATE TEMP VIEW retrying AS
            SELECT target, count(*) AS n FROM delivery WHERE state = 'due' AND attempts > 0 GROUP BY 1;""",
    "inherited_age": _read_sql("older_store.sql"),
    "file_name": """CREATE TEMP VIEW file_name AS
            SELECT id AS message, folded_file_name(source) AS name FROM message WHERE made = 'source';""",
    "account_total": (
        "CREATE TEMP TABLE account_total AS SELECT book, name, entry, sum(n) n FROM account GROUP BY 1, 2, 3;"
    ),
    "counter": _read_sql("counters.sql").replace("CREATE TABLE", "CREATE TEMP TABLE"),
    "draft": _read_sql("tables.sql").replace("CREATE TABLE", "CREATE TEMP TABLE"),
    "caller_day": "CREATE TEMP TABLE caller_day (day, source, caller, version, accepted, refused, last);",
    "message_facts": _read_sql("older_facts.sql"),
    "turn": "CREATE TEMP TABLE turn (seq, line, key, message, mode);",
    "joined": _read_sql("joined.sql").replace("CREATE TABLE", "CREATE TEMP TABLE"),
    "held_mark": "CREATE TEMP TABLE held_mark (mark, id, is_message);",
    **{table: _read_sql(name).replace("CREATE TABLE", "CREATE TEMP TABLE") for table, name in _FORMAT_23.items()},
}
"""The script that a reading connection runs when the store lacks this table or view."""

NUMBERED_TABLES = ("body", "message", "delivery")


def schema_version() -> int:
    """The version that this esb writes."""
    return 1 + len(MIGRATIONS)


def create_schema(db: sqlite3.Connection, node: str) -> None:
    """Creates an empty store of the newest version in one transaction, with an id of its own for this node."""
    db.executescript(f"BEGIN IMMEDIATE; {_read_sql('schema.sql')}")
    db.execute("INSERT INTO node (id, generation) VALUES (?, 1)", (f"{node}-{uuid4().hex[:8]}",))
    db.execute(f"PRAGMA application_id = {APPLICATION_ID}")
    db.execute(f"PRAGMA user_version = {schema_version()}")
    db.execute("COMMIT")


def read_version(db: sqlite3.Connection) -> int:
    """The format of the store."""
    return int(db.execute("PRAGMA user_version").fetchone()[0])


def read_written_by(db: sqlite3.Connection) -> str:
    """The version of esb that was last started with the store; "" for one before 0.8."""
    return str(db.execute("SELECT written_by FROM node").fetchone()[0]) if read_version(db) >= _NAMES_WRITER else ""


def check_version(db: sqlite3.Connection, file: Path) -> None:
    """Raises StoreCorrupt for the file of another program, StoreError for one that a newer esb wrote."""
    mark = db.execute("PRAGMA application_id").fetchone()[0]
    if mark != APPLICATION_ID:
        raise StoreCorrupt(f"{file} is a database of another program. Move it away")
    found = read_version(db)
    if found > schema_version():
        raise StoreError(
            f"{file} was written by a newer esb (schema {found}, and this one knows {schema_version()})."
            " Start the newer esb",
            code="S550",
        )


def needs_migration(db: sqlite3.Connection) -> bool:
    """Whether an older esb wrote the store."""
    return read_version(db) < schema_version()


def add_stand_ins(db: sqlite3.Connection) -> None:
    """Lets a reading connection run today's queries on a store of an older version. The file is not changed."""
    _add_functions(db, cipher_of(db))
    present = {name for (name,) in db.execute("SELECT name FROM sqlite_schema")}
    script = "".join(stand_in for name, stand_in in _STAND_INS.items() if name not in present)
    if not db.execute("SELECT 1 FROM pragma_table_info('newest_value') WHERE name = 'content'").fetchall():
        script += _WITHOUT_CONTENT if "newest_value" in present else _ADD_CONTENT
    if script:
        db.executescript(f"PRAGMA query_only = 0; PRAGMA temp_store = MEMORY;\n{script}PRAGMA query_only = 1;")
    uid_index.add_stand_ins(db)  # last: a change of `temp_store` deletes all temporary tables


def migrate(db: sqlite3.Connection, cipher: Cipher = NO_CIPHER) -> int:
    """Runs every missing migration in a transaction of its own; returns how many there were. `cipher` opens the
    texts of an encrypted store."""
    _add_functions(db, cipher)
    before = read_version(db)
    for number in range(before, schema_version()):
        db.execute("BEGIN IMMEDIATE")
        try:
            _apply(db, number, cipher)
            db.execute("COMMIT")
        except BaseException:
            if db.in_transaction:
                db.execute("ROLLBACK")
            raise
    return schema_version() - before


def migrate_uncommitted(db: sqlite3.Connection) -> None:
    """Migrates in a transaction that stays open and writes nothing more. Closing the connection undoes it."""
    _add_functions(db, cipher_of(db))
    db.execute("BEGIN IMMEDIATE")
    for number in range(read_version(db), schema_version()):
        if MIGRATIONS[number - 1] is not _dirty_fewer_pages:  # it would copy all messages
            _apply(db, number, cipher_of(db))
    uid_index.add_stand_ins(db)
    db.execute("PRAGMA query_only = 1")


def _apply(db: sqlite3.Connection, number: int, cipher: Cipher) -> None:
    """Runs one migration, from this version to the next, within the open transaction."""
    step = MIGRATIONS[number - 1]
    if callable(step):
        step(db, cipher)
    else:
        _run_script(db, step)
    db.execute(f"PRAGMA user_version = {number + 1}")


def _add_functions(db: sqlite3.Connection, cipher: Cipher) -> None:
    """Registers the SQL functions needed to migrate an older store, or to query it as if it were migrated."""
    older_encodings.add_functions(db, cipher)
    db.create_function("folded_file_name", 1, lambda source: fold_text(received_name(unpack_values(source))))
    db.create_function("derived_cause", 3, lambda *record: _facts_of(cipher, *record).cause)
    db.create_function("derived_link", 3, lambda *record: _facts_of(cipher, *record).link)


def _facts_of(cipher: Cipher, kind: RecordKind, state: str, cell: str | bytes) -> Facts:
    """Derives the cause and the link of an older record from its stored reason, or from the parameters of an
    attempt.
    """
    try:
        text = cipher.open_text(cell) if isinstance(cell, str) else unpack_values(cipher.open(cell)).get("text", "")
    except StoreCorrupt:  # one damaged row must not keep the bus from starting; each query of it reports the damage
        return Facts()
    return derive_facts(kind, state, str(text))


def split_statements(script: str) -> Iterator[str]:
    """The statements of a script, one by one: executescript() would commit the open transaction."""
    lines: list[str] = []
    for line in script.splitlines():
        lines.append(line)
        # For SQLite 3.54 a comment behind the semicolon is not complete without the end of its line.
        if sqlite3.complete_statement("\n".join(lines) + "\n"):
            yield "\n".join(lines)
            lines = []


def last_row_numbers(db: sqlite3.Connection) -> tuple[int, int, int]:
    """The last row numbers given out: of bodies, messages, deliveries."""
    saved = db.execute("SELECT body, message, delivery FROM node").fetchone()
    found = [db.execute(f"SELECT coalesce(max(id), 0) FROM {table}").fetchone()[0] for table in NUMBERED_TABLES]
    body, message, delivery = (max(pair) for pair in zip(saved, found, strict=True))
    return body, message, delivery
