"""The login of a sender: the credentials of a request, and the caller that they prove."""

from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping
from ipaddress import ip_address
from typing import Any, Final

from msgspec import Struct


class Credentials(Struct, frozen=True, kw_only=True):
    """The parts of a request that can prove who has sent it."""

    headers: Mapping[str, str] = {}
    """The names are in lower case."""
    address: str = ""
    """The address of the client, without its port."""
    certificate: bytes = b""
    """The client certificate (DER) that the TLS handshake has verified."""
    method: str = ""
    path: str = ""

    def __repr__(self) -> str:
        return f"Credentials(from {self.address!r})"

    @property
    def bearer(self) -> str:
        """The token of `Authorization: Bearer`; "" without one."""
        scheme, _, value = self.headers.get("authorization", "").partition(" ")
        return value.strip() if scheme.lower() == "bearer" else ""

    @property
    def basic(self) -> tuple[str, str] | None:
        """User and password of `Authorization: Basic`; None without them. Clients send UTF-8 or Latin-1."""
        scheme, _, value = self.headers.get("authorization", "").partition(" ")
        if scheme.lower() != "basic":
            return None
        try:
            raw = b64decode(value.strip(), padded=False)
        except ValueError:
            return None
        try:
            text = raw.decode()
        except UnicodeDecodeError:
            text = raw.decode("latin-1")
        user, colon, password = text.partition(":")
        return (user, password) if colon else None

    @property
    def public_origin(self) -> tuple[str, str] | None:
        """The address of the connection, and the public address of the sender, which a proxy may have added.

        It is None without a public one, because all callers may have the private address of one proxy.
        """
        sender = self.headers.get("x-forwarded-for", self.address).rpartition(",")[2].strip()
        try:
            return (self.address, sender) if ip_address(sender).is_global else None
        except ValueError:
            return None


class Caller(Struct, frozen=True):
    """A sender that has logged in."""

    id: str
    """The same at each login of this sender: idempotency keys and limits belong to it."""
    scopes: tuple[str, ...] = ()
    claims: Mapping[str, Any] = {}
    """Values of JSON. They are stored with each message."""

    def about(self) -> dict[str, Any]:
        """Returns the values that a source adds to `Incoming.about`, or none for a source without `auth`."""
        return {"caller": self.id, "scopes": list(self.scopes), "claims": self.claims} if self.id else {}


ANONYMOUS: Final = Caller("")
"""The caller of a source without `auth`."""

Authenticator = Callable[[Credentials, Mapping[str, Any]], Awaitable[Caller]]
"""A plugin's check of callers. It gets the `options` of its `[auth.NAME]`, with the values of their secrets."""
