"""Makes the configurations in a data folder look as an earlier release has stored them."""

import sqlite3
from contextlib import closing
from pathlib import Path

import msgspec
from msgspec.structs import replace

from esb.config.locations import LAST_GOOD_FOLDER, StoredConfig
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME

EARLIER_FORMAT = ("esb = 2", "esb = 1")
"""The change with which this release cannot run a configuration."""


def rewrite_stored(data: Path, old: str, new: str) -> None:
    """Replaces a text in all stored configurations of a stopped bus, and in its last good one. The hashes stay."""
    for file in data.glob(f"**/{LAST_GOOD_FOLDER}/*.toml"):
        file.write_text(file.read_text().replace(old, new))
    for store in find_stores(data).values():
        with closing(sqlite3.connect(store / DATABASE_NAME)) as db, db:
            for name, body in db.execute("SELECT hash, body FROM definition WHERE kind = 'table'").fetchall():
                stored = msgspec.msgpack.decode(body, type=StoredConfig)
                texts = {file: text.replace(old, new) for file, text in stored.texts.items()}
                changed = msgspec.msgpack.encode(replace(stored, texts=texts))
                db.execute("UPDATE definition SET body = ? WHERE hash = ?", (changed, name))
