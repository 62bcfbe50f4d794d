"""Tells whether a process of the pool runs the same code as its bus, which may have started before an upgrade."""

import sys
import time
from pathlib import Path
from typing import Final

from esb.plugin.registry import is_shipped_file

EXIT_OTHER_CODE: Final = 3
_OWN_FILE: Final = Path(__file__)
CODE_VERSION: Final = (time.time_ns(), _OWN_FILE.stat().st_ino)
"""The time of the import, and the identity of a file. That changes when a link leads to another installation."""


class CodeCheck:
    """Detects whether the code that this pool process has imported differs from that of its bus (`CODE_VERSION`), as
    after an upgrade.
    """

    def __init__(self, imported_ns: int, inode: int) -> None:
        self._imported_ns = imported_ns
        self._inode = inode
        self._checked_modules = 0

    def has_other_code(self) -> bool:
        """Whether an imported file has changed since the bus started. It reads the disk only after a new import, and
        otherwise returns False.
        """
        if len(sys.modules) == self._checked_modules:
            return False
        self._checked_modules = len(sys.modules)
        try:
            changed_ns = max(map(_read_change_time, _list_installed_files()))
            return changed_ns > self._imported_ns or _OWN_FILE.stat().st_ino != self._inode
        except OSError:
            return True


def _read_change_time(file: Path) -> int:
    """Returns the time at which an installed file last changed, in nanoseconds.

    Installers can keep the `mtime` of a file, but not its `ctime`. That also moves when another environment gets a hard
    link to the file, as with uv. So a shared file has changed only if it was written, or its folder has too.
    """
    status = file.stat()
    if status.st_nlink == 1:
        return status.st_ctime_ns
    return min(status.st_ctime_ns, max(status.st_mtime_ns, file.parent.stat().st_ctime_ns))


def _list_installed_files() -> list[Path]:
    """The imported files of esb and of libraries. The Python files of a configuration may change with it."""
    files = []
    for name, module in sys.modules.copy().items():
        file = getattr(module, "__file__", None) or ""
        is_ours = name.startswith("esb.") or is_shipped_file(name)
        if file and (is_ours or "-packages/" in file):
            files.append(Path(file))
    return files
