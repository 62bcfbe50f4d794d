"""The folders `done` and `bad` of the source `file`, and the move of claimed files to their next folder."""

import asyncio
import errno
import re
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import lru_cache
from pathlib import Path
from zoneinfo import ZoneInfo

from esb_plugins.adapters.file import claimed_files
from esb_plugins.adapters.outcomes import result_or_raise
from esb_plugins.file_kit.source_rules import TODAY_PLACEHOLDER

from esb import Context, Unavailable, describe


class OutcomeFolder:
    """The `done` or the `bad` folder. Its path is relative to the configuration's folder if it begins with the same
    part as the watched path, or else to the folder in which a file was found."""

    def __init__(self, base: Path, watched: str, name: str, zone: ZoneInfo) -> None:
        self._base = base
        self._name = name
        self._zone = zone
        # Each poll asks for the same path.
        self._join: Callable[[Path, str], Path] = lru_cache(maxsize=1)(Path.joinpath)
        path = Path(name)
        self._is_below_base = path.is_absolute() or path.parts[:1] == Path(watched).parts[:1]

    def path_at(self, folder: Path, now: float) -> Path:
        """Returns the target path for a file from `folder` at the time `now` (seconds since the epoch)."""
        name = self._name
        if TODAY_PLACEHOLDER in name:
            name = name.replace(TODAY_PLACEHOLDER, datetime.fromtimestamp(now, self._zone).date().isoformat())
        return self._join(self._parent_of(folder), name)

    def _parent_of(self, folder: Path) -> Path:
        return self._base if self._is_below_base else folder

    def matches(self, folder: Path, parent: Path) -> bool:
        """Whether `folder`, which is in `parent`, is this folder, of any day. Both paths are resolved, because
        otherwise a differently written path would let processed files be read again."""
        first_level = Path(self._name).parts[0]
        own_path = self._base / self._name if self._is_below_base else parent / first_level
        pattern = re.escape(str(own_path.resolve())).replace(re.escape(TODAY_PLACEHOLDER), r"\d{4}-\d\d-\d\d")
        return re.fullmatch(pattern, str(folder.resolve())) is not None


class FileMover:
    """Moves claimed files. Calls that arrive during a move are combined into the next one, with one fsync."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._waiting: list[tuple[tuple[Path, Path, str], asyncio.Future[Path | OSError]]] = []
        self._move_lock = asyncio.Lock()

    async def move(self, path: Path, folder: Path, name: str) -> Path:
        """Moves a file and returns its new path when that is on disk. Raises OSError."""
        future: asyncio.Future[Path | OSError] = asyncio.get_running_loop().create_future()
        self._waiting.append(((path, folder, name), future))
        async with self._move_lock:
            if not future.done():
                await asyncio.sleep(0)  # lets other ready tasks add their files
                await self._move_waiting()
        return result_or_raise(future.result())

    async def _move_waiting(self) -> None:
        """Moves all waiting files in one thread, and gives each caller its outcome."""
        batch, self._waiting = self._waiting, []
        outcomes = await self._context.thread(self._move_all, [move for move, _ in batch])
        for (_, future), outcome in zip(batch, outcomes, strict=True):
            future.set_result(outcome)

    def _move_all(self, moves: Sequence[tuple[Path, Path, str]]) -> Sequence[Path | OSError]:
        """Moves the files, and returns the new path or the error of each. None is moved if a share is missing."""
        try:
            for folder in {folder for _, folder, _ in moves}:
                self._context.mounts.require(folder)
        except (Unavailable, OSError) as error:
            return [OSError(errno.ENODEV, describe(error))] * len(moves)
        return claimed_files.move_files(moves)
