"""Encrypts single values for `[bus] encrypt`. A sealed value begins with a mark and the id of its key, so that plain
values and the values of several keys can be in one place while they are converted.

`seal` uses AES-256-GCM. `index` uses AES-SIV: equal texts give equal values, which a database can compare.
"""

import os
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterator
from itertools import count
from typing import Final

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM, AESSIV

from esb.errors import StoreCorrupt
from esb.keys import Key, Keys

BYTES_MARK: Final = b"\xc1esb"
"""Neither UTF-8 nor MessagePack has the first byte."""
TEXT_MARK: Final = "\x1eesb"
BYTES_PREFIX: Final = len(BYTES_MARK) + 4
TEXT_PREFIX: Final = len(TEXT_MARK) + 8
"""The lengths of the mark with the key's id."""
GROUP_END: Final = "."
"""Stands between the index of a group and that of its member. Base64 has no such character."""
NONCE_BYTES: Final = 12


class _Nonces:
    """The source of AES-GCM nonces, which counts up from a random number.

    Random nonces would limit a key to 2^32 values, which is days for a busy bus.
    """

    def __init__(self) -> None:
        self.restart()
        os.register_at_fork(after_in_child=self.restart)

    def restart(self) -> None:
        self.numbers: Iterator[int] = count(int.from_bytes(os.urandom(NONCE_BYTES)) >> 1)


_NONCES: Final = _Nonces()


class Cipher:
    """The interface for encrypting stored values, and its implementation for a bus without `[bus] encrypt`.

    This class leaves every value as it is; `KeyedCipher` encrypts. None and empty values are never changed. A value
    that none of the keys has sealed is returned unchanged when it is opened.
    """

    is_on = False
    keys = Keys(())
    key_id = ""
    """The id of the key that seals."""

    def seal[B: (bytes, bytes | None)](self, value: B, /) -> B:
        """Encrypts bytes with the current key."""
        return value

    def open[B: (bytes, bytes | None)](self, value: B, /) -> B:
        """Decrypts the result of `seal`. Raises StoreCorrupt for a sealed value that was changed."""
        return value

    def seal_text[S: (str, str | None)](self, text: S, /) -> S:
        """Encrypts a text with the current key, and returns the result as a text."""
        return text

    def index[S: (str, str | None)](self, text: S, /) -> S:
        """Encrypts a text deterministically, so that equal texts stay equal and a database can search for them."""
        return text

    def index_in(self, group: str, text: str, /) -> str:
        """Encrypts a text like `index`, behind the index of `group`, so that a database can find all texts of a
        group.
        """
        return text

    def open_text[S: (str, str | None)](self, text: S, /) -> S:
        """Opens the result of `seal_text` or `index`. Raises StoreCorrupt for one that was changed."""
        return text

    def index_forms(self, text: str, group: str = "", /) -> list[str]:
        """Returns all forms in which `index` or `index_in` may have stored a text, for a search.

        These are its form with each key, the current one first, and the plain text.
        """
        return [text]


NO_CIPHER: Final = Cipher()


class _KeyCipher:
    """The AES-GCM and AES-SIV ciphers of one key, with the prefixes that mark its values."""

    def __init__(self, key: Key) -> None:
        self.bytes_prefix = BYTES_MARK + bytes.fromhex(key.id)
        self.text_prefix = TEXT_MARK + key.id
        self.gcm = AESGCM(key.derive("store values"))
        self.siv = AESSIV(key.derive("store index", 64))

    def index(self, text: str, group: str = "") -> str:
        head = f"{self.index(group)}{GROUP_END}" if group and group != text else f"{self.text_prefix}="
        return head + b2a_base64(self.siv.encrypt(text.encode(), None), newline=False).decode()


class KeyedCipher(Cipher):
    """The cipher for `[bus] encrypt`. It encrypts with the first key, and decrypts with any. Threads can share it."""

    is_on = True

    def __init__(self, keys: Keys) -> None:
        self._faults = (InvalidTag, ValueError)
        self.use(keys)

    def use(self, keys: Keys) -> None:
        """Replaces the keys, for all that share this cipher. Only the store that owns it may call this."""
        self._all = [_KeyCipher(key) for key in keys.all]
        self._for_bytes = {item.bytes_prefix: item for item in self._all}
        self._for_texts = {item.text_prefix: item for item in self._all}
        self._current = self._all[0]
        self.keys = keys
        self.key_id = keys.current.id

    def seal[B: (bytes, bytes | None)](self, value: B, /) -> B:
        if not value:
            return value
        key = self._current
        nonce = next(_NONCES.numbers).to_bytes(NONCE_BYTES)
        return b"".join((key.bytes_prefix, nonce, key.gcm.encrypt(nonce, value, None)))

    def open[B: (bytes, bytes | None)](self, value: B, /) -> B:
        if not value:
            return value
        key = self._for_bytes.get(value[:BYTES_PREFIX])
        if key is None:
            return value
        try:
            return key.gcm.decrypt(value[BYTES_PREFIX:_DATA_AT], value[_DATA_AT:], None)
        except self._faults:
            raise _changed() from None

    def seal_text[S: (str, str | None)](self, text: S, /) -> S:
        if not text:
            return text
        key = self._current
        nonce = next(_NONCES.numbers).to_bytes(NONCE_BYTES)
        sealed = nonce + key.gcm.encrypt(nonce, text.encode(), None)
        return f"{key.text_prefix}:{b2a_base64(sealed, newline=False).decode()}"

    def index[S: (str, str | None)](self, text: S, /) -> S:
        return self._current.index(text) if text else text

    def index_in(self, group: str, text: str, /) -> str:
        return self._current.index(text, group) if text else text

    def open_text[S: (str, str | None)](self, text: S, /) -> S:
        if not text:
            return text
        key = self._for_texts.get(text[:TEXT_PREFIX])
        if key is None:
            return text
        try:
            sealed = a2b_base64(text[TEXT_PREFIX + 1 :].rpartition(GROUP_END)[2])
            if text[TEXT_PREFIX : TEXT_PREFIX + 1] == "=":
                return key.siv.decrypt(sealed, None).decode()
            return key.gcm.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None).decode()
        except self._faults:
            raise _changed() from None

    def index_forms(self, text: str, group: str = "", /) -> list[str]:
        return [*(key.index(text, group) for key in self._all), text] if text else [text]


_DATA_AT: Final = BYTES_PREFIX + NONCE_BYTES


def _changed() -> StoreCorrupt:
    return StoreCorrupt("an encrypted value is not as it was written. The store is damaged, or somebody has changed it")
