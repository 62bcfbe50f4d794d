"""Searches all that a store has for a value: each cell of each table of its schema, its large bodies, the other
files of the data folder, and the tests. It reads a few rows at a time, so that it never holds up the writer. Never
writes."""

import os
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from esb.admin.api.addresses import PORT_FILE
from esb.config.group_key import GROUP_KEY_FILE
from esb.config.locations import bus_data_folder
from esb.config.pseudonyms import KEY_FILE
from esb.config.sealed_files import DEAD_FRAMES_FOLDER, is_sealed_file, read_sealed
from esb.config.store_key import find_cipher
from esb.config.stored_tables import EDITS_FOLDER, STORED_FOLDER
from esb.engine.store.encryption.columns import KEY_TABLES
from esb.engine.store.encryption.key_names import open_name
from esb.engine.store.encryption.sealing import cipher_of, open_cell, read_stored
from esb.engine.store.outbox.rows import unpack_keys
from esb.engine.store.parts.registry import read_rows
from esb.engine.store.sqlite.body_file import BODIES_FOLDER, ENCRYPTED_SUFFIX, body_file_of
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, connect_read_only
from esb.errors import EsbError
from esb.features.drafts.draft import ConfigDraft
from esb.features.erasure.store.content_search import ContentMatch, ContentSearch, is_binary, pieces_of
from esb.message.csv.joined_rows import ORIGINALS_KEY, UNSTORED_KEY
lazy from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher

ROWS_PER_STEP: Final = 200
MAX_EXAMPLES: Final = 10

_OF_STORE: Final = (DATABASE_NAME, f"{DATABASE_NAME}-wal", f"{DATABASE_NAME}-shm", BODIES_FOLDER)
"""Read through SQLite only: closing one of its files would drop the locks of this process."""
_WITHOUT_CONTENT: Final = ("inflight", "lock", "home", "reserve", "limits", KEY_FILE, GROUP_KEY_FILE, PORT_FILE)
"""Files and folders with only hashes, random bytes and the numbers of processes, files and ports."""
_CACHES: Final = ("__pycache__", ".pytest_cache")
_OF_ALL_WORKERS: Final = ("files", "other-files", "tests", "other-tests")
_OWNERS: Final = {
    "message": "SELECT id, uid, route FROM message WHERE id = ?",
    "delivery": "SELECT m.id, m.uid, m.route FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?",
}
_RELATED_KEYS: Final = """SELECT keys FROM message WHERE id IN (?1, (SELECT parent FROM message WHERE id = ?1),
(SELECT min(id) FROM message WHERE parent = ?1))"""
_BODY_OWNERS: Final = frozendict({"message": ("body", "edited"), "delivery": ("body", "edited"), "sent": ("body",)})
_POSITIONS: Final = ("part", "copied_part", "rows", ORIGINALS_KEY, UNSTORED_KEY)
"""The fields of a decision log that have only the bus's own numbers: lines, counts and sizes of rows."""

Row = dict[str, Any]


class Finds(Struct):
    """The occurrences of a value in one place. `examples` are ids of messages, or names of files."""

    columns: set[str] = set()
    examples: list[str] = []
    count: int = 0


