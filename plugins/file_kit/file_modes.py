"""The option `mode`: the permissions of the files and folders that a target creates."""

import re
import stat
from typing import Final

from esb import OptionError

_OCTAL: Final = re.compile(r"(?:0o?)?[0-7]{3}")


def parse_mode(text: str | None) -> int | None:
    """Returns the permission bits that the option `mode` gives in octal digits, or None if it is not set.

    The option is a text, because the numbers 644 and 0o644 differ in TOML. Raises OptionError.
    """
    if text is None:
        return None
    if not _OCTAL.fullmatch(text):
        raise OptionError("mode", "mode must be three octal digits, as for chmod", 'write mode = "640"')
    mode = int(text, 8)
    if not mode & stat.S_IRUSR:
        raise OptionError("mode", "with this mode esb cannot read its own file", 'begin with 6, as in "640"')
    return mode


def folder_mode(file_mode: int, present: int) -> int:
    """Returns the mode for a new folder, so that the readers of its files may enter it.

    The set-group-ID bit of the `present` mode is kept.
    """
    may_enter = (file_mode & 0o444) >> 2
    return file_mode | may_enter | stat.S_IRWXU | (present & stat.S_ISGID)
