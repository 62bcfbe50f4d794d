"""Checks cheaply whether a folder is still empty, so that an idle source needs few full polls."""

import asyncio
import contextvars
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from esb_plugins.file_kit import file_names

from esb import Context, Unavailable

POLL_INTERVAL_S = 1.0
FULL_POLL_EVERY = 10
"""The most polls, and the most seconds, between two full polls.

Only a full poll checks the shares of `done` and `bad`."""
MAX_SHARED_S = 0.1
"""The time that a check waits for the shared thread. After that it runs in a thread of its own."""
SLOW_LISTING_S = 0.02
"""A folder whose listing takes longer does not use the shared thread."""
MIN_SHARING_INTERVAL_S = 1.0
GRID_S = 0.5
"""Empty folders are checked at multiples of this time, so that they can share a thread."""

Check = Callable[[], bool]
Waiters = dict[Check, asyncio.Future[bool | None]]


class SharedChecks:
    """Runs the checks whether folders are still empty, for all file sources together in one thread.

    A change of threads costs more than the listing of an empty folder. While that thread hangs, no check waits for it.
    """

    def __init__(self) -> None:
        self._waiting: Waiters = {}
        self._task: asyncio.Task[None] | None = None
        self._is_overdue = False

    async def run(self, check: Check) -> bool | None:
        """Runs the check of an empty folder in the shared thread. Returns its result, or None if the caller has to run
        it itself.
        """
        if self._is_overdue:
            return None
        self._waiting[check] = asyncio.get_running_loop().create_future()
        if self._task is None or self._task.done():  # without a context, its thread counts for no source
            self._task = asyncio.create_task(self._run_waiting(), name="empty folders", context=contextvars.Context())
        return await self._waiting[check]

    async def _run_waiting(self) -> None:
        """Runs the queued checks of empty folders in a thread, batch by batch, until none is left."""
        while self._waiting:
            batch = self._waiting
            self._waiting = {}
            results: dict[Check, bool] = {}
            overdue_timer = asyncio.get_running_loop().call_later(MAX_SHARED_S, self._give_up, batch, results)
            try:
                await asyncio.to_thread(self._run_batch, list(batch), results)
            except BaseException:
                self._give_up(batch, results)
                raise
            finally:
                overdue_timer.cancel()
                self._is_overdue = False
            _release(batch, results)

    def _run_batch(self, checks: Sequence[Check], results: dict[Check, bool]) -> None:
        for check in checks:
            if not self._is_overdue:
                results[check] = check()

    def _give_up(self, batch: Waiters, results: dict[Check, bool]) -> None:
        """Stops waiting for the thread that checks empty folders, because it takes too long.

        Each check without a result goes back to its caller.
        """
        self._is_overdue = True
        _release(batch, results)
        _release(self._waiting, {})


def _release(waiters: Waiters, results: dict[Check, bool]) -> None:
    """Wakes each waiter with the result of its check, or with None if there is no result."""
    for check, waiter in waiters.items():
        if not waiter.done():
            waiter.set_result(results.get(check))
    waiters.clear()


class EmptyFolder:
    """Watches a folder in which the last full poll found nothing.

    Each check lists the folder and its `work`, so a new file is seen as soon as a full poll would see it."""

    def __init__(self, folder: Path, match: str | Sequence[str], context: Context, checks: SharedChecks) -> None:
        self._folder = folder
        self._work = folder / "work"
        self._match = match
        self._context = context
        self._checks = checks
        self._interval_s = context.every or POLL_INTERVAL_S
        self._full_poll_interval_s = FULL_POLL_EVERY * min(self._interval_s, 1.0)
        self._may_share = self._interval_s >= MIN_SHARING_INTERVAL_S
        self._is_slow = False
        self._full_poll_at = 0.0

    def note_empty(self) -> None:
        """Records that a full poll has found no file."""
        self._full_poll_at = self._context.clock.now() + self._full_poll_interval_s

    def next_pause_s(self) -> float:
        """Returns the seconds until the next poll.

        Empty folders shorten the interval to a common grid, so that their checks are due together."""
        if not (self._may_share and self._full_poll_at):
            return self._interval_s
        return self._interval_s - (self._context.clock.now() + self._interval_s) % GRID_S

    async def is_still_empty(self) -> bool:
        """Lists the folder, and returns whether a full poll can be left out.

        After it has returned False, it does so until `note_empty` is called."""
        if self._context.clock.now() >= self._full_poll_at:
            self._full_poll_at = 0.0
            return False
        is_empty = await self._checks.run(self._check_empty) if self._may_share and not self._is_slow else None
        if is_empty is None:
            is_empty = await self._context.thread(self._check_empty)
        if not is_empty:
            self._full_poll_at = 0.0
        return bool(is_empty)

    def _check_empty(self) -> bool:
        """Returns whether the folder is available and empty, and records whether its listing was slow."""
        begun = time.monotonic()
        try:
            return not self._has_files()
        except OSError, Unavailable:  # the full poll reports it
            return False
        finally:
            self._is_slow = time.monotonic() - begun > SLOW_LISTING_S

    def _has_files(self) -> bool:
        """Whether the folder has a file that matches, or `work` has any entry. Raises OSError or Unavailable."""
        self._context.mounts.require(self._folder)
        with os.scandir(self._folder) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False) and file_names.matches(entry.name, self._match):
                    return True
        try:
            return any(self._work.iterdir())
        except FileNotFoundError:
            return False
