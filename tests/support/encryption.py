"""Switches `[bus] encrypt` on in the configuration of a test."""

import sqlite3
from contextlib import closing
from pathlib import Path

from esb.engine.store.sqlite.locations import find_stores
from esb.keys import parse_keys
from esb.message.cipher import KeyedCipher

OLD_KEY, NEW_KEY = "the-old-key-of-the-tests-00000000", "the-new-key-of-the-tests-00000000"


def cipher_of(*keys: str) -> KeyedCipher:
    return KeyedCipher(parse_keys(",".join(keys), "store-key"))


def is_converted(data: Path) -> bool:
    """Whether each store in the data folder needs only one key."""
    for folder in find_stores(data).values():
        with closing(sqlite3.connect(f"file:{folder}/esb.db?mode=ro", uri=True)) as db:
            if db.execute("SELECT count(*) FROM store_key").fetchone() != (1,):
                return False
    return True


def encrypting(config: str, folder: Path, *keys: str) -> str:
    """The configuration with these keys, which are written into its folder."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "store.key").write_text("\n".join(keys or [OLD_KEY]))
    for section, line in (("bus", 'encrypt = "secret:store-key"'), ("secrets", 'store-key = "file:store.key"')):
        head = f"\n[{section}]\n"
        config = config.replace(head, f"{head}{line}\n", 1) if head in config else f"{config}{head}{line}\n"
    return config