class FullSearch:
    """Searches a store, its data folder and the tests for a value, and collects the places that have it.

    `places` fills while `steps` runs. A place is a kind and a name: `route` for messages with the value, `store` for
    other rows, `files` and `tests`; `binary` and `other-...` for content that cannot be searched. `parts` are the parts
    of many rows that have the value in one of their rows.
    """

    def __init__(self, folder: Path, key: str, content: ContentSearch) -> None:
        self.places: dict[tuple[str, str], Finds] = {}
        self.parts: set[int] = set()
        self._folder = folder
        self._root = bus_data_folder(folder)
        self._key = key
        self._content = content
        self._bodies: dict[int, ContentMatch] = {}
        self._counts_files = next(iter(find_stores(self._root).values()), folder) == folder  # all workers find them
        self._counted: set[tuple[str, str]] = set()

    def steps(self) -> Iterator[None]:
        """Searches the tables, bodies and files, and yields after each small step. Each step blocks. Raises StoreError,
        sqlite3.Error and OSError.
        """
        with closing(connect_read_only(self._folder / DATABASE_NAME)) as db:
            for table in _list_tables(db):
                for rows in _read_chunks(db, table):
                    for row, column in self._find_cells(table, rows):
                        self._add_row(db, table, row, column, ContentMatch.FOUND)
                    if table == "body":
                        self._search_bodies(rows)
                    if table == "draft":
                        for row in rows:
                            self._add_row(db, table, row, "content", search_draft(self._content, row))
                    yield
            yield from self._search_body_files()
            yield from self._add_bodies(db)
        yield from self._search_files()

    def search_tests(self, tests: Path) -> Iterator[None]:
        """Searches the folder in which the workbench and `esb new map` keep their samples, and yields after each
        file.
        """
        for name, folders, files in os.walk(tests, onerror=partial(self._add_unreadable, tests=tests)):
            folders[:] = [item for item in folders if item not in _CACHES]
            for path in (Path(name, item) for item in (*folders, *files)):
                if path.is_file():
                    self._search_file(path, tests=tests)
                elif path.is_symlink():
                    self._add_file(path, ContentMatch.UNREADABLE, tests)
                yield

    def _find_cells(self, table: str, rows: Sequence[Row]) -> Iterator[tuple[Row, str]]:
        """Yields each row and column of a database table that contains the sought value.

        A quick test rules out most chunks of rows, and most rows of the others.
        """
        cells = [_cells(table, row, self._key) for row in rows]
        if self._content.may_be_in([cell for some in cells for cell in some.values()]):
            for row, some in zip(rows, cells, strict=True):
                if self._content.may_be_in(list(some.values())):
                    searched = _without_positions(some) if table == "message" else some
                    yield from ((row, name) for name, cell in searched.items() if self._content.is_in_cell(cell))

    def _search_bodies(self, rows: Sequence[Row]) -> None:
        bodies = {row["id"]: row["data"] for row in rows if row["data"]}
        may_have = self._content.may_be_in(list(bodies.values()))
        for number, data in bodies.items():
            if not (may_have or is_binary(data)):
                continue
            result = self._content.search(iter((data,)))
            if result:
                self._bodies[number] = result

    def _search_body_files(self) -> Iterator[None]:
        """Searches the files of large bodies. It lists their folder, which also has the files that no row names."""
        for path in (self._folder / BODIES_FOLDER).iterdir():
            name = path.name.removesuffix(ENCRYPTED_SUFFIX)
            if not name.isdecimal():
                self._search_file(path)
                continue
            try:
                result = self._content.search(body_file_of(self._folder, name).pieces())
            except FileNotFoundError:  # it was pruned just now
                continue
            except OSError, EsbError:
                result = ContentMatch.UNREADABLE
            if result:
                self._bodies[int(name)] = result
            yield

    def _add_bodies(self, db: sqlite3.Connection) -> Iterator[None]:
        """Finds the messages to which the matching bodies belong, by scanning the tables: no index leads from a body to
        its message.
        """
        unowned = set(self._bodies)
        if not unowned:
            return
        for table, columns in _BODY_OWNERS.items():
            for rows in _read_chunks(db, table, columns):
                for row, number in ((row, row[name]) for row in rows for name in columns):
                    if number in self._bodies:
                        unowned.discard(number)
                        self._add_row(db, table, row, "body", self._bodies[number])
                yield
        for number in unowned:
            is_stored = db.execute("SELECT 1 FROM body WHERE id = ?", (number,)).fetchone()
            file = body_file_of(self._folder, str(number))
            if is_stored or file.plain_path.exists() or file.encrypted_path.exists():
                self._add("store" if ContentMatch.FOUND in self._bodies[number] else "binary", "body", "body.data")

    def _add_row(self, db: sqlite3.Connection, table: str, row: Row, column: str, result: ContentMatch) -> None:
        """Records that a database row has or may have the sought value, under its message's route or else its table.

        A binary body of a message with the key is judged by that key.
        """
        owner = _find_owner(db, table, row)
        if table == "draft" and result:
            kind, name = ("store", table) if ContentMatch.FOUND in result else ("other-drafts", "")
            self._add(kind, name, f"{table}.{column}", describe_draft(row))
        elif ContentMatch.FOUND in result:
            place = ("store", table, "") if owner is None else ("route", owner[2], owner[1])
            self._add(place[0], place[1], f"{table}.{column}", place[2])
            if owner is not None and read_rows(db, owner[0]) is not None:
                self.parts.add(owner[0])
        elif owner and not any(self._key in unpack_keys(keys) for (keys,) in db.execute(_RELATED_KEYS, owner[:1])):
            self._add("binary", owner[2], f"{table}.{column}", owner[1])

    def _search_files(self) -> Iterator[None]:
        """Searches the files of the data folder, except those of the stores in use, which their workers search."""
        stores = {self._folder, *find_stores(self._root).values()}
        for name, folders, files in os.walk(self._root, onerror=self._add_unreadable):
            folder = Path(name)
            known = (*_OF_STORE,) * (folder in stores) + _WITHOUT_CONTENT * self._is_own_folder(folder, files)
            folders[:] = [item for item in folders if item not in known]
            for link in filter(Path.is_symlink, map(folder.joinpath, folders)):
                if link not in stores and not link.resolve().is_relative_to(self._root.resolve()):
                    self._add_file(link, ContentMatch.UNREADABLE)  # it may lead to any part of the disk
            for path in (folder / item for item in files if item not in known):
                if path.name == DATABASE_NAME:
                    yield from self._search_other_store(path)
                elif path.is_file() and path.name not in _OF_STORE:
                    self._search_file(path)
                yield

    def _is_own_folder(self, folder: Path, files: Sequence[str]) -> bool:
        return folder in (self._root, self._root / "workers") or DATABASE_NAME in files

    def _search_other_store(self, file: Path) -> Iterator[None]:
        """Searches a retired store or a copy. Its free pages and its WAL have deleted rows, so its bytes are searched
        too.
        """
        for path in (file, file.with_name(f"{file.name}-wal")):
            self._search_file(path, ignored=ContentMatch.UNREADABLE)
        try:
            with closing(connect_read_only(file)) as db:
                for table in _list_tables(db):
                    for rows in _read_chunks(db, table):
                        bodies = [row["data"] for row in rows if table == "body" and row["data"]]
                        if any(self._find_cells(table, rows)) or any(map(self._content.is_in_cell, bodies)):
                            self._add_file(file, ContentMatch.FOUND)
                        if table == "draft":
                            for row in rows:
                                self._add_file(file, search_draft(self._content, row))
                        yield
        except EsbError, sqlite3.Error:
            self._add_file(file, ContentMatch.UNREADABLE)

    def _search_file(self, path: Path, ignored: ContentMatch = ContentMatch.NOTHING, tests: Path | None = None) -> None:
        try:
            is_named = self._content.is_in(os.fsencode(path.relative_to(tests or self._root))) and path.exists()
            result = ContentMatch.FOUND if is_named else search_file(self._content, path) & ~ignored
        except FileNotFoundError:
            return
        except OSError, EsbError:
            result = ContentMatch.UNREADABLE
        self._add_file(path, result, tests)

    def _add_unreadable(self, error: OSError, tests: Path | None = None) -> None:
        if not isinstance(error, (FileNotFoundError, NotADirectoryError)):
            self._add_file(Path(error.filename), ContentMatch.UNREADABLE, tests)

    def _add_file(self, path: Path, result: ContentMatch, tests: Path | None = None) -> None:
        """Records a file that has the value or cannot be searched.

        The file is in the folder `tests`, or else in the data folder.
        """
        if result:
            kind, base = ("files", self._root) if tests is None else ("tests", tests.parent)
            name = os.fsencode(path.relative_to(base)).decode(errors="replace")
            self._add(kind if ContentMatch.FOUND in result else f"other-{kind}", "", "", name)

    def _add(self, kind: str, name: str, column: str, example: str = "") -> None:
        finds = self.places.setdefault((kind, name), Finds())
        finds.columns.update(filter(None, [column]))
        if not example or (kind, example) not in self._counted:
            self._counted.add((kind, example))
            finds.count += self._counts_files or kind not in _OF_ALL_WORKERS
            finds.examples += [example] if example and len(finds.examples) < MAX_EXAMPLES else []


