"""The edits of a table that a deployment could take back. All functions block.

They are in the data folder, because the loader needs them before the store is open, and all workers share them.
The store has a copy for backups."""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.config.durable_write import write_whole
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.sections.tables.table_uses import find_table_uses
from esb.config.stored_tables import describe_unfit_edits, edits_path, list_edited, read_stored_tables, version_of
from esb.errors import ConfigError, DecodeError, Problem
from esb.features.tables.history import TableChange
from esb.features.tables.row_edits import (
    EditDecoder,
    NamedCells,
    Restored,
    RowEdit,
    key_of_cells,
    key_of_edit,
    list_edits,
    list_returned,
    name_cells,
    name_changes,
    restore_edits,
)
from esb.features.tables.table import TableFile
from esb.message.caches import sized_cache

MAX_EDITS: Final = 200_000
KEEP_CONTAINED_S: Final = 90 * 86400


class FileStamp(Struct, frozen=True):
    """The time and size of a file, which reveal that it was rewritten, even with the same content.

    A copy of the whole bus has other times too, and is recognised by `data_inode`.
    """

    modified_ns: int = 0
    size: int = 0
    data_inode: int = 0


class OpenEdits(Struct, frozen=True, kw_only=True):
    """The row edits of one table that a deployed file could overwrite.

    `file`, `running` and `stamp` describe the table when esb last wrote or examined it. The first two are versions.
    `undecided` names the changes that this file lacks.
    """

    edits: list[RowEdit] = []
    contained: list[RowEdit] = []
    """Edits that a rewritten file had, the oldest first. Git may have them or not, so a later file lacks such an edit
    only if its row is as before."""
    order: list[NamedCells] = []
    last_change: str = ""
    file: str = ""
    running: str = ""
    stamp: FileStamp = FileStamp()
    undecided: str = ""

    def restore(self, table: TableFile) -> Restored:
        """Repeats the edits on a version of the table's file, and reports which of them it lacked."""
        return restore_edits(table, [*list_returned(table, self.contained), *self.edits], self.order)

    def with_contained(self, table: TableFile, edits: list[RowEdit], now: float) -> OpenEdits:
        """Returns a copy that records in `contained` which of these row edits the table's file has already."""
        lacking = {key_of_edit(table, edit) for edit in restore_edits(table, edits, self.order).open}
        kept = [edit for edit in edits if key_of_edit(table, edit) not in lacking][-MAX_EDITS:]
        return replace(self, contained=[replace(edit, contained_at=edit.contained_at or now) for edit in kept])

    def after_deployment(self, table: TableFile, restored: Restored, now: float) -> OpenEdits:
        """Returns this record of users' edits, updated for a newly deployed file of the table.

        The edits that the file has move to `contained`, and the rest to `edits`. An edit that the file lacks is open
        again, even if an earlier file contained it.
        """
        lacking = {(edit.change, key_of_edit(table, edit)) for edit in restored.open}
        edits = [*self.contained, *self.edits]
        others = [edit for edit in edits if (edit.change, key_of_edit(table, edit)) not in lacking]
        return replace(
            self.with_contained(table, others, now),
            edits=[replace(edit, contained_at=0.0) for edit in restored.open],
            undecided=name_changes(restored.missing),
        )


class _Versions(Struct, frozen=True):
    """The versions of a table's file and of its running rows, decoded from `OpenEdits` without the edits."""

    file: str = ""
    running: str = ""


def read_edits(data: Path, name: str) -> OpenEdits | None:
    """Returns the open edits of a table, or None if it was never edited. Raises ConfigError."""
    return _read_record(edits_path(data, name), _decode_once)


def _read_record[T](path: Path, decode: Callable[[Path], T]) -> T | None:
    try:
        return decode(path)
    except FileNotFoundError, PermissionError:  # another user checks the files
        return None
    except (OSError, msgspec.DecodeError) as error:
        hint = "remove it, and compare the table with its history"
        raise ConfigError(Problem("E350", f"{path} cannot be read: {error}", hint)) from None


