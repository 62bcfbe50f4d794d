"""The files of closed days that `addWorkdays` names. They are read with the configuration, and belong to it."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date
from functools import cache
from pathlib import Path
from typing import Final

from esb.config.policies.opening_hours import parse_closed_days
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.errors import ExpressionError
from esb.expressions.library.calendar_functions import Holidays

FUNCTION: Final = "addWorkdays"
CLOSED_DAYS_HINT: Final = "write 2026-12-25 Christmas, or 2026-12-24..2026-12-31 for several days"
MISSING_FILE_HINT: Final = f"create it in {LOOKUPS_FOLDER}/ with one date per line, for example 2026-12-25"


def read_holiday_files(folder: Path, texts: Mapping[str, str], stored: Mapping[str, bytes]) -> dict[str, bytes]:
    """Reads the holiday files of `addWorkdays`: those in `lookups` whose names are in the configuration, its templates
    or its field lists. There are none unless one of these calls the function.
    """
    written = "\n".join([*texts.values(), *_companion_texts(folder)])
    files = sorted((folder / LOOKUPS_FOLDER).glob("*")) if FUNCTION in written else []
    return {
        file.name: stored.get(f"{LOOKUPS_FOLDER}/{file.name}", file.read_bytes())
        for file in files
        if file.is_file() and is_named(file.name, written)
    }


def is_named(file: str, text: str) -> bool:
    """Whether a text has the name of a file in quotes."""
    return re.search(rf"""["']{re.escape(file)}\\?["']""", text) is not None


def _companion_texts(folder: Path) -> Iterator[str]:
    for file in (*folder.glob("maps/**/*"), *folder.glob("contracts/*.toml")):
        with suppress(OSError):  # a folder; any other error is reported where the file is used
            if FUNCTION.encode() in (content := file.read_bytes()):
                yield content.decode("utf-8", "replace")


def read_closed_days(name: str, content: bytes) -> tuple[frozenset[date], list[str]]:
    """The days in a file, and a message for each line that is not valid."""
    days: set[date] = set()
    faults = []
    for number, line in enumerate(content.decode("utf-8", "replace").removeprefix("\ufeff").splitlines(), 1):
        try:
            days |= parse_closed_days(line)
        except ValueError:
            faults.append(f'{LOOKUPS_FOLDER}/{name}:{number} "{line[:40]}" is not a date')
    return frozenset(days), faults


def holidays_in(files: Mapping[str, bytes]) -> Holidays:
    """The function that gives the days in one of these files."""

    @cache
    def days_of(name: str) -> frozenset[date]:
        if name not in files:
            raise ExpressionError(
                f"file not found: {LOOKUPS_FOLDER}/{name:.60}. Hint: {MISSING_FILE_HINT}", code="M461"
            )
        days, faults = read_closed_days(name, files[name])
        if faults:
            raise ExpressionError(f"{faults[0]}. Hint: {CLOSED_DAYS_HINT}", code="M461")
        return days

    return days_of
