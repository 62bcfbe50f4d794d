"""Caches the secrets that plugins read through the hook `esb_secrets`.

A secret is read for each use, but a plugin may wait for the network. So the value is kept, and renewed in a thread.
"""

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Final

from esb.errors import EsbError, SecretMissing
from esb.redaction import PluginReference

log = logging.getLogger("esb.secrets")

SecretReader = Callable[[str], str]
"""Gets the text behind `SCHEME:`, and returns the secret."""

BUILT_IN_SCHEMES: Final = ("env", "file", "credential")
RENEW_AFTER_S: Final = 60.0
RETRY_AFTER_S: Final = 5.0


def reference_to(text: str, reader: SecretReader) -> PluginReference:
    """Returns the reference for an entry of `[secrets]` that a plugin reads. The reader is not called yet."""
    reference = PluginReference(text)
    cached = _cached_secret(reader, text)
    reference.read = cached.read
    reference.retry = cached.retry
    return reference


class CachedSecret:
    """Keeps the last value of one secret, and renews it in the background."""

    def __init__(self, reader: SecretReader, reference: str, now: Callable[[], float] = time.monotonic) -> None:
        self._reader = reader
        self._reference = reference
        self._now = now
        self._value: str | None = None
        self._failure = ""
        self._renew_at: float | None = None
        self._reader_lock = threading.Lock()

    def read(self) -> str:
        """Returns the cached secret, and starts its renewal if that is due.

        Only the first call waits for the plugin. When the plugin fails later, the last value stays in use. Raises
        SecretMissing while there is none.
        """
        if self._renew_at is None:
            with self._reader_lock:
                if self._renew_at is None:
                    self._call_reader()
        elif self._now() >= self._renew_at:
            has_lock = self._reader_lock.acquire(blocking=False)
            if has_lock:
                threading.Thread(target=self._renew, name="esb-secret", daemon=True).start()
        if self._value is None:
            raise SecretMissing(self._failure)
        return self._value

    def retry(self) -> None:
        """Asks the plugin at once if it has given no value yet, so that `read` does not repeat an outdated failure."""
        if self._value is None:
            with self._reader_lock:
                self._call_reader()

    def _renew(self) -> None:
        """Reads the secret again, and releases the lock that `read` has taken for this thread."""
        try:
            self._call_reader()
        finally:
            self._reader_lock.release()

    def _call_reader(self) -> None:
        """Asks the plugin for the secret, keeps the value or the failure, and sets the time of the next renewal."""
        try:
            value: object = self._reader(self._reference.partition(":")[2])
            if not isinstance(value, str) or not value.strip():
                raise SecretMissing("its plugin returned no text")
        except Exception as error:
            # The text of a foreign error may have the secret, or the token for the vault.
            reason = str(error) if isinstance(error, EsbError) else f"its plugin raised {type(error).__name__}"
            failure = f"{self._reference}: {reason}"
            if self._value is not None and failure != self._failure:
                log.warning("E180 %s. Its last value stays in use", failure, extra={"event": "secret.stale"})
            self._failure = failure
            self._renew_at = self._now() + RETRY_AFTER_S
        else:
            self._value = value
            self._failure = ""
            self._renew_at = self._now() + RENEW_AFTER_S


@lru_cache(1024)
def _cached_secret(reader: SecretReader, reference: str) -> CachedSecret:
    """Returns the cache of one secret.

    All configurations of a process share it, so that a reload or a plan does not wait for the plugin again.
    """
    return CachedSecret(reader, reference)


async def fetch_secrets(references: Mapping[str, str]) -> None:
    """Reads each secret of a plugin in a thread, so that its use never waits and finds a recent value. An error is left
    to that use."""

    def fetch(reference: PluginReference) -> None:
        with suppress(SecretMissing):
            reference.read()

    if of_plugins := [item for item in references.values() if isinstance(item, PluginReference)]:
        await asyncio.gather(*(asyncio.to_thread(fetch, reference) for reference in of_plugins))
