"""Remembers the downloaded files that wait on their server, so that they are not downloaded in each poll."""

import math
from collections.abc import Callable, Container

from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.file_kit.end_wait import NeededEnd
from esb_plugins.file_kit.file_order import Order, latest_readable


class DelayedFiles:
    """The files that lack their needed end (`unfinished`), and those that the option `order` keeps behind them."""

    def __init__(self, order: Order) -> None:
        self._order = order
        self._behind: set[RemoteFile] = set()
        self._latest = math.inf
        self.unfinished: dict[RemoteFile, NeededEnd] = {}

    def __contains__(self, file: object) -> bool:
        return file in self.unfinished or file in self._behind

    def is_behind(self, file: RemoteFile) -> bool:
        """Whether a file would overtake an unfinished one."""
        return file.mtime > self._latest

    def may_fall_behind(self, file: RemoteFile) -> bool:
        """Whether an older file that turns out to be unfinished would change the fate of this one."""
        return latest_readable([file.mtime], self._order) < math.inf and not self.is_behind(file)

    def add(self, file: RemoteFile, needed: NeededEnd) -> None:
        """Delays a file until it needs another end. Without a `needed` end it waits behind the others."""
        if needed:
            self.unfinished[file] = needed
            self._latest = min(self._latest, latest_readable([file.mtime], self._order))
        else:
            self._behind.add(file)

    def review(self, listed: Container[RemoteFile], find_needed_end: Callable[[RemoteFile], NeededEnd]) -> None:
        """Forgets the files that are no longer `listed`, or whose reason to wait has ended."""
        self.unfinished = {
            file: needed
            for file, needed in self.unfinished.items()
            if file in listed and find_needed_end(file) == needed
        }
        self._latest = latest_readable((file.mtime for file in self.unfinished), self._order)
        self._behind = {file for file in self._behind if file in listed and self.is_behind(file)}
