"""Features that `onebox.py --variants` switches on, each alone, in its bus with HTTP in and out."""

import json
import secrets
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from joserfc import jwk, jwt
from msgspec import Struct


class Variant(Struct, frozen=True, kw_only=True):
    """Additions to the plain bus: lines of `[bus]`, keys of the source, whole sections, files beside the configuration,
    and headers of each request."""

    bus: str = ""
    source: str = ""
    sections: str = ""
    files: Mapping[str, str] = {}
    headers: Mapping[str, str] = {}

    def set_up(self, table: str, folder: Path) -> str:
        """Writes the files, and returns the configuration."""
        for name, text in self.files.items():
            (folder / name).write_text(text)
            (folder / name).chmod(0o600)
        source = f'"POST /orders", {self.source}' if self.source else '"POST /orders"'
        return table.replace("[bus]\n", f"[bus]\n{self.bus}\n").replace('"POST /orders"', source) + self.sections


def with_jwt() -> Variant:
    """One token with RS256 and twelve claims, which are stored with each message. Its signature is checked once,
    and then it is found in the cache, as for a client that keeps its token until that ends."""
    key, now = jwk.RSAKey.generate_key(2048, {"kid": "bench"}), int(time.time())
    claims = {
        "iss": "https://login.example.org/realms/plant", "aud": ["orders-api", "account"], "azp": "shop",
        "sub": "5d0c7a1e-93f4-4b62-8c1d-7e2a6f0b9c34", "jti": "0b8e5f52-1c7d-4a39-b6e0-d49f3a27c815", "typ": "Bearer",
        "iat": now, "exp": now + 86_400, "scope": "profile orders.write", "client_id": "shop",
        "preferred_username": "service-account-shop", "realm_access": {"roles": ["offline_access", "partner"]},
    }  # fmt: skip
    return Variant(
        source='auth = "login", scopes = ["orders.write"]',
        sections=f'[auth.login]\njwks = "file:jwks.json"\nissuer = "{claims["iss"]}"\naudience = "orders-api"\n',
        files={"jwks.json": json.dumps({"keys": [key.as_dict(private=False)]})},
        headers={"Authorization": f"Bearer {jwt.encode({'alg': 'RS256', 'kid': 'bench'}, claims, key)}"},
    )


def with_limits() -> Variant:
    """A limit and a quota that the load does not reach; each response has their headers."""
    return Variant(source='limit = "1000000/s", quota = "1000000000/d"')


def with_encryption() -> Variant:
    """Bodies, headers, source fields, decision logs and sent records are sealed."""
    return Variant(
        bus='encrypt = "secret:store-key"',
        sections='[secrets]\nstore-key = "file:store.key"\n',
        files={"store.key": secrets.token_urlsafe(32)},
    )


PLAIN = Variant()
VARIANTS: Mapping[str, Callable[[], Variant]] = frozendict(
    encrypt=with_encryption,
    jwt=with_jwt,
    limits=with_limits,
)
