"""The columns that can hold a value of a user, and how each is sealed. A test names all the other columns."""

import re
import unicodedata
from collections.abc import Callable, Mapping
from typing import Any, Final

from esb.engine.store.outbox.facts import is_slip
from esb.message.cipher import Cipher

Sealer = Callable[[Cipher, Any], Any]

_OWN_OBJECT: Final = re.compile(r"plan [0-9a-f]+|(?:message|delivery) [0-9a-f-]{36}[\w.:-]*|target [\w.:-]+", re.ASCII)
"""Objects of actions that are ids of the bus. Queries join and filter by them."""


def sealed(cipher: Cipher, value: Any) -> Any:
    """Encrypts a value so that its stored form differs each time, and cannot be compared."""
    return cipher.seal_text(value) if isinstance(value, str) else cipher.seal(value)


def indexed(cipher: Cipher, text: Any) -> Any:
    """Encrypts a text so that equal texts stay equal, for an index or a grouping."""
    return cipher.index(text)


def fold_key(value: str) -> str:
    """Normalizes the case and the Unicode form of a business key, so that all its spellings become equal. Most keys
    have that form already.
    """
    return value.upper() if value.isascii() else unicodedata.normalize("NFC", value.lower().upper())


def business_key(cipher: Cipher, value: Any) -> Any:
    """Encrypts a business key so that all its spellings are next to each other in the index."""
    return cipher.index_in(fold_key(value), value)


def _order_key(cipher: Cipher, key: Any) -> Any:
    return key if is_slip(key) else cipher.index(key)


def _caller(cipher: Cipher, caller: Any) -> Any:
    """Encrypts the name of a caller, except that of a probe message, because those have an index by their caller."""
    return caller if not caller or caller.startswith("esb-probe ") else cipher.seal_text(caller)


def _object(cipher: Cipher, name: Any) -> Any:
    return name if _OWN_OBJECT.fullmatch(name) else cipher.seal_text(name)


SEALED: Final[Mapping[str, Mapping[str, Sealer]]] = {
    "body": {"sha256": sealed, "media": sealed, "data": sealed},
    "message": {
        "caller": _caller, "reason": sealed, "headers": sealed, "source": sealed, "keys": sealed, "trace": sealed,
        "fingerprint": indexed,
    },
    "delivery": {"order_key": _order_key, "params": sealed, "error": sealed, "note": sealed, "fingerprint": indexed},
    "sent": {"record": sealed},
    "attempt": {"place": sealed, "params": sealed},
    "keyed": {"value": business_key},
    "newest_value": {"key": indexed, "detail": indexed, "line": indexed, "fields": indexed, "content": sealed},
    "indexed_delivery": {"key": indexed},
    "file_name": {"name": sealed},
    "ledger": {"sha256": sealed, "answer_body": sealed},
    "keyring": {"sha256": sealed},
    "state": {"key": indexed, "value": sealed, "about": sealed},
    "item": {"value": sealed},
    "turn": {"key": indexed},
    "answer": {"about": sealed, "data": sealed},
    "heard": {"answer": sealed},
    "comparison": {"what": indexed, "example": sealed},
    "receipt": {"data": sealed},
    "cursor": {"name": indexed, "value": sealed},
    "counter": {"name": indexed},
    "counted": {"numbers": sealed},
    "awaited": {"key": indexed, "envelope": indexed, "title": sealed, "reason": sealed, "answer": sealed},
    "notice": {"text": sealed, "place": sealed, "meaning": sealed, "remedy": sealed, "lacks": sealed},
    "pause": {"reason": sealed},
    "action": {"object": _object, "why": sealed, "salt": sealed},
    "definition": {"body": sealed},
    "draft": {"about": sealed, "content": sealed},
    "table_change": {"about": sealed, "content": sealed},
    "row_use": {"key": indexed},
    "caller_day": {"caller": indexed},
    "legal_hold": {"about": sealed},
    "erasure": {"about": sealed},
    "conversion": {"position": sealed},
}  # fmt: skip
"""Triggers copy the sealed fingerprints into `held` and `held_group`."""

KEY_TABLES: Final = ("ledger", "keyring")
"""Tables whose `scope` and `key` are sealed by `key_names.py`."""

CONVERTED_AT_START: Final[Mapping[str, tuple[str, ...]]] = frozendict(
    delivery=("line IS NOT NULL", "state IN ('dead', 'parked')"),
    message=("id IN (SELECT id FROM held WHERE target = '')",),
    state=("1",),
    turn=("1",),
    comparison=("1",),
    cursor=("1",),
    counter=("1",),
    row_use=("1",),
    caller_day=("day >= (SELECT max(day) - 1 FROM caller_day)",),
)
"""Rows that are compared with each other by a sealed value. They get a new key in one transaction: with two keys, one
line of deliveries or one group would become two."""
