"""Reads the edits of tables, such as lookups, that override their files: those made while the configuration's folder
was read-only, and those that a deployed file lacks.

The loader reads them from the data folder, because it runs before the store is open.
"""

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from esb.errors import ConfigError, Problem
from esb.hooks import call_hook, hook_spec
lazy from esb.config.model import Config

STORED_FOLDER: Final = "changed-tables"
EDITS_FOLDER: Final = "open-edits"


class StoredTable(Struct, frozen=True):
    """An edited table that is kept in the data folder. Its `content` counts in place of a file whose version is among
    those that it `replaces`.
    """

    replaces: list[str]
    content: bytes


def version_of(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:32]


def stored_path(data: Path, name: str) -> Path:
    return data / STORED_FOLDER / f"{name}.table"


def read_all_stored(data: Path) -> dict[str, StoredTable]:
    """Every stored table by its name. Raises ConfigError."""
    found = {}
    with suppress(PermissionError):  # another user checks the files
        for path in (data / STORED_FOLDER).glob("*.table"):
            try:
                found[path.stem] = msgspec.msgpack.decode(path.read_bytes(), type=StoredTable)
            except FileNotFoundError:
                continue
            except (OSError, msgspec.DecodeError) as error:
                hint = "remove its folder. The next start writes it again from the store"
                raise ConfigError(Problem("E350", f"{path} cannot be read: {error}", hint)) from None
    return found


def read_stored_tables(folder: Path, data: Path) -> dict[str, bytes]:
    """The contents that replace files of this folder, by names such as `lookups/plants.csv`. Raises ConfigError."""
    stored = {f"lookups/{name}": table for name, table in read_all_stored(data).items()}
    return {
        name: table.content
        for name, table in stored.items()
        if (folder / name).is_file() and version_of((folder / name).read_bytes()) in table.replaces
    }


def edits_path(data: Path, name: str) -> Path:
    return data / EDITS_FOLDER / f"{name}.edits"


def list_edited(data: Path) -> list[str]:
    """The tables that have a record of their edits."""
    with suppress(PermissionError):
        return sorted(path.stem for path in (data / EDITS_FOLDER).glob("*.edits"))
    return []


@hook_spec
def esb_keep_edits(config: Config) -> Mapping[str, bytes] | None:
    """Puts back the edits of tables, such as lookups, that the files on disk lack.

    Returns the content of each such file with these edits, by name. Raises ConfigError.
    """


@hook_spec
def esb_drop_edits(config: Config, files: Mapping[str, bytes | None]) -> None:
    """Gives up the edits of tables that a rollback has ended, before their files get these running contents."""


def read_kept_tables(config: Config, data: Path) -> dict[str, bytes]:
    """Reapplies the edits of tables, such as lookups, that their files on disk lack.
    Returns the content of each such file with these edits, by name. Raises ConfigError.
    """
    found = call_hook(esb_keep_edits, config=config) if list_edited(data) else []
    return {name: content for tables in found for name, content in tables.items()}


def describe_unfit_edits(file: str, reason: str) -> Problem:
    hint = "make the files fit these rows. Or put the former files back, run esb tables undo, and deploy again"
    return Problem("E350", f"the edited rows of {file} stay in force, but {reason}", hint)
