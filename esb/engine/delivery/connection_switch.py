"""Stops one target while an operator has paused its `[connection]`."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

MAX_SPANS: Final = 100
"""Remembered periods of earlier pauses."""


class ConnectionPause(Struct, frozen=True, kw_only=True):
    """An operator's pause of the connection `name`."""

    name: str
    reason: str
    until: float | None
    by: str
    since: float

    @property
    def reason_of_use(self) -> str:
        """The reason as a source or target of this connection shows it."""
        return f"{self.reason} (connection {self.name})"


class ConnectionSwitch:
    """Follows the pauses of a target's connection, and lets tasks wait for their begin and end."""

    def __init__(self) -> None:
        self.pause: ConnectionPause | None = None
        self.is_off = False
        """True from the begin of a pause until the adapter is open again."""
        self.past: list[tuple[float, float]] = []
        """The periods of earlier pauses."""
        self._is_closed = False
        self._is_replaced = False
        self._changed = asyncio.Event()

    def set(self, pause: ConnectionPause | None, now: float) -> None:
        """Begins or changes a pause. None ends it."""
        if pause != self.pause:
            self.past = self.spans(now)[-MAX_SPANS:]
            self.pause = pause
            self._notify()

    def spans(self, now: float) -> list[tuple[float, float]]:
        """Returns the begin and end of each remembered pause, including the current one up to `now`.

        They may overlap.
        """
        return self.past if self.pause is None else [*self.past, (self.pause.since, now)]

    @contextmanager
    def closed(self) -> Iterator[None]:
        """Keeps the target stopped during the block, even if the pause of its connection ends meanwhile."""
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
        """Updates `is_off`, and wakes all waiting tasks."""
        self.is_off = self._is_closed or self.pause is not None
        self._changed.set()
        self._changed = asyncio.Event()
