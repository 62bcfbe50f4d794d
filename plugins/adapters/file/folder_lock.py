"""Lets one node at a time work in a shared folder, also while no broker can choose one.

Without the lock a node would take the files that another node has in `work` for leftovers of a crash.
"""

import asyncio
import fcntl
import os
from contextlib import ExitStack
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
        self._refused_since: float | None = None
        self._is_held = False
        self._unlocking = ExitStack()
        self._has_warned = False

    @property
    def is_overdue(self) -> bool:
        """Whether another node has had the lock for a long time."""
        return self._refused_since is not None and self._context.clock.now() - self._refused_since > REPORT_AFTER_S

    async def take_turn(self) -> bool:
        """Returns whether this node may work in the folder until `release`. It does not wait for the lock."""
        share = self._context.share
        if share.is_contested and not share.is_ending() and not self._is_held:
            self._is_held = await self._acquire()
        may_work = not share.is_ending() and (self._is_held or not share.is_contested)
        if may_work:
            self._refused_since = None
        elif self._refused_since is None:
            self._refused_since = self._context.clock.now()
        return may_work

    def release(self) -> None:
        """Lets another node take the lock."""
        self._is_held = False
        self._unlocking.close()

    async def _acquire(self) -> bool:
        """Takes the lock.

        Returns False if another process has it. On a file system without locks it warns once and returns True."""
        locking = asyncio.ensure_future(self._context.thread(_lock, self._path))
        # The thread may get the lock after this task was cancelled.
        self._unlocking.callback(locking.add_done_callback, _unlock)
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
