"""The certificate of a listener: reloads changed files, and warns before it expires."""

import logging
import ssl
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from esb.clock import Clock
from esb.network.pem import not_after
from esb.network.pem_files import load_identity, strict_copy

log = logging.getLogger("esb.tls")

EXPIRY_WARNING_S: Final = 30 * 86_400.0
"""Time before the expiry of a certificate at which the warning begins."""

_CHECK_INTERVAL_S: Final = 1.0


class ServerTls:
    """Provides the TLS context of a listener, and reloads it when the certificate files change.

    Handshakes after a change use the new certificate. While that cannot be read, the old one remains in use.
    """

    def __init__(self, cert: Path, key: Path, client_ca: Path | None, clock: Clock, alpn: Sequence[str] = ()) -> None:
        self._alpn = list(alpn)
        self._files = [cert, key] if client_ca is None else [cert, key, client_ca]
        self._cert = cert
        self._key = key
        self._client_ca = client_ca
        self._clock = clock
        self._checked_at = clock.now()
        self._loaded_times = self._read_times()
        self.reload_error = ""
        self._current = self._load()

    def context(self) -> ssl.SSLContext:
        return self._current

    def _load(self) -> ssl.SSLContext:
        """Loads the files. Raises OSError (also SSLError) when they are missing or do not match."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        if self._alpn:
            context.set_alpn_protocols(self._alpn)
        load_identity(context, self._cert, self._key)
        if self._client_ca is not None:
            with strict_copy(self._client_ca) as copy:
                context.load_verify_locations(copy)
            context.verify_mode = ssl.CERT_REQUIRED
        self.expires = not_after(self._cert.read_bytes())
        context.sni_callback = self._on_handshake
        return context

    def _read_times(self) -> list[int]:
        return [path.stat().st_mtime_ns for path in self._files]

    def _on_handshake(self, connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
        self.reload_changed()
        if connection.context is not self._current:
            connection.context = self._current

    def reload_changed(self) -> None:
        """Reloads changed files. Checks them at most once per second."""
        now = self._clock.now()
        if now - self._checked_at < _CHECK_INTERVAL_S:
            return
        self._checked_at = now
        try:
            times = self._read_times()
            if times != self._loaded_times:
                self._current = self._load()
                self._loaded_times = times
                self.reload_error = ""
                log.info("the certificate %s was read again", self._cert)
        except OSError as error:
            self.reload_error = f"the changed certificate cannot be used: {error}. The old one stays in use"
            log.warning("%s", self.reload_error)

    def warning(self) -> str:
        """Returns the current problem of the certificate, also if it expires soon, or ""."""
        self.reload_changed()
        remaining = self.expires - self._clock.now()
        if remaining > EXPIRY_WARNING_S:
            return self.reload_error
        return f"the certificate {describe_expiry(self.expires, self._clock.now())}"


def describe_expiry(expires: float, now: float) -> str:
    """Returns `expires on 2027-03-01`, or `expired on` that day."""
    day = time.strftime("%Y-%m-%d", time.gmtime(expires))
    return f"{'expired' if expires <= now else 'expires'} on {day}"
