"""Finds files that were read too early: their sender had only paused, and has written more since."""

from collections import deque
from collections.abc import Sequence
from itertools import islice
from pathlib import Path

from esb_plugins.adapters.file.durable_files import read_state
from msgspec import Struct

MAX_REASONS = 10_000
"""The most files with a reason that are read from a `bad` folder at the start."""
_REASON_BEGIN = "it was still being written when it was taken"
REASON_ENDING = ".reason.txt"


class AcceptedFile(Struct, frozen=True):
    """An accepted file whose size is checked once more, at `recheck_at`.

    It is at `path` now, and was found as `name` in the watched `folder`. `message` is the id of its message, which has
    `size` bytes."""

    path: Path
    name: str
    folder: Path
    message: str
    size: int
    recheck_at: float


class EarlyFiles:
    """Remembers the files that may have been read before their sender had finished them.

    Accepted files wait here until their size is checked once more. `in_bad` has the files that proved incomplete, each
    with the reason, until somebody moves them out of the `bad` folder."""

    def __init__(self) -> None:
        self._accepted: deque[AcceptedFile] = deque()
        self._read_folders: set[Path] = set()
        self.in_bad: dict[Path, str] = {}

    def add(self, file: AcceptedFile) -> None:
        self._accepted.append(file)

    def put_back(self, file: AcceptedFile) -> None:
        """Makes a file that `take_due` has returned due again."""
        self._accepted.appendleft(file)

    def paths(self) -> set[Path]:
        """Returns the paths of the accepted files whose size is still to be checked for growth."""
        return {file.path for file in self._accepted}

    def take_due(self, now: float) -> list[AcceptedFile]:
        """Returns the accepted files whose size is to be checked for growth now, and forgets them."""
        due: list[AcceptedFile] = []
        while self._accepted and self._accepted[0].recheck_at <= now:
            due.append(self._accepted.popleft())
        return due

    def needs_refresh(self, bad: Path) -> bool:
        """Whether `refresh` must update the list of incomplete files for this `bad` folder. It needs no access to the
        disk.
        """
        return bool(self.in_bad) or bad not in self._read_folders

    def refresh(self, bad: Path) -> None:
        """Updates the list of files that are in `bad` because they were read before their sender had finished them.

        Forgets those that are no longer in their folder. Reads those of earlier runs from a `bad` folder once.
        """
        self.in_bad = {path: reason for path, reason in self.in_bad.items() if path.exists()}
        if bad in self._read_folders:
            return
        self._read_folders.add(bad)
        if not bad.is_dir():
            return
        for path in islice(bad.glob(f"*{REASON_ENDING}"), MAX_REASONS):
            file = path.with_name(path.name.removesuffix(REASON_ENDING))
            reason = path.read_text("utf-8", "replace")
            if reason.startswith(_REASON_BEGIN) and file.exists():
                self.in_bad[file] = reason.strip()


def find_grown(files: Sequence[AcceptedFile]) -> list[tuple[AcceptedFile, int]]:
    """Returns the files whose size has changed, with the new size. Files that were removed are skipped."""
    states = [(file, read_state(file.path.parent, file.path.name)) for file in files]
    return [(file, state.size) for file, state in states if state and state.size != file.size]


def describe_grown(file: AcceptedFile, size: int) -> str:
    """Returns the reason that is written beside an incomplete file."""
    message = f"message {file.message}" if file.message else "its message"
    return (
        f"{_REASON_BEGIN}: {message} has its first {file.size} bytes of {size}. Let its sender use a name"
        " that ends in .part until the file is complete, or make settled longer"
    )
