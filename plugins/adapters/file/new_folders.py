"""Creates a folder with the permissions that go with the option `mode`."""

import logging
import os
import re
import stat
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from esb_plugins.file_kit.file_modes import folder_mode

log = logging.getLogger("esb.file")

_UMASK: Final = re.compile(rb"^Umask:\s*([0-7]+)", re.MULTILINE)


def create_folder(folder: Path, file_mode: int | None) -> None:
    """Creates one folder that the readers of its files may enter. Raises FileExistsError if the name is in use.

    After any other OSError the folder is gone again, so that a retry does not take it for a finished one."""
    if file_mode is None or os.path.lexists(folder):
        folder.mkdir()
        return
    rights = folder_mode(file_mode, 0)
    # systemd's RestrictSUIDSGID refuses a chmod that keeps the set-group-ID bit, so mkdir must set the mode.
    needs_other_umask = folder.parent.stat().st_mode & stat.S_ISGID and rights & _read_umask()
    if not (needs_other_umask and _create_in_child(folder, rights)):
        folder.mkdir(rights)
    try:
        _correct_mode(folder, file_mode)
    except OSError:
        with suppress(OSError):
            folder.rmdir()
        raise


def _read_umask() -> int:
    """Returns the umask, or all bits if it is unknown. `os.umask` would change it for the other threads."""
    with suppress(OSError):
        if found := _UMASK.search(Path("/proc/self/status").read_bytes()):
            return int(found[1], 8)
    return 0o777


def _create_in_child(folder: Path, rights: int) -> bool:
    """Creates a folder in a process with its own umask, and returns whether that has worked."""
    try:
        done = subprocess.run(["mkdir", "--", folder], umask=0o777 & ~rights, capture_output=True, check=False)
    except OSError:
        return False
    return done.returncode == 0


def _correct_mode(folder: Path, file_mode: int) -> None:
    """Sets the permissions that the umask or a default ACL has changed."""
    present = stat.S_IMODE(folder.stat().st_mode)
    wanted = folder_mode(file_mode, present)
    if present == wanted:
        return
    try:
        folder.chmod(wanted)
    except PermissionError:
        if not wanted & stat.S_ISGID:
            raise
        log.warning(  # no retry would succeed
            "The new folder %s has the mode %o instead of %o, because esb may not change it. Other accounts have other "
            "rights than mode says. Correct the default ACL of its parent, or set RestrictSUIDSGID=no in the unit.",
            folder,
            present,
            wanted,
        )
