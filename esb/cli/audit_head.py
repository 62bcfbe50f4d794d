"""The signed head of the journal: a small file with the last number and hash of each store's chain."""

from __future__ import annotations

import hmac
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.serializers import format_time
from esb.cli.output import CommandError
from esb.config.durable_write import write_whole
from esb.config.model import Config
from esb.errors import SecretMissing
from esb.keys import Key, Keys, parse_keys
from esb.redaction import Secrets

MAX_HEAD_BYTES: Final = 1_000_000


class SignedHead(Struct, frozen=True, forbid_unknown_fields=True):
    """`stores` has `NUMBER:HASH` by the id of each store. `key` is the id of the key."""

    at: str
    stores: dict[str, str]
    key: str
    signature: str = ""

    def sign(self, key: Key) -> str:
        content = msgspec.json.encode([self.at, self.stores], order="sorted")
        return hmac.new(key.derive("audit head"), content, "sha256").hexdigest()


def signing_keys(config: Config) -> Keys:
    """The keys of `[bus] audit_key`. Ends with 2 without them."""
    name = config.bus.audit_key
    if name is None:
        raise CommandError('C871 a head is signed with a key: write audit_key = "secret:NAME" under [bus]', 2)
    try:
        return parse_keys(Secrets(config.secrets, config.folder).read(name), name)
    except SecretMissing as error:
        raise CommandError(f"{error.code} {error}", 2) from error


def save_heads(file: Path, stores: Mapping[str, str], keys: Keys) -> None:
    """Writes the file. Ends with 2 when it cannot."""
    head = SignedHead(format_time(time.time()), dict(stores), keys.current.id)
    content = msgspec.json.encode(replace(head, signature=head.sign(keys.current)))
    if file.exists() and not file.is_file():
        raise CommandError(f"C871 {file} is not a file", 2)
    try:
        write_whole(file.resolve(), msgspec.json.format(content) + b"\n")
    except OSError as error:
        raise CommandError(f"C871 {file} cannot be written: {error.strerror}", 2) from error


def read_heads(file: Path, keys: Keys) -> Mapping[str, str]:
    """The heads in a file. Ends with 2 when it is no head, and with 1 when its signature is wrong."""
    try:
        with file.open("rb") as opened:
            head = msgspec.json.decode(opened.read(MAX_HEAD_BYTES).decode("utf-8-sig"), type=SignedHead)
    except OSError as error:
        raise CommandError(f"C871 {file} cannot be read: {error.strerror}", 2) from error
    except (ValueError, msgspec.DecodeError) as error:
        raise CommandError(f"C871 {file} is not a file of esb audit verify --save-head: {error}", 2) from error
    key = keys.find(head.key)
    if key is None:
        raise CommandError(f"C871 {file} is signed with the key {head.key:.8}, which [bus] audit_key lacks", 1)
    if not hmac.compare_digest(head.sign(key).encode(), head.signature.encode()):
        raise CommandError(f"C871 {file} was changed after it was signed", 1)
    return head.stores