def _decode_versions(path: Path) -> _Versions:
    return msgspec.msgpack.decode(path.read_bytes(), type=_Versions)


def _decode_once(path: Path) -> OpenEdits:
    status = path.stat()
    return _decode(path, (status.st_ino, status.st_mtime_ns, status.st_size))


@sized_cache(32, max_bytes=16_000_000)
def _decode(path: Path, cache_key: object) -> OpenEdits:
    fields = msgspec.msgpack.decode(path.read_bytes(), type=dict[str, msgspec.Raw])
    decoder = EditDecoder()
    lists = {name: decoder.decode_list(fields.pop(name)) for name in ("edits", "contained") if name in fields}
    return replace(msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=OpenEdits), **lists)


def read_all_edits(config: Config) -> dict[str, OpenEdits]:
    """The open edits of the tables that a configuration uses."""
    data = bus_data_folder(config.data_folder)
    found = {name: read_edits(data, name) for name in list_edited(data) if _is_used(config, name)}
    return {name: known for name, known in found.items() if known is not None}


def _read_file(config: Config, name: str, content: bytes) -> TableFile:
    return TableFile(next(use for use in find_table_uses(config) if use.file == name), content)


def _is_used(config: Config, name: str) -> bool:
    return any(use.file == name for use in find_table_uses(config))


def save_edits(config: Config, name: str, edits: OpenEdits) -> None:
    """Writes the open edits of a table to the data folder.

    An empty record is written too, or the edits would be read from the history again.
    """
    path = edits_path(bus_data_folder(config.data_folder), name)
    path.parent.mkdir(exist_ok=True)
    write_whole(path, msgspec.msgpack.encode(edits if edits.edits or edits.contained else replace(edits, order=[])))
    _decode.cache_clear()


def read_stamp(config: Config, name: str) -> FileStamp:
    with suppress(FileNotFoundError):
        status = (config.folder / LOOKUPS_FOLDER / name).stat()
        return FileStamp(status.st_mtime_ns, status.st_size, bus_data_folder(config.data_folder).stat().st_ino)
    return FileStamp()


def read_disk(config: Config, name: str, *, keeps_edits: bool = True) -> bytes:
    """The file of a table as a start would read it; empty when it is missing. Without `keeps_edits` it lacks the rows
    that stay in force."""
    file = f"{LOOKUPS_FOLDER}/{name}"
    stored = read_stored_tables(config.folder, bus_data_folder(config.data_folder))
    if keeps_edits:
        stored |= keep_edits(config)
    if file in stored:
        return stored[file]
    return (config.folder / file).read_bytes() if (config.folder / file).is_file() else b""


def drop_edits(config: Config, files: Mapping[str, bytes | None]) -> None:
    """Gives up the rolled-back edits of each table whose file is about to get its running content from `files`."""
    for name in list_edited(bus_data_folder(config.data_folder)):
        running = files.get(f"{LOOKUPS_FOLDER}/{name}")
        if running is not None:
            drop_rolled_back(config, name, running)


def drop_rolled_back(config: Config, name: str, running: bytes) -> None:
    """Gives up the open edits that a table's file has and its running rows lack. They would stay in force once the file
    is replaced.
    """
    known = read_all_edits(config).get(name)
    if known is None:
        return
    table = _read_file(config, name, running)
    ended = {(edit.change, key_of_edit(table, edit)) for edit in known.restore(table).open}
    with suppress(DecodeError):  # the file has the columns of another configuration
        on_disk = _read_file(config, name, read_disk(config, name))
        ended -= {(edit.change, key_of_edit(table, edit)) for edit in known.restore(on_disk).open}

    def keep(edits: list[RowEdit]) -> list[RowEdit]:
        return [edit for edit in edits if (edit.change, key_of_edit(table, edit)) not in ended]

    save_edits(config, name, replace(known, edits=keep(known.edits), contained=keep(known.contained)))


