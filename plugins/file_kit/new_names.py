"""Makes and checks the names of the files that esb writes."""

import os
import re
from typing import Final

from esb import Rejected

MAX_NAME_BYTES = 255
"""Maximum length of a file name on common file systems."""
_NOT_IN_NAME: Final = re.compile(r"[/\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""Control characters and direction marks would act in the terminal of a person who lists the folder."""
_NOT_ON_WINDOWS: Final = re.compile(r'[\\:*?"<>|]|[. ]$|^(?:con|prn|aux|nul|com[1-9]|lpt[1-9])(?:\.|$)', re.IGNORECASE)
"""A backslash would lead to another folder, and a colon to a hidden stream of another file."""


def fit_name(stem: str, ending: str) -> str:
    """Joins stem and ending to a name of at most 255 bytes, by shortening the stem."""
    stem_bytes = MAX_NAME_BYTES - len(os.fsencode(ending))
    if stem_bytes <= 0:
        return os.fsdecode(os.fsencode(ending)[-MAX_NAME_BYTES:])
    return os.fsdecode(os.fsencode(stem)[:stem_bytes]) + ending


def check_name(name: str) -> None:
    """Raises Rejected for a text that cannot be the name of a file."""
    if not name or _NOT_IN_NAME.search(name) or name.startswith((".", "-")) or len(os.fsencode(name)) > MAX_NAME_BYTES:
        raise Rejected(
            f"{name[:40]!r} cannot be a file's name. A name has 1 to {MAX_NAME_BYTES} bytes, "
            "no slash or control character, and no dot or dash at its start",
            code="D470",
        ).with_invalid_values(name)


def check_windows_name(name: str) -> None:
    """Raises Rejected for a name that Windows refuses, changes, or cannot open afterwards."""
    if found := _NOT_ON_WINDOWS.search(name):
        raise Rejected(f"{name[:40]!r} cannot be a file's name on Windows, because of {found[0]!r}", code="D470")