def _list_tables(db: sqlite3.Connection) -> list[str]:
    return [name for (name,) in db.execute("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name")]


def _read_chunks(db: sqlite3.Connection, table: str, columns: Sequence[str] = ("*",)) -> Iterator[list[Row]]:
    """Yields the decrypted rows of a table in chunks, in the order of their primary key. Each chunk is a query of its
    own.
    """
    described = db.execute("SELECT name, pk FROM pragma_table_info(?)", (table,)).fetchall()
    key = [name for name, place in sorted(described, key=lambda item: item[1]) if place] or ["rowid"]
    names = [*key, *([name for name, _ in described] if "*" in columns else columns)]
    order = ", ".join(f'"{name}"' for name in key)
    cipher = cipher_of(db)
    select = "SELECT {} FROM {}".format(", ".join(f'"{name}"' for name in names), f'"{table}"')
    condition = ""
    last = ()
    while found := read_stored(db, f"{select} {condition} ORDER BY {order} LIMIT {ROWS_PER_STEP}", last):
        condition = f"WHERE ({order}) > ({', '.join('?' * len(key))})"
        last = found[-1][: len(key)]
        rows = [dict(zip(names, cells, strict=True)) for cells in found]
        if cipher.is_on:
            for row in rows:
                if table in KEY_TABLES:
                    row["scope"], row["key"] = open_name(cipher, (row["scope"], row["key"]))
                row.update({name: open_cell(cipher, cell) for name, cell in row.items()})
        yield rows


