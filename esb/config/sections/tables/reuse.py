"""Lets the configurations of one process share a table whose file and options are the same."""

import hashlib
from collections.abc import Callable, Hashable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from weakref import WeakValueDictionary

from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER, MAX_BYTES
from esb.config.toml.diagnostics import Diagnostics

_TABLES: Final = WeakValueDictionary[Hashable, Any]()
"""An entry ends with the last configuration that has its table."""


def read_once[Table](
    read: Callable[[], Table | None], folder: Path, name: str, settings: Hashable, diagnostics: Diagnostics
) -> Table | None:
    """Returns the result of `read`, which must depend only on the file `name` in `lookups` and on `settings`.

    A table with findings is read each time, so that each configuration reports them.
    """
    digest = _digest_file(folder, name, diagnostics)
    table: Table | None = _TABLES.get((settings, digest))
    if table is not None:
        return table
    problem_count = len(diagnostics.problems)
    table = read()
    is_clean = table is not None and len(diagnostics.problems) == problem_count
    if is_clean and digest and digest == _digest_file(folder, name, diagnostics):  # it may have changed meanwhile
        _TABLES[settings, digest] = table
    return table


def _digest_file(folder: Path, name: str, diagnostics: Diagnostics) -> bytes:
    """The digest of the content that `read_csv_file` parses. It is empty if there is none."""
    content = diagnostics.source_map.stored_tables.get(f"{LOOKUPS_FOLDER}/{name}")
    path = folder / LOOKUPS_FOLDER / name
    with suppress(OSError):
        if content is None and Path(name).name == name and path.is_file() and path.stat().st_size <= MAX_BYTES:
            content = path.read_bytes()
    return b"" if content is None else hashlib.sha256(content).digest()
