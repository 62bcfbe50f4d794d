"""Claims files for a source: scans a folder, renames files into `work` under new claim ids, and moves them on.

A claimed file is `work/ID.NAME`, or `work/ID/NAME` if the name is too long for that.
"""

import errno
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from esb_plugins.adapters.file.durable_files import FileState, move_unsynced, read_state, sync_folder
from esb_plugins.file_kit import file_names
from esb_plugins.file_kit.new_names import MAX_NAME_BYTES
from esb_plugins.file_kit.source_rules import IS_LINK, NOT_A_FILE, STILL_THERE

_CLAIMED_NAME = re.compile(r"([0-9a-f]{32})\.(.+)", re.DOTALL)
_CLAIM_ID = re.compile(r"[0-9a-f]{32}")


def _accept_any(name: str) -> bool:
    return True


def _ignore(name: str, reason: str) -> None:
    pass


def scan_folder(
    folder: Path,
    match: str | Sequence[str],
    accepts: Callable[[str], bool] = _accept_any,
    on_special: Callable[[str, str], None] = _ignore,
) -> list[FileState]:
    """Returns the regular files that match and that this process accepts, sorted by name. `on_special` gets the name of
    each such link, FIFO or device, and the reason why it is not read. Raises OSError when the folder is not
    available."""
    files: list[FileState] = []
    with os.scandir(folder) as entries:
        for entry in entries:
            name = entry.name
            if not file_names.matches(name, match) or not accepts(name):
                continue
            try:
                state = entry.stat(follow_symlinks=False)
            except FileNotFoundError:
                continue
            if stat.S_ISREG(state.st_mode):
                files.append(FileState(name, state.st_size, state.st_mtime_ns, state.st_ino))
            elif not _leads_to_folder(entry):
                on_special(name, IS_LINK if stat.S_ISLNK(state.st_mode) else NOT_A_FILE)
    return sorted(files, key=lambda file: os.fsencode(file.name))


def _leads_to_folder(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_dir()
    except OSError:
        return False


def raise_error(_: str, error: OSError) -> None:
    """Raises the error of a file that cannot be moved. As the default of `on_error` it ends the work on the folder."""
    raise error


def claim_files(
    folder: Path,
    work: Path,
    items: Sequence[FileState],
    new_id: Callable[[], str],
    on_error: Callable[[str, OSError], None] = raise_error,
) -> list[Path]:
    """Moves files into the work folder under new claim ids, and returns their paths when the renames are on disk (one
    fsync for all). Files that are gone, claimed by another process or changed since `items` was read are left out.
    `on_error` gets the name of each file that cannot be moved; the others are claimed."""
    claimed: list[Path] = []
    for item in items:
        try:
            work.mkdir(exist_ok=True)
            path = _claim_file(folder, work, item, new_id)
        except OSError as error:
            on_error(item.name, error)
        else:
            if path is not None:
                claimed.append(path)
    for claim_folder in {path.parent for path in claimed} - {work}:
        sync_folder(claim_folder)
    if claimed:
        sync_folder(work)
    return claimed


def _claim_file(folder: Path, work: Path, item: FileState, new_id: Callable[[], str]) -> Path | None:
    """Moves one file into `work`, and returns its new path, or None if the file has changed or is gone.

    If its name is too long for an id in front, it keeps the name in a folder that is named by the id."""
    if read_state(folder, item.name) != item:
        return None
    claim_id = new_id()
    claimed = work / f"{claim_id}.{item.name}"
    if len(os.fsencode(claimed.name)) > MAX_NAME_BYTES:
        (work / claim_id).mkdir()
        claimed = work / claim_id / item.name
    try:
        (folder / item.name).rename(claimed)
    except FileNotFoundError:
        return None
    except OSError:
        remove_claim_folder(claimed)
        raise
    return claimed


def list_claimed(work: Path) -> list[Path]:
    """Returns the files that an earlier run has moved into the folder `work` (claimed), and did not finish."""
    if not work.is_dir():
        return []
    claimed: list[Path] = []
    for path in work.iterdir():
        if _CLAIM_ID.fullmatch(path.name) and path.is_dir():
            claimed += _list_long_name_folder(path)
        elif _CLAIMED_NAME.fullmatch(path.name) and not path.is_symlink():
            claimed.append(path)
    return sorted(claimed, key=lambda path: os.fsencode(split_claimed(path)[1]))


def has_claimed(work: Path) -> bool:
    """Whether the folder `work` has files that a source has moved there to read them (claimed). Changes nothing."""
    return any(_CLAIMED_NAME.fullmatch(path.name) for path in work.glob("*"))


def _list_long_name_folder(folder: Path) -> list[Path]:
    """Returns the claimed file in `work/ID/`, the folder for a name that is too long for an id in front.

    Removes an empty folder, which a crash has left.
    """
    inside = list(folder.iterdir())
    if not inside:
        folder.rmdir()
    return inside


def split_claimed(path: Path) -> tuple[str, str]:
    """Returns the claim id and the original name of a claimed file."""
    if _CLAIM_ID.fullmatch(path.parent.name):
        return path.parent.name, path.name
    match = _CLAIMED_NAME.fullmatch(path.name)
    assert match is not None
    return match[1], match[2]


def require_gone(path: Path) -> None:
    """Raises OSError if a file that was moved or deleted is still there."""
    if os.path.lexists(path):
        raise OSError(errno.EACCES, STILL_THERE)


def remove_claim_folder(path: Path) -> None:
    """Removes the folder `work/ID/` in which a file with a long name was claimed, after the file was moved away."""
    if _CLAIM_ID.fullmatch(path.parent.name):
        path.parent.rmdir()


def move_files(moves: Sequence[tuple[Path, Path, str]]) -> list[Path | OSError]:
    """Moves several claimed files, with one fsync for each folder.

    Each move has the path of the file, its new folder and its new name. Returns the new path or the error of each."""
    moves_by_folder = {folder: [move for move in moves if move[1] == folder] for _, folder, _ in moves}
    outcomes = {
        path: outcome for folder, group in moves_by_folder.items() for path, outcome in _move_group(folder, group)
    }
    return [outcomes[path] for path, _, _ in moves]


def _move_group(folder: Path, moves: Sequence[tuple[Path, Path, str]]) -> Iterator[tuple[Path, Path | OSError]]:
    """Moves files into one folder, and yields each old path with its new path or its error.

    If the fsync fails, all files are yielded again with that error."""
    for path, _, name in moves:
        try:
            new_path = move_unsynced(path, folder, name)
            require_gone(path)
            remove_claim_folder(path)
        except OSError as error:
            yield path, error
        else:
            yield path, new_path
    try:
        sync_folder(folder)
    except OSError as error:
        yield from ((path, error) for path, _, _ in moves)
