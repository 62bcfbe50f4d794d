"""Lets one node at a time work in a shared folder, also while no broker can choose one.

Without the lock a node would take the files that another node has in `work` for leftovers of a crash.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

from esb import Context

REPORT_AFTER_S = 60.0
"""Time without the lock after which the source reports that it waits."""


class FolderLock:
    """A file lock that lets only one node at a time run a source in its folder.

    It ends with the process that holds it.
    """

    def __init__(self, work: Path, context: Context) -> None:
        self._path = work / f".{context.name}.lock"
        self._context = context
        self._held_at = context.clock.now()
        self._has_warned = False

    @property
    def is_overdue(self) -> bool:
        """Whether another node has had the lock for a long time."""
        return self._context.clock.now() - self._held_at > REPORT_AFTER_S

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[bool]:
        """Yields whether this node may work in the folder during the block. It does not wait for the lock."""
        share = self._context.share
        if share.is_ending():
            yield False
            return
        with ExitStack() as stack:
            is_held = True
            if share.is_contested:
                is_held = await self._acquire(stack)
            yield is_held
        if is_held:
            self._held_at = self._context.clock.now()

    async def _acquire(self, stack: ExitStack) -> bool:
        """Takes the lock until the stack closes.

        Returns False if another process has it. On a file system without locks it warns once and returns True."""
        locking = asyncio.ensure_future(self._context.thread(_lock, self._path))
        # The thread may get the lock after this task was cancelled.
        stack.callback(locking.add_done_callback, _unlock)
        try:
            await asyncio.shield(locking)
        except BlockingIOError:
            return False
        except OSError as error:
            if not self._has_warned:
                self._context.logger("file").warning(
                    "%s cannot be locked, so that two nodes may read one file: %s", self._path, error.strerror
                )
            self._has_warned = True
        return True


def _lock(path: Path) -> int:
    """Locks a file, and returns the descriptor that holds the lock.

    Raises BlockingIOError when another process has the lock, and OSError for other failures."""
    path.parent.mkdir(exist_ok=True)
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o666)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _unlock(locking: asyncio.Future[int]) -> None:
    """Releases the lock, if the thread has got it."""
    if not locking.cancelled() and locking.exception() is None:
        os.close(locking.result())
