"""Tokens, ciphertexts and keyed hashes of single values, each as `KIND.KEY_ID.DATA`. Pure.

Tokens and ciphertexts are AES-256-SIV (RFC 5297), which stays safe when a nonce is repeated or absent. Their first
plain byte is the type of the value.
"""

import hmac
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from esb import Key, Keys, MessageError

NONCE_BYTES: Final = 12
_SEALED: Final = re.compile(r"(tok|enc)\.([0-9a-f]{8})\.([A-Za-z0-9_-]+)")
_TYPES: Final[Mapping[type, bytes]] = {
    str: b"s",
    int: b"i",
    Decimal: b"d",
    float: b"f",
    bool: b"t",
    bytes: b"b",
    datetime: b"m",
}
_READERS: Final[Mapping[bytes, Callable[[str], Any]]] = {
    b"s": str,
    b"i": int,
    b"d": Decimal,
    b"f": float,
    b"t": "true".__eq__,
    b"m": datetime.fromisoformat,
}


def tokenize(key: Key, value: Any) -> str:
    """Encrypts a value without a nonce, so that equal values give equal tokens."""
    return f"tok.{key.id}.{_base64(_cipher(key, 'tok').encrypt(_typed(value), None))}"


def encrypt(key: Key, place: str, value: Any) -> str:
    """Encrypts a value as `enc.KEY_ID.DATA`. `place` makes the nonce, and is not needed to decrypt."""
    nonce = hmac.digest(key.derive("field nonce"), place.encode(), "sha256")[:NONCE_BYTES]
    return f"enc.{key.id}.{_base64(nonce + _cipher(key, 'enc').encrypt(_typed(value), [nonce]))}"


def keyed_hash(key: Key, value: Any) -> str:
    """HMAC-SHA-256 of the value's text, so that the number 7 of JSON and the cell 7 of CSV have one hash."""
    return f"hash.{key.id}.{hmac.digest(key.derive('field hash'), _typed(value)[1:], 'sha256').hex()}"


def decrypt(keys: Keys, value: Any) -> Any:
    """The value of a token or a ciphertext, with its type. Raises MessageError."""
    found = _SEALED.fullmatch(value) if isinstance(value, str) else None
    if found is None:
        raise MessageError("is neither a token nor encrypted", code="M680")
    kind, key_id, text = found.groups()
    if (key := keys.find(key_id)) is None:
        raise MessageError(f"needs the key {key_id}, which the secret does not have", code="M681")
    try:
        sealed = urlsafe_b64decode(text, padded=False)
        if _base64(sealed) != text:
            raise InvalidTag
        size = NONCE_BYTES if kind == "enc" else 0
        plain = _cipher(key, kind).decrypt(sealed[size:], [sealed[:size]] if size else None)
    except InvalidTag, ValueError:
        raise MessageError("was changed or cut after it was encrypted", code="M680") from None
    return plain[1:] if plain[:1] == b"b" else _READERS[plain[:1]](plain[1:].decode(errors="surrogatepass"))


@lru_cache(64)
def _cipher(key: Key, kind: str) -> AESSIV:
    return AESSIV(key.derive(f"field {kind}", 64))


def _typed(value: Any) -> bytes:
    """Encodes a value as one byte for its type, followed by its text or bytes. A day is taken as its text, so that it
    has the token and the hash of that text. Raises MessageError.
    """
    if type(value) is date:
        value = value.isoformat()
    mark = next((_TYPES[kind] for kind in type(value).__mro__ if kind in _TYPES), None)
    if mark is None:
        raise MessageError(f"is a {type(value).__name__}. Before this step, set it to string(x)", code="M682")
    if isinstance(value, bytes):
        return mark + value
    text = value.isoformat() if isinstance(value, datetime) else str(value).lower() if mark == b"t" else str(value)
    return mark + text.encode(errors="surrogatepass")


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data, padded=False).decode()
