"""Collects the problems of one poll of a source, for its status."""

from collections.abc import Iterator
from contextlib import contextmanager

from esb_plugins.adapters.remote_files.session import InUse, Refused
from esb_plugins.file_kit.file_names import display_name
from esb_plugins.file_kit.source_rules import UNREAD_AFTER_S


class Problems:
    """The problems that one poll has met.

    `found` has a line for each file or subfolder. A file that is open elsewhere is a problem after an hour.
    """

    def __init__(self) -> None:
        self.found: list[str] = []
        self._now = 0.0
        self._in_use: dict[str, float] = {}
        self._in_use_before: dict[str, float] = {}

    def begin_poll(self, now: float) -> None:
        self.found = []
        self._now = now
        self._in_use_before, self._in_use = self._in_use, {}

    def add(self, path: str, problem: str) -> None:
        self.found.append(f"{display_name(path)} {problem}")

    @contextmanager
    def sorting(self) -> Iterator[None]:
        """Sorts the problems that the block finds, so that the status does not depend on which answer came first."""
        start = len(self.found)
        try:
            yield
        finally:
            self.found[start:] = sorted(self.found[start:])

    @contextmanager
    def reporting(self, path: str, problem: str) -> Iterator[None]:
        """Reports a refusal that concerns one file or subfolder. The others are not affected."""
        try:
            yield
        except InUse as error:
            self._in_use[path] = self._in_use_before.get(path, self._now)
            if self._now - self._in_use[path] >= UNREAD_AFTER_S:
                self.add(path, f"{problem}: {error}")
        except Refused as error:
            self.add(path, f"{problem}: {error}")
