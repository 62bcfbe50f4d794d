"""Caches the answers of a schema registry, so that the planning of messages need not wait on the event loop.

A missing answer is fetched by a thread of its own. Planning in a thread waits for it. Planning on the event loop gets
`NotReady` with the pending request, and is repeated when that has ended.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Hashable
from concurrent.futures import Future, wait
from typing import Any, Final, NamedTuple

from esb.errors import DecodeError, NotReady, Throttled, describe
from esb.message.caches import SizedCache, measure_bytes
from esb.network.schema_registry import SchemaRegistry
from esb.plugin.watchdog import allow_waiting

MAX_ANSWERS: Final = 1000
"""Schemas and ids in memory, and as many refusals. The one that was not used for the longest time is dropped."""
MAX_CACHE_BYTES: Final = 64_000_000
MAX_REQUESTS: Final = 16
"""Answers that are fetched at the same time."""
REFUSAL_LIFE_S: Final = 5.0
"""Time for which the registry is not asked again for an id that it does not know."""
FIRST_RETRY_DELAY_S = 0.1
MAX_RETRY_DELAY_S = 5.0
MAX_ASKED_DELAY_S: Final = 60.0
"""The longest wait that the registry can ask for with Retry-After."""
ABANDON_AFTER_S: Final = 60.0
"""A failing request ends when no message has needed its answer for this time."""


class _Refusal(NamedTuple):
    """A cached DecodeError of a request, which is raised again until the time `until`."""

    text: str
    code: str
    until: float


class _Request:
    """A pending request to the schema registry, which is repeated until it is answered.

    `first_attempt` ends with that attempt; `failure` is the reason of the last.
    """

    def __init__(self) -> None:
        self.first_attempt: Future[None] = Future()
        self.first_attempt.set_running_or_notify_cancel()  # one who stops waiting must not cancel it for the others
        self.failure = ""
        self.needed_at = time.monotonic()


class SchemaCache:
    """Caches the prepared schemas and the ids from one registry, and fetches missing ones in background threads.

    `report` gets its health: a state and the reason.
    """

    def __init__(self, registry: SchemaRegistry, report: Callable[[str, str], None]) -> None:
        self._registry = registry
        self._report = report
        self._answers: SizedCache[Hashable, Any] = SizedCache(max_entries=MAX_ANSWERS, max_bytes=MAX_CACHE_BYTES)
        self._refusals: SizedCache[Hashable, _Refusal] = SizedCache(max_entries=MAX_ANSWERS, max_bytes=MAX_CACHE_BYTES)
        self._requests: dict[Hashable, _Request] = {}
        self._lock = threading.Lock()
        self._closed = threading.Event()

    def close(self) -> None:
        """Ends the repetition of requests."""
        self._closed.set()

    def get[T](self, key: Hashable, subject: str, fetch: Callable[[SchemaRegistry], T]) -> T:
        """Returns the cached result of `fetch` for a key, and starts fetching it if it is missing.

        `subject` names the answer in the status. Raises the DecodeError of `fetch`, and NotReady after any other
        failure or while the event loop would have to wait.
        """
        try:
            return self._get_or_request(key, subject, fetch)
        except NotReady as error:
            if error.pending is None or _is_on_event_loop():
                raise
            with allow_waiting(NotReady.MAX_WAIT_S):
                wait([error.pending], NotReady.MAX_WAIT_S)
        return self._get_or_request(key, subject, fetch)

    def _get_or_request[T](self, key: Hashable, subject: str, fetch: Callable[[SchemaRegistry], T]) -> T:
        with self._lock:
            answer: T | None = self._answers.get(key)
            if answer is not None:
                return answer
            refusal = self._refusals.get(key)
            if refusal is not None and time.monotonic() < refusal.until:
                raise DecodeError(refusal.text, code=refusal.code, offset=1)
            if key not in self._requests and len(self._requests) < MAX_REQUESTS:
                new = _Request()
                threading.Thread(target=self._run, args=(key, subject, fetch, new), name="schemas", daemon=True).start()
                self._requests[key] = new
            name = f"schema registry {self._registry.url}"
            if (request := self._requests.get(key)) is None:
                raise NotReady(f"{name}: {subject}: {MAX_REQUESTS} other requests are not answered yet")
            request.needed_at = time.monotonic()
            if request.failure:
                raise NotReady(f"{name}: {request.failure}")
            raise NotReady(f"{name}: {subject}: no response yet", pending=request.first_attempt)

    def _run(self, key: Hashable, subject: str, fetch: Callable[[SchemaRegistry], Any], request: _Request) -> None:
        """Sends a request to the schema registry and caches the answer, in a background thread.

        It repeats the request until it is answered, so that the status recovers also when no sender tries again.
        """
        delay_s = FIRST_RETRY_DELAY_S
        while True:
            wait_s = delay_s
            try:
                self._end(key, self._answers, fetch(self._registry))
            except DecodeError as error:
                self._end(key, self._refusals, _Refusal(str(error), error.code, time.monotonic() + REFUSAL_LIFE_S))
            except Exception as error:  # whatever fails here, the record is not to blame
                if isinstance(error, Throttled):
                    wait_s = max(delay_s, min(error.after or 0.0, MAX_ASKED_DELAY_S))
                with self._lock:
                    request.failure = f"{subject}: {describe(error)}"
                    self._report_health()
            if not request.first_attempt.done():
                request.first_attempt.set_result(None)
            if self._requests.get(key) is not request:
                return
            if self._closed.wait(wait_s) or time.monotonic() - request.needed_at > ABANDON_AFTER_S:
                with self._lock:
                    del self._requests[key]
                    self._report_health()
                return
            delay_s = min(delay_s * 2, MAX_RETRY_DELAY_S)

    def _end(self, key: Hashable, results: SizedCache[Hashable, Any], result: Any) -> None:
        """Caches the result of a request, and takes the request off the pending ones."""
        size = measure_bytes((key, result), MAX_CACHE_BYTES)  # before the lock, for which the event loop may wait
        with self._lock:
            results.put(key, result, size)
            del self._requests[key]
            self._report_health()

    def _report_health(self) -> None:
        failure = next((request.failure for request in self._requests.values() if request.failure), "")
        if not self._closed.is_set():
            self._report("down" if failure else "up", failure and f"records wait for {failure}")


def _is_on_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
