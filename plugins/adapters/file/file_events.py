"""Learns from inotify which files of a local folder their writers have closed or renamed.

`watchfiles` reports neither of the two, so this module calls the C library. A share gives no events for the work of
other machines.
"""

import ctypes
import fcntl
import logging
import os
import signal
import struct
import threading
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from esb_plugins.adapters.file.source_options import DEFAULT_SETTLED_S
from esb_plugins.file_kit.end_wait import LastEvent
from esb_plugins.file_kit.file_ends import open_content
from esb_plugins.file_kit.source_rules import RECHECK_FACTOR

from esb import Context

log = logging.getLogger("esb.file")

_MODIFY: Final = 0x2
_CLOSE_WRITE: Final = 0x8
_MOVED_FROM: Final = 0x40
_MOVED_TO: Final = 0x80
_DELETE: Final = 0x200
_OVERFLOW: Final = 0x4000
_WATCH_ENDED: Final = 0x8000
_EXCLUDE_UNLINKED: Final = 0x4000000
_WATCHED: Final = _MODIFY | _CLOSE_WRITE | _MOVED_FROM | _MOVED_TO | _DELETE | _EXCLUDE_UNLINKED
_EVENT_HEAD: Final = struct.Struct("iIII")
"""The number of the watch, the mask, a cookie, and the length of the name that follows."""
_READ_BYTES: Final = 65_536


class FileEvents:
    """One inotify instance for all file sources of this process. Its methods block, and any thread may call them."""

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._lock = threading.Lock()
        self._by_watch: dict[int, dict[str, LastEvent]] = {}
        self._has_warned = False

    def close(self) -> None:
        with self._lock:
            if self._descriptor >= 0:
                os.close(self._descriptor)
            self._descriptor = -1
            self._has_warned = True

    def in_folder(self, folder: Path) -> Mapping[str, LastEvent]:
        """Returns the last event of the files of a folder, and watches the folder from now on.

        Call it after the listing, so that no event is older than the listed state of its file.
        """
        with self._lock:
            watch = self._libc.inotify_add_watch(self._descriptor, os.fsencode(folder), _WATCHED)
            if watch < 0:
                self._warn_once(folder)
                return _find_closed(folder)
            self._read_events()
            if watch not in self._by_watch:
                self._by_watch[watch] = _find_closed(folder)
            return dict(self._by_watch[watch])

    def _warn_once(self, folder: Path) -> None:
        if not self._has_warned and folder.is_dir():
            self._has_warned = True
            log.warning("%s cannot be watched, so files may wait longer. Raise the limits in fs.inotify", folder)

    def _read_events(self) -> None:
        with suppress(BlockingIOError):
            while True:
                for watch, mask, name in _parse_events(os.read(self._descriptor, _READ_BYTES)):
                    self._apply(watch, mask, name)

    def _apply(self, watch: int, mask: int, name: str) -> None:
        last_events = self._by_watch.get(watch, {})
        if mask & _OVERFLOW:
            self._by_watch.clear()
        elif mask & _WATCH_ENDED:
            self._by_watch.pop(watch, None)
        elif mask & _MOVED_TO:
            last_events[name] = "renamed"
        elif mask & _CLOSE_WRITE:
            last_events.setdefault(name, "closed")
        else:
            last_events.pop(name, None)


async def shared_events(context: Context) -> FileEvents:
    """Returns the `FileEvents` of this process."""
    events: FileEvents = await context.shared("file events", _open_events)
    return events


@asynccontextmanager
async def _open_events() -> AsyncIterator[FileEvents]:
    events = FileEvents()
    try:
        yield events
    finally:
        events.close()


def _parse_events(chunk: bytes) -> Iterator[tuple[int, int, str]]:
    """Yields the watch, the mask and the file name of each event."""
    end = 0
    while end < len(chunk):
        watch, mask, _, length = _EVENT_HEAD.unpack_from(chunk, end)
        start = end + _EVENT_HEAD.size
        end = start + length
        yield watch, mask, os.fsdecode(chunk[start:end].rstrip(b"\0"))


def _find_closed(folder: Path) -> dict[str, LastEvent]:
    """Finds the young files that were closed while their folder was not watched. Older files do not wait anyway."""
    oldest = time.time() - RECHECK_FACTOR * DEFAULT_SETTLED_S
    closed: dict[str, LastEvent] = {}
    with suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            with suppress(OSError):
                if entry.is_file(follow_symlinks=False) and entry.stat().st_mtime > oldest:
                    _require_no_writer(folder / entry.name)
                    closed[entry.name] = "closed"
    return closed


def _require_no_writer(path: Path) -> None:
    """Raises OSError unless a lease proves that nobody has a file open for writing. Only its owner gets a lease."""
    with open_content(path) as file:
        # A writer that comes now causes a signal. The usual one, SIGIO, would end the process.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
