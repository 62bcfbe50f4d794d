"""The option `tls = { ... }` of a source or target, and the TLS context of every client."""

import ssl
from contextlib import nullcontext
from functools import lru_cache
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.clock import Clock
from esb.errors import OptionError, Unavailable
from esb.network.pem_files import load_identity, strict_copy
from esb.network.server_tls import ServerTls

VERIFY_FLAGS: Final = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
"""As in curl: every certificate in `ca` is trusted, also one that is not a root. Python's default depends on its
version, and from 3.13 on refuses an authority that was made by a plain `openssl req -x509`."""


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

    def client(self, folder: Path, *, trusts_system: bool = False, legacy: bool = False) -> ssl.SSLContext:
        """The context for one connection, with the files as they are now. With `trusts_system` the authorities of the
        system count beside `ca`. `legacy` also allows TLS 1.0, old ciphers and short keys. Raises Unavailable."""
        files = [None if name is None else folder / name for name in (self.ca, self.cert, self.key)]
        try:
            modified = tuple(None if file is None else file.stat().st_mtime_ns for file in files)
            return _cached_context(tuple(files), modified, trusts_system, legacy)
        except OSError as error:
            raise Unavailable(f"the files of ca, cert and key cannot be used: {error}", code="D413") from error

    def server(self, folder: Path, clock: Clock) -> ServerTls:
        """Loads the certificate for a listening port, as a `ServerTls` that follows changes of its files. Raises
        OSError.
        """
        self.check(listens=True)
        client_ca = None if self.client_ca is None else folder / self.client_ca
        return ServerTls(folder / str(self.cert), folder / str(self.key), client_ca, clock)


def client_context(
    ca: Path | None = None, cert: Path | None = None, key: Path | None = None, *, ca_text: str | None = None
) -> ssl.SSLContext:
    """A new context that trusts `ca` or `ca_text`, or else the authorities of the system. Raises OSError."""
    with nullcontext() if ca is None else strict_copy(ca) as ca_copy:
        context = ssl.create_default_context(cafile=ca_copy, cadata=ca_text)
    context.verify_flags = VERIFY_FLAGS
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if cert is not None:
        load_identity(context, cert, key)
    return context


@lru_cache(64)
def _cached_context(
    files: tuple[Path | None, ...], modified: object, trusts_system: bool, legacy: bool
) -> ssl.SSLContext:
    """Builds a TLS client context, and caches it.

    The modification times of the files are part of the cache key, so that changed certificates are read again.
    """
    context = client_context(*files)
    if trusts_system:
        context.load_default_certs()
    if legacy:
        context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
        context.options |= ssl.OP_LEGACY_SERVER_CONNECT
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
    return context
