"""Writes the text of a file together with the new tables and tests that it needs. No other file is overwritten."""

import codecs
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from esb.admin.request_parsing import DraftOutdated
from esb.config.durable_write import write_whole
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER


def select_lookups(files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Returns the files that are in the folder `lookups`. The loader needs only these."""
    return {name: content for name, content in files.items() if name.startswith(f"{LOOKUPS_FOLDER}/")}


def find_taken(folder: Path, files: Mapping[str, bytes]) -> list[str]:
    """Returns the names of the files that exist in the folder already, with other content."""
    return [name for name, content in files.items() if _exists(folder / name) and not _has(folder / name, content)]


def select_missing(folder: Path, files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Returns the files that the folder lacks. Only these may be removed when a change is taken back."""
    return {name: content for name, content in files.items() if not _exists(folder / name)}


def _exists(path: Path) -> bool:
    return path.is_symlink() or path.exists()


def _has(path: Path, content: bytes) -> bool:
    try:
        return path.read_bytes() == content
    except OSError:
        return False


def write_with_files(folder: Path, name: str, old: str, new: str, files: Mapping[str, bytes]) -> None:
    """Creates the missing files, and then replaces the text `old` of the file `name` by `new`.

    The new files come first, since a watcher loads the text as soon as it changes. On failure they are removed again,
    and DraftOutdated is raised.
    """
    if taken := find_taken(folder, files):
        raise DraftOutdated(f"{taken[0]} already exists with other content. Nothing was overwritten")
    missing = select_missing(folder, files)
    try:
        for file, content in missing.items():
            _create(folder / file, content)
        replace_text(folder / name, old, new)
    except DraftOutdated:
        remove_files(folder, missing)
        raise


def _create(path: Path, content: bytes) -> None:
    try:
        path.parent.mkdir(exist_ok=True)
        write_whole(path, content)
    except OSError as error:
        raise DraftOutdated(f"{path.name} cannot be written: {error.strerror}") from error


def make_folders(folders: Iterable[Path]) -> None:
    """Creates the folders with their parents. Raises DraftOutdated if that fails."""
    for folder in folders:
        try:
            folder.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise DraftOutdated(f"the folder {folder.name} cannot be made: {error.strerror}") from error


def remove_files(folder: Path, files: Mapping[str, bytes]) -> None:
    """Removes the files that still have this content."""
    for name, content in files.items():
        if _has(folder / name, content):
            with suppress(OSError):
                (folder / name).unlink()


def replace_text(path: Path, old: str, new: str) -> None:
    """Replaces the content `old` of a file by `new`. Raises DraftOutdated if the file has another text.

    A byte order mark, and a link to the file, are kept. A missing file counts as an empty one.
    """
    try:
        content = path.read_bytes() if _exists(path) else b""
        mark = codecs.BOM_UTF8 if content.startswith(codecs.BOM_UTF8) else b""
        if content != mark + old.encode():
            raise DraftOutdated(f"{path.name} has changed on disk. Nothing was overwritten")
        write_whole(path.resolve(), mark + new.encode())
    except OSError as error:
        raise DraftOutdated(f"{path.name} cannot be written: {error.strerror}") from error
