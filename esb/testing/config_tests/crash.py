"""Simulates a crash of a bus in memory: the files on disk are copied at a chosen point, and a new bus opens the
copy."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from esb.engine.store.records import NewMessage, Stored
from esb.engine.store.restored_copy import save_file_numbers
from esb.errors import ConfigError, Problem
from esb.plugin.sources import Accepted
from esb.testing.harness import RARE_MAINTENANCE_S, Double, Harness, open_config_harness

MAX_VIRTUAL_S = 30 * 86400.0
"""The longest time, on the virtual clock, that a test waits for an event."""

MEMORY_FOLDER = Path("/dev/shm")
"""A folder whose files are in memory, where the machine has one."""


def memory_folder() -> Path | None:
    """A fast folder for temporary stores; None for the usual temporary folder."""
    return MEMORY_FOLDER if os.access(MEMORY_FOLDER, os.W_OK) else None


SendMessage = Callable[[Harness], asyncio.Future[Accepted]]


class SimulatedCrash:
    """Simulates a crash of a bus in a test, by copying its data folder at a chosen point.

    `targets` has copies of the doubles at that moment.
    """

    def __init__(self, harness: Harness, folder: Path) -> None:
        self.targets: Mapping[str, Double] = {}
        self.crashed = asyncio.Event()
        self._harness = harness
        self._folder = folder
        self._released = asyncio.Event()

    def arm(self, point: str) -> None:
        """Chooses the point of the crash: after a target has accepted a delivery ("after send"), or else after the
        message has been committed.
        """
        if point == "after send":
            for double in self._harness.targets.values():
                double.on_delivered = self._crash_after_delivery
        else:
            events = self._harness.bus.store.events
            events.on_stored = self._crash_on_commit
            events.on_staged = lambda message: None

    def _crash_on_commit(self, message: NewMessage, stored: Stored) -> None:
        """Crashes when the message is on disk, before any delivery starts."""
        self._take_snapshot()

    async def _crash_after_delivery(self) -> None:
        while not self._harness.bus.store.is_idle:
            await self._harness.bus.store.write(lambda transaction: None)
        self._take_snapshot()
        await self._released.wait()

    def _take_snapshot(self) -> None:
        if self.crashed.is_set():
            return
        # Nothing is written at this moment, so that the files are those that a killed process leaves behind.
        ignored = shutil.ignore_patterns("*-shm", "lock")
        shutil.copytree(self._harness.bus.config.data_folder, self._folder / "var", ignore=ignored)
        save_file_numbers(self._folder / "var")  # it is the same store after a crash, not a copy of a live one
        self.targets = {name: double.copy() for name, double in self._harness.targets.items()}
        self.crashed.set()

    def release(self) -> None:
        """Lets the tasks of the crashed bus end; their results are ignored."""
        self._released.set()


@asynccontextmanager
async def run_with_crash(
    harness: Harness, point: str, send: SendMessage
) -> AsyncIterator[tuple[Harness, asyncio.Future[Accepted]]]:
    """Sends a message, crashes the bus at a point and opens it again. A sender that had no reply before the crash sends
    again. Gives the new bus and the sender's future. Raises ConfigError when the message never reaches that point."""
    with tempfile.TemporaryDirectory(dir=memory_folder()) as folder:
        crash = SimulatedCrash(harness, Path(folder))
        crash.arm(point)
        sender = send(harness)
        try:
            await _run_until_crash(crash, harness, sender, point)
            has_reply = point != "after commit" and (sender.done() or point == "after answer")
            restart = open_config_harness(
                harness.bus.config,
                harness.bus.registry,
                Path(folder),
                clock=harness.clock,
                doubles=crash.targets,
                maintenance_s=RARE_MAINTENANCE_S,
                only_previews=harness.bus.services.only_previews,
            )
            async with restart as restarted:
                yield restarted, sender if has_reply else send(restarted)
        finally:
            crash.release()


async def _run_until_crash(
    crash: SimulatedCrash, harness: Harness, sender: asyncio.Future[Accepted], point: str
) -> None:
    """Moves the clock until the bus has crashed. Raises ConfigError when that never happens."""
    crashing = asyncio.ensure_future(crash.crashed.wait())
    finishing = asyncio.ensure_future(harness.run_until_done(MAX_VIRTUAL_S, sender))
    await asyncio.wait((crashing, finishing), return_when=asyncio.FIRST_COMPLETED)
    finishing.cancel()
    crashing.cancel()
    if not crash.crashed.is_set():
        text = f'the message never reaches crash = "{point}"'
        raise ConfigError(Problem("E191", text, "remove crash, or check the route of the message with esb explain"))