def _cells(table: str, row: Row, key: str) -> dict[str, bytes]:
    """Returns the cells of a database row that are searched: its texts and bytes.

    Its numbers are the bus's own, and the content of a body is searched apart. The caller is labelled with `key`,
    because a short value may be a caller's name too.
    """
    row = {**row, "caller": f"{key}: {row['caller']}"} if row.get("caller") else row
    cells = {
        name: cell.encode() if type(cell) is str else cell
        for name, cell in row.items()
        if cell and type(cell) in (str, bytes)
    }
    return {name: cell for name, cell in cells.items() if name not in ("data", "file")} if table == "body" else cells


def _without_positions(cells: dict[str, bytes]) -> dict[str, bytes]:
    """Returns the cells of a message without the positions in its decision log. A damaged log is searched whole.

    In a long file, some row has each short key as its line.
    """
    try:
        decisions = msgspec.msgpack.decode(cells.get("trace", b""), type=dict[str, msgspec.Raw])
    except msgspec.DecodeError:
        return cells
    others = {name: value for name, value in decisions.items() if name not in _POSITIONS}
    return {**cells, "trace": msgspec.msgpack.encode(others)}


def _find_owner(db: sqlite3.Connection, table: str, row: Row) -> tuple[int, str, str] | None:
    """Row, id and route of the message that a row belongs to."""
    owner_tables = (table,) if table in _OWNERS else _OWNERS
    for name in owner_tables:
        number = row.get("id" if table == name else name)
        if type(number) is int:
            owner: tuple[int, str, str] | None = db.execute(_OWNERS[name], (number,)).fetchone()
            return owner
    return None


def search_draft(content: ContentSearch, row: Mapping[str, Any]) -> ContentMatch:
    """Searches the files of a draft, which are Base64, or the cells of a table behind the names of their columns."""
    if row["kind"] == "config":
        draft = msgspec.json.decode(row["content"], type=ConfigDraft)
        return content.search_all({*draft.files.values(), *draft.created.values()})
    if row["kind"] == "table" and row["content"]:
        table = msgspec.msgpack.decode(row["content"])
        pairs = (zip(table["columns"], cells, strict=False) for _, cells in (*table["base"], *table["rows"]))
        text = "\n".join(f"{column}: {cell}" for some in pairs for column, cell in some)
        return ContentMatch.FOUND if content.is_in(text.encode()) else ContentMatch.NOTHING
    return ContentMatch.NOTHING


def describe_draft(row: Mapping[str, Any]) -> str:
    """The id of a draft, with the people who can discard it."""
    if row["kind"] == "config":
        return f"{row['id']} by {msgspec.json.decode(row['about'], type=ConfigDraft).author}"
    if row["kind"] == "table":
        return f"{row['id']} by {' and '.join(msgspec.msgpack.decode(row['about'])['authors'])}"
    return str(row["id"])


def search_file(content: ContentSearch, path: Path) -> ContentMatch:
    """Searches a file of any kind for the sought value, and decrypts the file if necessary.

    Raises OSError, and EsbError when it cannot be decrypted.
    """
    if path.parent.name == DEAD_FRAMES_FOLDER:
        frame = FrameCipher(find_cipher(path)).open(read_sealed(path))
        return content.search_cell(frame.data) if frame.is_whole else ContentMatch.UNREADABLE
    if is_sealed_file(path) or path.match(f"{STORED_FOLDER}/*.table") or path.match(f"{EDITS_FOLDER}/*.edits"):
        return ContentMatch.FOUND if content.is_in_cell(read_sealed(path)) else ContentMatch.NOTHING
    if path.match(f"{BODIES_FOLDER}/*{ENCRYPTED_SUFFIX}"):
        return content.search(body_file_of(path.parent.parent, path.name.removesuffix(ENCRYPTED_SUFFIX)).pieces())
    with path.open("rb") as file:
        return content.search(pieces_of(file))
