"""Reports the files in `bad` that have left no held message, until they are corrected or taken away.

Quarantined files and rejected rows are not reported: their held items are the problem, and end with their repair.
"""

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from esb_plugins.file_kit.end_wait import WAIT_KEY
from esb_plugins.file_kit.file_names import display_name

from esb import Context, StoreError

MAX_CHECKS: Final = 10
"""One poll stops its check after so many files that are still there. The next poll continues behind them."""
_TITLE: Final = "has rejected a file"


class BadFiles:
    """Keeps a problem in the status of a source for each rejected file, until the file has left `bad`.

    A file is known by its `path` in `bad`, and by the path `dropped_at` at which its sender had put it.
    """

    def __init__(self, context: Context) -> None:
        self._problems = context.problems
        self._files: dict[tuple[str, str], None] = {}
        self._uncorrected: dict[str, set[str]] = {}
        self._is_loaded = False

    async def add(self, dropped_at: str, path: str) -> None:
        """Reports a rejected file as a problem. Raises StoreError.

        Call it before the file moves, so that a crash cannot hide the file.
        """
        reason = (
            f"{display_name(path)}; the reason is in the file beside it. Correct the rejected file, or take it away"
        )
        await self._problems.report(json.dumps([dropped_at, path]), "degraded", _TITLE, reason)
        self._remember(dropped_at, path)

    async def note_accepted(self, dropped_at: str) -> None:
        """Marks the rejected files from `dropped_at` as corrected, because a later file of that name was accepted.

        The later file may have other data, so the problem stays as information. Raises StoreError.

        Call it when the file is first stored. By the time a waiting file moves, a newer one may have been rejected.
        """
        await self._load()
        for path in list(self._uncorrected.get(dropped_at, ())):
            await self._note_corrected(dropped_at, path)

    async def _note_corrected(self, dropped_at: str, path: str) -> None:
        reason = f"{display_name(path)} is still there, but a later file of its name was accepted"
        await self._problems.report(json.dumps([dropped_at, path]), "up", _TITLE, reason)
        self._uncorrected[dropped_at].discard(path)

    async def recheck(
        self,
        exists: Callable[[str], Awaitable[bool]],
        is_corrected: Callable[[str, str], Awaitable[bool]] | None = None,
    ) -> None:
        """Clears the status entries of the rejected files that have left the folder `bad`, and notes corrected files.

        `is_corrected` gets both paths, and finds a correction that another worker or node has accepted.
        """
        with suppress(StoreError):  # the status names a store that fails, and the next poll tries again
            await self._load()
            present = 0
            for dropped_at, path in list(self._files):
                if await exists(path):
                    self._files[dropped_at, path] = self._files.pop((dropped_at, path))
                    if (
                        is_corrected
                        and path in self._uncorrected.get(dropped_at, ())
                        and await is_corrected(dropped_at, path)
                    ):
                        await self._note_corrected(dropped_at, path)
                    present += 1
                    if present == MAX_CHECKS:
                        return
                else:
                    await self._problems.end(json.dumps([dropped_at, path]))
                    del self._files[dropped_at, path]
                    self._uncorrected.get(dropped_at, set()).discard(path)

    async def _load(self) -> None:
        """Reads the rejected files of earlier runs from the stored problems, once."""
        if not self._is_loaded:
            for key in await self._problems.list_keys():
                if key != WAIT_KEY:
                    self._remember(*json.loads(key))
            self._is_loaded = True

    def _remember(self, dropped_at: str, path: str) -> None:
        self._files[dropped_at, path] = None
        self._uncorrected.setdefault(dropped_at, set()).add(path)
