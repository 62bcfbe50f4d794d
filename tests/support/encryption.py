"""Switches `[bus] encrypt` on in the configuration of a test."""

from __future__ import annotations

from pathlib import Path

from esb.cipher import KeyedCipher
from esb.keys import parse_keys

OLD_KEY, NEW_KEY = "the-old-key-of-the-tests-00000000", "the-new-key-of-the-tests-00000000"


def cipher_of(*keys: str) -> KeyedCipher:
    return KeyedCipher(parse_keys(",".join(keys), "store-key"))


def encrypting(config: str, folder: Path, *keys: str) -> str:
    """The configuration with these keys, which are written into its folder."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "store.key").write_text("\n".join(keys or [OLD_KEY]))
    for section, line in (("bus", 'encrypt = "secret:store-key"'), ("secrets", 'store-key = "file:store.key"')):
        head = f"\n[{section}]\n"
        config = config.replace(head, f"{head}{line}\n", 1) if head in config else f"{config}{head}{line}\n"
    return config
