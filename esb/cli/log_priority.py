"""Gives lines on standard error their priority in the systemd journal, by the prefix of sd-daemon(3)."""

import logging
import os
import sys
from typing import Final

_PRIORITIES: Final = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))
_DEBUG_PRIORITY: Final = 7


def writes_to_systemd() -> bool:
    """Whether standard error is the systemd journal. The variable alone does not say so, because a program with a
    redirected output inherits it too."""
    stream = os.environ.get("JOURNAL_STREAM")
    if not stream:
        return False
    try:
        state = os.fstat(sys.stderr.fileno())
    except OSError, ValueError:
        return False
    return stream == f"{state.st_dev}:{state.st_ino}"


def with_priority(text: str, level: int) -> str:
    """Puts the priority of a log level before each line, because the journal makes an entry of each line."""
    priority = next((number for lowest, number in _PRIORITIES if level >= lowest), _DEBUG_PRIORITY)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))