def record_change(config: Config, change: TableChange, before: bytes, after: bytes) -> None:
    """Updates a table's open edits after a change was written to its file.

    An ordinary change adds its edits. A decision to accept a deployed file removes the edits that the file lacks.
    """
    if not _is_used(config, change.name):
        return
    known = read_all_edits(config).get(change.name, OpenEdits())
    if known.last_change == change.id:  # another worker was quicker
        return
    table = _read_file(config, change.name, after)
    if change.decision == "accept":
        given_up = {key_of_edit(table, edit) for edit in known.restore(table).open}
        known = replace(known, edits=[edit for edit in known.edits if key_of_edit(table, edit) not in given_up])
    elif change.before != change.after and not (change.decision and known.edits):
        edits = list_edits(_read_file(config, change.name, before), table, change.id, change.authors)
        known = replace(known, edits=[*known.edits, *edits][-MAX_EDITS:], order=_order_after(known, table, edits))
    known = replace(
        known,
        last_change=change.id,
        file=change.after,
        running=change.after,
        stamp=read_stamp(config, change.name),
        undecided=known.undecided and name_changes(known.restore(table).missing),
    )
    save_edits(config, change.name, known)


def _order_after(known: OpenEdits, table: TableFile, edits: list[RowEdit]) -> list[NamedCells]:
    """Returns the order in which users want a table's rows after these edits, so that it can be restored later.

    It includes the rows that a deployed file has reverted. It is empty for a table without conditions, whose order has
    no meaning.
    """
    if not table.has_conditions:
        return []
    moved = {key_of_edit(table, edit) for edit in edits if edit.kind != "changed"}
    others = [edit for edit in known.edits if known.undecided and key_of_edit(table, edit) not in moved]
    order = [named for named in known.order if key_of_cells(table, named) not in moved]
    return [name_cells(table, cells) for cells in restore_edits(table, others, order).rows]


def keep_edits(config: Config) -> dict[str, bytes]:
    """Returns the content of each table file that lacks edits, with these edits restored.

    Raises ConfigError if a file cannot hold its edits.
    """
    kept = {}
    for name, known in read_all_edits(config).items():
        file = f"{LOOKUPS_FOLDER}/{name}"
        content = read_disk(config, name, keeps_edits=False)
        has_run_as_it_is = known.file == known.running  # the edits that it lacks are lost, and need a decision
        if known.file == version_of(content) and (has_run_as_it_is or not known.undecided):
            continue
        try:
            table = _read_file(config, name, content)
        except DecodeError:  # the loader refuses such a file
            continue
        restored = known.restore(table)
        try:
            if restored.missing:
                kept[file] = table.write(list(enumerate(restored.rows, 1)))
        except DecodeError as error:
            raise ConfigError(describe_unfit_edits(file, f"the file cannot hold them: {error}")) from None
    return kept


def describe_taken_back(before: Config, after: Config) -> Iterator[str]:
    """Yields a warning for each table whose edits would be lost by changing from `before` to `after`."""
    data = bus_data_folder(after.data_folder)
    used = [name for name in list_edited(data) if _is_used(after, name)]
    for name in used:
        if after.snapshot_folder is None:
            content = read_disk(after, name, keeps_edits=False)
        else:
            content = (after.snapshot_folder / LOOKUPS_FOLDER / name).read_bytes()
        versions = _read_record(edits_path(data, name), _decode_versions)
        if versions is None or version_of(content) == versions.file == versions.running:
            continue
        known = read_edits(data, name) or OpenEdits()
        changes = name_changes(known.restore(_read_file(after, name, content)).missing)
        if changes and after.snapshot_folder is None:
            yield f"{name} lacks {changes}. The edited rows stay in force until you restore them or accept the file"
        elif changes:
            yield f"{name} takes back {changes}"
    yield from _describe_unused(before, used)


def _describe_unused(before: Config, used: Collection[str]) -> Iterator[str]:
    """Warns of the tables with open edits that only the earlier configuration uses."""
    data = bus_data_folder(before.data_folder)
    for name in list_edited(data):
        known = read_edits(data, name) if name not in used and _is_used(before, name) else None
        if known is not None and known.edits:
            yield f"{name} is no longer used, and has {name_changes(known.edits)}"
