"""Keys with ids, for encryption and keyed hashes. A secret holds one key, or several on lines of their own or between
commas. The first one is used for all that is new; the others only open what they have encrypted."""

import re
from functools import lru_cache
from typing import Final

from msgspec import Struct
lazy from cryptography.hazmat.primitives.hashes import SHA256
lazy from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from esb.errors import SecretMissing

MIN_KEY_CHARS: Final = 32
"""A key is used without stretching, so it must be random and this long."""


class Key(Struct, frozen=True):
    """One cryptographic key. Its `id` has eight hexadecimal digits, is derived from the key, and reveals nothing about
    it.
    """

    id: str
    material: bytes

    def __repr__(self) -> str:
        return f"Key({self.id})"

    def derive(self, purpose: str, size: int = 32) -> bytes:
        """A key of `size` bytes for one purpose. Keys for different purposes are independent."""
        return _derive(self.material, purpose, size)


class Keys(Struct, frozen=True):
    """The keys of one secret, in its order."""

    all: tuple[Key, ...]

    @property
    def current(self) -> Key:
        """The first key, which is used for all new data."""
        return self.all[0]

    def find(self, key_id: str) -> Key | None:
        return next((key for key in self.all if key.id == key_id), None)

    def with_others(self, others: Keys) -> Keys:
        """Returns these keys followed by `others`, without duplicates."""
        return Keys(tuple(dict.fromkeys((*self.all, *others.all))))


@lru_cache(maxsize=64)
def parse_keys(text: str, name: str) -> Keys:
    """The keys in the value of the secret `name`. Raises SecretMissing when it has none, or one that is too short."""
    lines = [line for part in re.split(r"[\r\n,]", text) if (line := part.strip())]
    if not lines or min(map(len, lines)) < MIN_KEY_CHARS:
        comma = ", and a comma begins another key" if "," in text else ""
        raise SecretMissing(
            f'secret "{name.removeprefix("secret:")}": a key needs at least {MIN_KEY_CHARS} random characters{comma}.'
            " Make one with: openssl rand -base64 32"
        )
    return Keys(tuple(Key(_derive(line.encode(), "id", 4).hex(), line.encode()) for line in dict.fromkeys(lines)))


@lru_cache(maxsize=256)
def _derive(material: bytes, purpose: str, size: int) -> bytes:
    return HKDF(SHA256(), size, salt=None, info=f"esb {purpose}".encode()).derive(material)
