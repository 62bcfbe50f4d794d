"""Remembers that the provider of a login has failed, so that its users do not each ask it and wait for it again."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from esb.clock import Clock
from esb.errors import DeliveryError, SharedOutage, Throttled, Unavailable

MIN_WAIT_S: Final = 1.0
MAX_WAIT_S: Final = 10.0
"""The wait until the next request is as long as the outage has lasted, within these limits."""
MAX_ASKED_WAIT_S: Final = 600.0
"""The longest wait that a provider can ask for with Retry-After."""
_CODES_OF_CLIENT: Final = ("D413", "D415")
"""Failures of TLS and of a proxy. Another user of the login may have other certificates, or no proxy."""


class RequestFailed(Unavailable):
    """Raised when a request to the provider of a login has failed.

    `cause` is the request's own error, which may name a time to wait.
    """

    def __init__(self, message: str, *, code: str, cause: DeliveryError) -> None:
        super().__init__(message, code=code)
        self.asked_s = (cause.after or 0.0) if isinstance(cause, Throttled) else 0.0
        self.is_of_client = cause.code in _CODES_OF_CLIENT


class ProviderOutage:
    """The last failure of a token endpoint or a login call."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failure: SharedOutage | None = None
        self._began_at = 0.0
        self._failed_at = 0.0

    @contextmanager
    def remembered(self) -> Iterator[None]:
        """Wraps a request to the provider, and remembers if the provider is unavailable.

        Raises SharedOutage if it is unavailable, or was so a moment ago.
        """
        failure = self._failure
        if failure is not None and 0 <= self._clock.now() - self._failed_at < failure.seconds:
            raise SharedOutage(failure, seconds=self._failed_at + failure.seconds - self._clock.now())
        try:
            yield
        except RequestFailed as error:
            if error.is_of_client:
                raise SharedOutage(error, seconds=MIN_WAIT_S) from error
            raise self._record(error, error.asked_s) from error
        except Unavailable as error:
            raise self._record(error, asked_s=0.0) from error
        self._failure = None

    def _record(self, error: Unavailable, asked_s: float) -> SharedOutage:
        now = self._clock.now()
        if self._failure is None:
            self._began_at = now
        seconds = max(MIN_WAIT_S, min(now - self._began_at, MAX_WAIT_S), min(asked_s, MAX_ASKED_WAIT_S))
        self._failed_at = now
        self._failure = SharedOutage(error, seconds=seconds)
        return SharedOutage(error, seconds=seconds)  # another object, so that no traceback is kept
