"""Stops one target while an operator has paused its `[connection]`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

MAX_SPANS: Final = 100


class ConnectionPause(Struct, frozen=True, kw_only=True):
    name: str
    reason: str
    until: float | None
    by: str
    since: float

    @property
    def reason_of_use(self) -> str:
        return f"{self.reason} (connection {self.name})"


class ConnectionSwitch:
    """`is_off` lasts from the pause until the adapter is open again. `past` has the periods of earlier pauses."""

    def __init__(self) -> None:
        self.pause: ConnectionPause | None = None
        self.is_off = False
        self.past: list[tuple[float, float]] = []
        self._is_closed = False
        self._is_replaced = False
        self._changed = asyncio.Event()

    def set(self, pause: ConnectionPause | None, now: float) -> None:
        if pause != self.pause:
            self.past = self.spans(now)[-MAX_SPANS:]
            self.pause = pause
            self._notify()

    def spans(self, now: float) -> list[tuple[float, float]]:
        """The periods of all pauses. They may overlap."""
        return self.past if self.pause is None else [*self.past, (self.pause.since, now)]

    @contextmanager
    def closed(self) -> Iterator[None]:
        """Keeps the switch off in the block, even after the pause."""
        self._is_closed = True
        try:
            yield
        finally:
            self._is_closed = False
            self._notify()

    def release_waiters(self) -> None:
        """Ends `wait_until_on`, because another lane has replaced this one."""
        self._is_replaced = True
        self._notify()

    async def wait_until_on(self) -> None:
        await self._wait_for(lambda: self._is_replaced or not self.is_off)

    async def wait_for_pause(self) -> None:
        await self._wait_for(lambda: self.pause is not None)

    async def wait_for_resume(self) -> None:
        await self._wait_for(lambda: self.pause is None)

    async def _wait_for(self, is_reached: Callable[[], bool]) -> None:
        while not is_reached():
            await self._changed.wait()

    def _notify(self) -> None:
        self.is_off = self._is_closed or self.pause is not None
        self._changed.set()
        self._changed = asyncio.Event()
