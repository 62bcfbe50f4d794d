"""The keys and passwords of `[user.NAME]`: makes their hashes, and compares with them."""

import hashlib
import hmac
import re
import secrets
import unicodedata
from typing import Final

from msgspec import Struct

KEY_HASH: Final = re.compile(r"sha256:[0-9a-f]{64}")
_PASSWORD_HASH: Final = re.compile(r"scrypt:(\d{1,7}):(\d{1,2}):(\d{1,2}):([0-9a-f]{32}):([0-9a-f]{64})", re.ASCII)
MAX_SCRYPT_BYTES: Final = 2**27
MAX_SCRYPT_PASSES: Final = 16


class ScryptCost(Struct, frozen=True):
    """The parameters N, r and p of RFC 7914. The defaults take 16 MiB; the OWASP Password Storage Cheat Sheet lists
    them."""

    n: int = 2**14
    r: int = 8
    p: int = 5


class PasswordHash(Struct, frozen=True):
    """A salted scrypt hash. Its text is `scrypt:N:r:p:SALT:DIGEST`."""

    cost: ScryptCost
    salt: bytes
    digest: bytes

    @classmethod
    def parse(cls, text: str) -> PasswordHash:
        """Parses the text form of a hash. Raises ValueError for another text, and for a cost that is impossible or
        above the limits.
        """
        found = _PASSWORD_HASH.fullmatch(text)
        if found is None:
            raise ValueError("is not the hash of a password")
        n, r, p = map(int, found.groups()[:3])
        is_possible = 1 < n < 2 ** (16 * r) and n.bit_count() == 1
        if not is_possible or 128 * n * r > MAX_SCRYPT_BYTES or not 1 <= p <= MAX_SCRYPT_PASSES:
            raise ValueError("has a cost that scrypt cannot use here")
        return cls(ScryptCost(n, r, p), bytes.fromhex(found[4]), bytes.fromhex(found[5]))

    def matches(self, password: str) -> bool:
        """Whether this is the hash of the password. Blocks for a noticeable time."""
        return hmac.compare_digest(_scrypt(password, self.salt, self.cost), self.digest)


def hash_password(password: str, cost: ScryptCost = ScryptCost()) -> str:
    """Hashes a password with scrypt and a new salt, and returns the text for `password_hash`."""
    salt = secrets.token_bytes(16)
    return f"scrypt:{cost.n}:{cost.r}:{cost.p}:{salt.hex()}:{_scrypt(password, salt, cost).hex()}"


def _scrypt(password: str, salt: bytes, cost: ScryptCost) -> bytes:
    """Hashes a password after normalising it: keyboards differ in how they compose an accented letter."""
    encoded = unicodedata.normalize("NFKC", password).encode("utf-8", "surrogatepass")
    return hashlib.scrypt(encoded, salt=salt, n=cost.n, r=cost.r, p=cost.p, maxmem=2 * MAX_SCRYPT_BYTES, dklen=32)


def new_user_key(name: str) -> str:
    """A key with 256 random bits. It begins with the name of its user."""
    return f"{name}.{secrets.token_urlsafe(32)}"


def hash_key(key: str) -> str:
    """Returns the SHA-256 of a user's key, as the text for `key_hash`. A random key cannot be guessed, so a fast hash
    is enough.
    """
    return f"sha256:{hashlib.sha256(key.encode('utf-8', 'surrogatepass')).hexdigest()}"
