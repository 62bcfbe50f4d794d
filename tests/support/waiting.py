"""Waits of tests. A test waits for a condition, never for a number of seconds."""

import asyncio
import inspect
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

Condition = Callable[[], Any]
TIMEOUT_S = 90.0
# An entry or a file that a condition reads may not be there yet.
_NOT_YET = (LookupError, FileNotFoundError)


async def until(condition: Condition, what: str = "", *, seconds: float = TIMEOUT_S, pause: float | None = None) -> Any:
    """Polls a plain or async condition and returns its first true value.

    Fails after `seconds` with `what` and the text of the condition. By default the pause grows with the wait.
    """
    start = time.monotonic()
    check_s = seconds
    while True:
        waited = time.monotonic() - start
        try:
            value = condition()
            if inspect.iscoroutine(value):
                value = await value
        except _NOT_YET:
            if waited > seconds:
                raise
            value = None
        if value:
            return value
        assert waited <= seconds, _describe_timeout(condition, what, seconds)
        check_s = min(check_s, time.monotonic() - start - waited)
        await asyncio.sleep(_choose_pause(waited, check_s) if pause is None else pause)


def _choose_pause(waited_s: float, check_s: float) -> float:
    """From 2 to 20 ms. It grows further if even the quickest check was dear, such as a command or a query, because
    the checks would take the processor from the work that they wait for."""
    longest_s = min(max(20 * check_s, 0.02), 0.25)
    return min(max(waited_s / 10, 0.002), longest_s)


def block_until(condition: Condition, what: str = "", *, seconds: float = TIMEOUT_S, pause: float = 0.05) -> Any:
    """Polls like `until`, but blocks the thread."""
    start = time.monotonic()
    while True:
        waited = time.monotonic() - start
        try:
            value = condition()
        except _NOT_YET:
            if waited > seconds:
                raise
            value = None
        if value:
            return value
        assert waited <= seconds, _describe_timeout(condition, what, seconds)
        time.sleep(pause)


def _describe_timeout(condition: Condition, what: str, seconds: float) -> str:
    try:
        text = inspect.getsource(condition).strip()
    except OSError, TypeError:
        text = repr(condition)
    return f"not within {seconds:g} s: {what}\n{text}"


@dataclass
class Calls:
    """The positional arguments of the calls that have begun, and of those that have ended."""

    begun: list[tuple[Any, ...]] = field(default_factory=list)
    ended: list[tuple[Any, ...]] = field(default_factory=list)


@contextmanager
def record_calls(owner: object, name: str) -> Iterator[Calls]:
    """Records the calls of a plain or async method of an object or a class."""
    method, calls = getattr(owner, name), Calls()

    @contextmanager
    def recorded(arguments: tuple[Any, ...]) -> Iterator[None]:
        calls.begun.append(arguments)
        try:
            yield
        finally:
            calls.ended.append(arguments)

    def call(*arguments: Any, **options: Any) -> Any:
        with recorded(arguments):
            return method(*arguments, **options)

    async def call_async(*arguments: Any, **options: Any) -> Any:
        with recorded(arguments):
            return await method(*arguments, **options)

    with mock.patch.object(owner, name, call_async if inspect.iscoroutinefunction(method) else call):
        yield calls


async def until_called(owner: object, name: str, times: int = 1) -> None:
    """Waits until a method has run that often from start to end: the proof that a periodic job had its chance."""
    with record_calls(owner, name) as calls:
        await until(lambda: len(calls.ended) >= times, f"{times} calls of {name}")


async def until_tasks_wait() -> None:
    """Waits until no other task can go on. For parts without threads and sockets; a bus has `Harness.settled`."""
    await asyncio.sleep(0)
    while asyncio.get_running_loop()._ready:
        await asyncio.sleep(0)


async def connect_when_open(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connects to a local port as soon as it is open."""

    async def connect() -> Any:
        with suppress(ConnectionRefusedError):
            return await asyncio.open_connection("127.0.0.1", port)

    return await until(connect, f"port {port} is open")


# Time as the subject of a test. None of these may stand for "until the bus has done something".


async def be_slow(seconds: float) -> None:
    """Makes a double, a peer or a network slow."""
    await asyncio.sleep(seconds)


async def hang() -> None:
    """Never returns, like a peer that does not answer."""
    await asyncio.Event().wait()


async def pace(seconds: float) -> None:
    """Separates two messages, pieces or attempts of a sender."""
    await asyncio.sleep(seconds)


async def delay_fault(seconds: float) -> None:
    """Chooses the moment of a kill, a stop or a cut."""
    await asyncio.sleep(seconds)


async def prolong_fault(seconds: float) -> None:
    """Lets an outage last."""
    await asyncio.sleep(seconds)


async def measure_for(seconds: float) -> None:
    """Spans the time over which a rate is measured."""
    await asyncio.sleep(seconds)


def block_thread(seconds: float) -> None:
    """Makes a blocking double slow, or lets an outage last in a test without an event loop."""
    time.sleep(seconds)
