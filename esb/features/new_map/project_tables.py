"""Reads the tables in the folder `lookups` of a project, as the lookups that a map can use."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain, count, permutations
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from esb.config.sections.files.config_files import QUERY_RESULT_SUFFIX
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER, CsvFile
from esb.config.sections.tables.lookups import LookupOptions
from esb.config.toml.diagnostics import Diagnostics, SourceMap
from esb.config.toml.writer import format_value
from esb.errors import EsbError
from esb.features.new_map.values import text_of
from esb.message.values.value_rules import key_of
from esb.plugin.option_types import decode_option

MAX_TABLE_BYTES: Final = 10_000_000
MAX_TABLE_COLUMNS: Final = 100
_MAX_NAME_CHARS: Final = 44
_FILE_OPTIONS: Final = ("delimiter", "encoding", "sheet", "range", "decimal", "types")


class _UnreadTable(Exception):
    """A file cannot be a lookup. The text is the reason."""


class TableFile:
    """The parsed rows of one table file of the project, read with a lookup's `options`. Raises _UnreadTable."""

    def __init__(self, name: str, data: bytes, options: Mapping[str, Any]) -> None:
        if len(data) > MAX_TABLE_BYTES:
            raise _UnreadTable(f"it has over {MAX_TABLE_BYTES // 1_000_000} MB")
        self.name: Final = name
        self.data: Final = data
        self.options: Final = {key: options[key] for key in _FILE_OPTIONS if key in options}
        diagnostics = Diagnostics(SourceMap())
        try:
            file = self._read(options.get("key", ()), diagnostics)
        except (EsbError, ImportError, msgspec.ValidationError) as error:
            raise _UnreadTable(str(error)) from error
        if len(file.columns) > MAX_TABLE_COLUMNS:
            raise _UnreadTable(f"it has over {MAX_TABLE_COLUMNS} columns")
        self.columns: Final = file.columns
        self.rows: Final = [file.convert_row(row, self.options.get("types", {})) for row in file.rows]
        if file.has_errors():
            raise _UnreadTable(f"line {diagnostics.problems[0].line}: {diagnostics.problems[0].message}")
        self._indexes: dict[str, Mapping[str, Mapping[str, Any]]] = {}

    def _read(self, key: object, diagnostics: Diagnostics) -> CsvFile:
        form = msgspec.convert({**self.options, "key": key}, LookupOptions, dec_hook=decode_option)
        return CsvFile(Path(self.name), form, diagnostics, form.decimal, form.named_columns, data=self.data)

    @cached_property
    def texts(self) -> Mapping[str, Collection[str]]:
        """The different values of each column, as `key_of` spells them."""
        return {column: {key_of(row[column]) for row in self.rows} for column in self.columns}

    def index(self, column: str) -> Mapping[str, Mapping[str, Any]]:
        """Returns the rows by their value in a column, or {} if a value occurs twice."""
        if column not in self._indexes:
            rows = {text_of(row[column]).strip(): row for row in self.rows}
            by_value = {key_of(text): row for text, row in rows.items()}
            self._indexes[column] = by_value | rows if len(rows) == len(self.rows) else {}
        return self._indexes[column]


class CodeTable(Struct, frozen=True):
    """A lookup that a rule can use: it finds the column `value` of a file by the column `key`.

    With `gives_row` the lookup returns the whole row.
    """

    name: str
    file: TableFile
    key: str
    value: str
    is_declared: bool = False
    gives_row: bool = False

    @property
    def section(self) -> str:
        """The TOML section `[lookup.NAME]` that declares this lookup. A query's rows are read from their file."""
        value = {} if self.gives_row else {"value": self.value}
        options = {"csv": self.file.name, **self.file.options, "key": self.key, **value}
        return f"[lookup.{self.name}]\n" + "".join(f"{key} = {format_value(one)}\n" for key, one in options.items())

    def find(self, key: Any) -> Any:
        """Returns the value for a key. Raises ValueError if no row has the key."""
        rows = self.file.index(self.key)
        if (row := rows.get(text_of(key).strip()) or rows.get(key_of(key))) is None:
            raise ValueError(key)
        return row[self.value]


class ProjectTables(Struct, frozen=True):
    """The lookups that a suggestion may use. `unread` has a sentence for each file that cannot be used."""

    tables: Sequence[CodeTable] = ()
    unread: Sequence[str] = ()


NO_TABLES: Final = ProjectTables()


def read_tables(folder: Path, lookups: Mapping[str, Any], unsaved: Mapping[str, str] = {}) -> ProjectTables:
    """Reads the project's table files, and returns all lookups that they allow.

    These are the declared `lookups` with one key, and a lookup for each other pair of columns. `folder` is that of the
    configuration. `unsaved` are texts that replace files, by their names.
    """
    declared = {name: options for name, options in lookups.items() if isinstance(options, Mapping)}
    paths = (path for path in (folder / LOOKUPS_FOLDER).glob("[!.~]*") if path.is_file())
    tables = list[CodeTable]()
    unread = []
    taken = set(lookups)
    for name in sorted({*unsaved, *(path.name for path in paths)}):
        own = {one: keys for one, keys in declared.items() if keys.get("csv", one + QUERY_RESULT_SUFFIX) == name}
        is_free = name.lower().endswith((".csv", ".tsv", ".xlsx")) and not name.endswith(QUERY_RESULT_SUFFIX)
        if not own and not is_free:
            continue
        try:
            data = unsaved[name].encode() if name in unsaved else _read_start(folder / LOOKUPS_FOLDER / name)
            files = {one: TableFile(name, data, options) for one, options in own.items()}
            file = next(iter(files.values()), None) or TableFile(name, data, {})
        except _UnreadTable as error:
            unread.append(f"{LOOKUPS_FOLDER}/{name} was not tried: {error}")
            continue
        found = [table for one, options in own.items() for table in _list_declared(one, files[one], options)]
        tables += [*found, *(_list_undeclared(file, {(one.key, one.value) for one in found}, taken) if is_free else ())]
    return ProjectTables(tables, unread)


def _read_start(path: Path) -> bytes:
    try:
        with path.open("rb") as stream:
            return stream.read(MAX_TABLE_BYTES + 1)
    except OSError as error:
        raise _UnreadTable(error.strerror) from error


def _list_declared(name: str, file: TableFile, options: Mapping[str, Any]) -> Iterator[CodeTable]:
    keys = options.get("key", ())
    value = options.get("value", "")
    for key in (column for column in file.columns if keys in (column, [column])):
        for column in (column for column in file.columns if column != key and value in ("", column)):
            yield CodeTable(name, file, key, column, is_declared=True, gives_row=not value)


def _list_undeclared(file: TableFile, declared: Collection[tuple[str, str]], taken: set[str]) -> Iterator[CodeTable]:
    """Yields a lookup for each undeclared pair of columns with a unique key, and adds its name to `taken`."""
    for key, value in permutations(file.columns, 2):
        if (key, value) not in declared and file.index(key):
            words = [Path(file.name).stem, *([] if file.columns == (key, value) else [value])]
            words += [] if key == file.columns[0] else ["by", key]
            wish = re.sub(r"[^a-z0-9]+", "-", "-".join(words).lower()).strip("-")[:_MAX_NAME_CHARS] or "codes"
            name = next(one for one in chain([wish], (f"{wish}-{number}" for number in count(2))) if one not in taken)
            taken.add(name)
            yield CodeTable(name, file, key, value)
