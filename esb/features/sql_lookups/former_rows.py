"""Deletes the saved rows of queries that the configuration no longer has. They may contain personal data."""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from esb.config.locations import bus_data_folder
from esb.config.sealed_files import RESULTS_FOLDER
from esb.config.tables.database_lookup import DatabaseLookup

RETENTION_S: Final = 30 * 86_400.0
"""For so long a former query keeps its rows, for the messages of its configuration and for a rollback."""
_USE_SUFFIX: Final = ".used"
"""Of an empty file beside the rows. Its modification time is the last time at which a configuration had their query."""


def delete_former_rows(data: Path, in_use: Sequence[DatabaseLookup], now: float) -> None:
    """Deletes the saved rows of SQL lookups that have not been used for a long time.

    It first notes that these lookups are in use. Blocks. Raises OSError.

    Nothing is deleted while a lookup has no rows, because its former query may be the right one.
    """
    read = [lookup.saved.file for lookup in in_use if lookup.saved.file.exists()]
    for file in read:
        mark = file.with_suffix(_USE_SUFFIX)
        mark.touch()
        os.utime(mark, (now, now))
    if len(read) < len(in_use):
        return
    for file in sorted((bus_data_folder(data) / RESULTS_FOLDER).glob("*")):
        with suppress(FileNotFoundError):  # the temporary file of a refresh
            if _find_last_use(file) < now - RETENTION_S:
                file.unlink()


def _find_last_use(file: Path) -> float:
    mark = file.with_suffix(_USE_SUFFIX)
    return max(file.stat().st_mtime, mark.stat().st_mtime if mark.exists() else 0.0)
