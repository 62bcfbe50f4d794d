"""Decides by their names which files a source reads."""

import os
import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final
from unicodedata import normalize

from esb import OptionError

IGNORED_ENDINGS: Final = (".bad.csv", ".part", ".tmp", ".reason.txt")
"""Endings that a file source never reads."""
UPLOAD_ENDINGS: Final = (
    ".part",
    ".tmp",
    ".temp",
    ".filepart",
    ".partial",
    ".crdownload",
    ".upload",
    ".uploading",
    ".writing",
    ".inprogress",
    "~",
)
"""Endings, in small letters, that transfer programs give to incomplete files. A pattern that ends in one reads them."""
LOCK_PREFIX: Final = "~$"
"""The beginning of the names of lock files of office programs."""

_LIST_HINT: Final = 'write a list: match = ["*.csv", "*.txt"]'
_LISTED: Final = re.compile(r"[^\s,;|]*[*?][^\s,;|]*\.\w+(\s*[,;|\s]\s*[^\s,;|]*[*?][^\s,;|]*\.\w+)+")
_LISTED_NAMES: Final = re.compile(r"[^\s,;|]+\.[A-Za-z]\w*(\s*[,;|]\s*[^\s,;|]+\.[A-Za-z]\w*)+")
_BRACES: Final = re.compile(r"\{[^{}*?\[]*\}|\{[^{}]*,[^{}]*\}")


def as_patterns(match: str | Sequence[str]) -> Sequence[str]:
    """The patterns of an option that is one pattern or a list."""
    return (match,) if isinstance(match, str) else match


def matches(name: str, match: str | Sequence[str]) -> bool:
    """Whether a source with these patterns reads a file of this name. Upper and lower case count as equal."""
    return any(fits(name, pattern) and not is_ignored(name, pattern) for pattern in as_patterns(match))


def fits(name: str, pattern: str, *, capitals: bool = False) -> bool:
    """Whether a name fits a pattern. Both are compared in one Unicode form, because a Mac writes `ü` as two characters.
    With `capitals` capitals and small letters differ."""
    if fnmatchcase(name, pattern):
        return True
    if not (name.isascii() and pattern.isascii()):
        name, pattern = normalize("NFC", name), normalize("NFC", pattern)
    return fnmatchcase(name, pattern) if capitals else fnmatchcase(name.lower(), pattern.lower())


def is_ignored(name: str, pattern: str) -> bool:
    """Whether a file is hidden, belongs to esb, or is incomplete."""
    if name.startswith(".") or name.endswith(IGNORED_ENDINGS):
        return True
    if name.startswith(LOCK_PREFIX) and not pattern.startswith("~"):
        return True
    small = name.lower()
    return any(small.endswith(ending) and not pattern.lower().endswith(ending) for ending in UPLOAD_ENDINGS)


def check_pattern(pattern: str) -> None:
    """Raises ValueError for a pattern that can match no file, with a hint after a semicolon."""
    shown = f'"{pattern}"'
    if not pattern or pattern != pattern.strip():
        raise ValueError(f"{shown} is empty or has a space at an end; leave match out to read every file")
    if _LISTED.fullmatch(pattern) or _LISTED_NAMES.fullmatch(pattern):
        raise ValueError(f"{shown} is one pattern, not several; {_LIST_HINT}")
    if _BRACES.search(pattern):
        raise ValueError(f"{shown} has braces, which mean themselves in a pattern; {_LIST_HINT}")
    if "/" in pattern:
        raise ValueError(
            f"{shown} has a folder, but match is only for names; write the folder in file, or recursive = true"
        )
    if "\\" in pattern or (pattern.startswith("^") and pattern.endswith("$")):
        raise ValueError(f'{shown} is a regular expression; write a pattern with * and ?, such as "orders-*.csv"')
    if pattern.startswith("."):
        raise ValueError(f'{shown} matches only hidden files, which are never read; write for example "*.csv"')
    if pattern.endswith(IGNORED_ENDINGS):
        raise ValueError(f"{shown} matches only files that are never read; name the ending of complete files")


def check_match(match: str | Sequence[str]) -> None:
    """Raises OptionError for a pattern that can match no file."""
    for text in as_patterns(match) or ("",):
        try:
            check_pattern(text)
        except ValueError as error:
            message, _, hint = str(error).rpartition("; ")
            raise OptionError("match", message, hint) from None


def display_name(name: str) -> str:
    """Returns a file name as text; bytes that are not UTF-8 are escaped."""
    return os.fsencode(name).decode("utf-8", "backslashreplace")
