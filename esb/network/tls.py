"""The option `tls = { ... }` of a source or target."""

from __future__ import annotations

import ssl
from functools import lru_cache
from pathlib import Path

from msgspec import Struct

from esb.clock import Clock
from esb.errors import OptionError, Unavailable
from esb.network.server_tls import ServerTls


class Tls(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Certificates as PEM files. `cert` and `key` are our own. The side that connects checks the server by `ca`, or by
    the authorities of the system, and expects `server_name` or the host in its certificate. The side that listens asks
    for client certificates of `client_ca`."""

    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    client_ca: str | None = None
    server_name: str | None = None

    def check(self, *, listens: bool) -> None:
        """Raises OptionError for a key that is missing, or that has no effect on this side."""
        if (self.cert is None) != (self.key is None) or (listens and self.cert is None):
            raise OptionError(
                "tls", "tls needs both cert and key", 'write tls = { cert = "cert.pem", key = "key.pem" }'
            )
        if listens and (self.ca is not None or self.server_name is not None):
            hint = "to ask for client certificates write client_ca"
            raise OptionError("tls", "ca and server_name are for the side that connects", hint)
        if not listens and self.client_ca is not None:
            raise OptionError("tls", "client_ca is for the side that listens", "to check the server write ca")

    def client(self, folder: Path) -> ssl.SSLContext:
        """The context for one connection, with the files as they are now. Raises Unavailable."""
        files = [None if name is None else folder / name for name in (self.ca, self.cert, self.key)]
        try:
            return _client_context(*files, *(None if file is None else file.stat().st_mtime_ns for file in files))
        except OSError as error:
            raise Unavailable(f"the files of ca, cert and key cannot be used: {error}", code="D413") from error

    def server(self, folder: Path, clock: Clock) -> ServerTls:
        """The certificate of a port. Raises OSError."""
        self.check(listens=True)
        client_ca = None if self.client_ca is None else folder / self.client_ca
        return ServerTls(folder / str(self.cert), folder / str(self.key), client_ca, clock)


@lru_cache(64)
def _client_context(ca: Path | None, cert: Path | None, key: Path | None, *modified: int | None) -> ssl.SSLContext:
    """The modification times of the files are part of the cache key, so that changed certificates are read again."""
    context = ssl.create_default_context(cafile=ca)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if cert is not None:
        context.load_cert_chain(cert, key)
    return context
