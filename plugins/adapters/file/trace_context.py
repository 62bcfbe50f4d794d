"""The W3C trace context of a file, in its extended attributes `user.traceparent` and `user.tracestate`. A file system
without them carries no context; that never fails a message."""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

_NAMES: Final = ("traceparent", "tracestate") if hasattr(os, "getxattr") else ()


def read_context(path: Path) -> dict[str, str]:
    """Returns the W3C trace context in a file's extended attributes, as headers."""
    headers = {}
    with suppress(OSError, UnicodeDecodeError):
        for name in _NAMES:
            headers[name] = os.getxattr(path, f"user.{name}", follow_symlinks=False).decode("ascii").strip()
    return headers


def write_context(path: Path, headers: Mapping[str, str]) -> None:
    """Writes the W3C trace context among these headers into a file's extended attributes."""
    for name, value in headers.items():
        if name in _NAMES:
            with suppress(OSError):
                os.setxattr(path, f"user.{name}", value.encode())
