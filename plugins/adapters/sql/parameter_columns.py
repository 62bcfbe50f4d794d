"""Finds the column by which each parameter of a statement is checked, and the parameters that must not be NULL."""

from collections.abc import Awaitable, Mapping, Sequence
from typing import Final

from esb_plugins.adapters.sql.address import Kind, parse_address
from esb_plugins.adapters.sql.columns import TIME_KINDS, Column, encoding_of
from esb_plugins.adapters.sql.database import ConnectionLost, Database
from esb_plugins.adapters.sql.list_parameters import find_comparisons
from esb_plugins.adapters.sql.moments import MICROSECOND_DIGITS
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.parameter_places import ArgumentPlace, ColumnPlace, Place, Use, find_uses
from esb_plugins.adapters.sql.statement_columns import comparisons_of, key_parameters, text_parameters
from esb_plugins.adapters.sql.statement_nodes import DeclaredType
from esb_plugins.adapters.sql.statements import Dialect, words_of
from esb_plugins.adapters.sql.table_changes import ask_about
from msgspec import Struct
from msgspec.structs import replace

from esb import DatabaseZones, Unauthorized, Unavailable

_NUMBERS: Final = frozenset(("exact", "double", "float32", "float64", "finite"))
CAST_LENGTH: Final = 30
"""The length of a text type without a size in a cast of T-SQL. A variable has the length 1."""
_WHOLE: Final = ("int", "integer", "bigint", "smallint", "tinyint", "int2", "int4", "int8", "pls_integer", "signed")
_DECIMAL: Final = ("decimal", "dec", "numeric", "number")
_WITH_CODE_PAGE: Final = ("varchar", "char", "character", "character varying")
_WITH_LENGTH: Final = (*_WITH_CODE_PAGE, "nvarchar", "nchar", "varchar2", "nvarchar2")
_COMMON: Final = {
    **dict.fromkeys(_WHOLE, Column("", "exact", 0)),
    **dict.fromkeys(_DECIMAL, Column("", "exact")),
    **dict.fromkeys((*_WITH_LENGTH, "text", "clob"), Column("", "text")),
    **dict.fromkeys(("float", "double", "double precision"), Column("", "float64")),
    "date": Column("", "date"),
    "time": Column("", "time", MICROSECOND_DIGITS),
    "datetime": Column("", "local", 0),
    "timestamp": Column("", "local", MICROSECOND_DIGITS),
}
_OF_LANGUAGE: Final = {
    "T-SQL": {
        **dict.fromkeys(_DECIMAL, Column("", "exact", 0)),
        **dict.fromkeys(("money", "smallmoney"), Column("", "exact", 4)),
        "bit": Column("", "boolean"),
        "real": Column("", "float32"),
        "datetime": Column("", "local", 3, step_s=1 / 300),
        "smalldatetime": Column("", "local", 0, step_s=60.0),
        "datetime2": Column("", "local", 7),
        "datetimeoffset": Column("", "zoned", 7),
        "uniqueidentifier": Column("", "text", length=36, lacks_empty=True),
        "sysname": Column("", "text", length=128),
        "xml": Column("", "text", lacks_empty=True),
    },
    "PL/SQL": {"date": Column("", "local", 0)},
}


class ParameterColumns(Struct, frozen=True):
    """The columns, variables and arguments by which the parameters of a statement are checked, by their numbers.

    `first` is the one that gets the parameter itself, and so decides how it is bound. The `further` ones get it later.
    The `unchecked` parameters go into a value or a place whose type is not known.
    """

    first: dict[int, Column]
    further: list[tuple[int, Column]]
    unchecked: set[int]


async def read_parameter_columns(
    options: SqlTarget, database: Database, sql: str, zones: DatabaseZones
) -> ParameterColumns:
    """Finds the columns that the statement stores each parameter in, or compares it with if the database could take
    the value for another.
    """
    kind = parse_address(options.sql).kind
    catalogue = _Catalogue(database)
    first: dict[int, Column] = {}
    further = []
    unchecked = set()
    joined = []
    for use in find_uses(sql, kind, database.dialect.fold):
        found = await catalogue.find_column(use.place)
        column = None if found is None else _for_parameter(found, use)
        if column is not None and use.number in first:
            further.append((use.number, column))
        elif column is not None:
            first[use.number] = column
        elif not _is_checked_elsewhere(use.place, kind):
            unchecked.add(use.number)
            result = found or await catalogue.find_column(use.joined_into)
            if result is not None and result.kind == "text":
                joined.append(use.number)
    if kind in ("mariadb", "odbc"):  # PostgreSQL names the type of each parameter, and SQLite has none for times
        texts = dict.fromkeys([*joined, *text_parameters(sql)], Column(""))
        first = texts | await _compared_columns(database, sql, kind, zones) | first
    return ParameterColumns(first, further, unchecked)


def _is_checked_elsewhere(place: Place | None, kind: Kind) -> bool:
    """Whether an unknown place does no harm: a column follows a cast, and PostgreSQL reports the types of arguments."""
    if isinstance(place, DeclaredType):
        return not place.is_variable
    return isinstance(place, ArgumentPlace) and kind == "postgresql"


def find_needed_parameters(sql: str, kind: Kind, columns: Mapping[int, Column]) -> list[int]:
    """Finds the numbers of the parameters with which NULL would do harm without an error.

    A comparison with NULL finds no row, and a sum with it erases the old value. A statement with OR may provide for it.
    """
    added = [use.number for use in find_uses(sql, kind) if use.is_added]
    comparisons = [] if _has_alternatives(sql, kind) else find_comparisons(sql, kind)
    compared = [item.number for item in comparisons if item.sign == "BETWEEN" or (item.is_plain and item.sign != "<=>")]
    key = key_parameters(sql, kind, {number: column.name for number, column in columns.items()})
    return [*(key or ()), *added, *compared]


def _has_alternatives(sql: str, kind: Kind) -> bool:
    return "OR" in words_of(sql, kind)


async def _if_visible[T](columns: Awaitable[Sequence[T]]) -> Sequence[T]:
    """Awaits a query for columns, and returns none if the database refuses it."""
    try:
        return await columns
    except ConnectionLost:
        raise
    except Unavailable, Unauthorized:  # a statement may write to a table that its user cannot read
        return ()


async def _compared_columns(database: Database, sql: str, kind: Kind, zones: DatabaseZones) -> dict[int, Column]:
    """Finds the parameters that a statement compares with a column of times or of text, and in MariaDB of numbers.

    A time must not go out as text, which the database reads by the language or the present offset of the session. A
    text must not be taken for a time. With OR a search may compare one value with a number and with a name, so it need
    not be a number.
    """
    tables, compared = comparisons_of(sql, database.dialect.fold)
    if not compared:
        return {}
    columns = [column for table in tables for column in await _if_visible(database.columns(table))]
    typed_times = TIME_KINDS
    if database.dialect.converts_loosely:  # MariaDB reads ISO 8601, and needs only the offset for a TIMESTAMP
        typed_times = frozenset(["instant"] if zones.is_named else [])
    found = {}
    for number, name in compared.items():
        named = [column for column in columns if column.name.lower() == name]
        kinds = {column.kind for column in named}
        if len(kinds) == 1 and kinds <= typed_times:
            time_kind = "compared date" if kinds == {"date"} else named[0].kind
            found[number] = Column(name, time_kind, is_compared_in_steps=named[0].has_narrow_cast)
        elif kinds == {"text"}:
            found[number] = Column(name)
        elif kinds and kinds <= _NUMBERS and database.dialect.converts_loosely and not _has_alternatives(sql, kind):
            found[number] = Column(name, "exact")
    return found


class _Catalogue:
    """Finds the column for each place of a statement. It reads each table and each procedure once."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._tables: dict[str, Sequence[Column]] = {}
        self._procedures: dict[str, Sequence[Column]] = {}

    async def find_column(self, place: Place | None) -> Column | None:
        match place:
            case ColumnPlace():
                return await self._column_of_table(place)
            case ArgumentPlace(procedure, key):
                if procedure not in self._procedures:
                    self._procedures[procedure] = await _if_visible(self._database.arguments(procedure))
                return _find(self._procedures[procedure], key)
            case DeclaredType():
                return await self._column_of_type(place)
            case None:
                return None

    async def _column_of_table(self, place: ColumnPlace) -> Column | None:
        for table in place.tables:
            if table not in self._tables:
                self._tables[table] = await _if_visible(self._database.columns(table))
            columns = self._tables[table]
            query = self._database.dialect.given_columns
            if query and 0 < place.count < len(columns):
                given = {name for (name,) in await _if_visible(ask_about(self._database, query, table))}
                columns = [column for column in columns if column.name in given]
                if len(columns) != place.count:
                    return None
            column = _find(columns, place.key)
            if column is not None:
                return column
        return None

    async def _column_of_type(self, declared: DeclaredType) -> Column | None:
        dialect = self._database.dialect
        column = column_of_type(declared, dialect)
        if column is None or not (_has_code_page(declared) and dialect.code_page):
            return column
        found = await _if_visible(self._read_code_page())
        return replace(column, encoding=encoding_of(found[0]), max_bytes=column.length) if found else column

    async def _read_code_page(self) -> Sequence[object]:
        rows = await self._database.fetch(self._database.dialect.code_page, (), 1)
        return [row[0] for row in rows.values]


def _find(columns: Sequence[Column], key: str | int) -> Column | None:
    """Finds a column by its position, or by its name: in the same letter case if there is one, else in any."""
    if isinstance(key, int):
        return columns[key] if key < len(columns) else None
    alike = [column for column in columns if column.name.lower().lstrip("@") == key.lower().lstrip("@")]
    return next((column for column in alike if column.name == key), alike[0] if alike else None)


def _for_parameter(column: Column, use: Use) -> Column | None:
    """Returns the rules of a column that hold for a parameter. A part of a sum need only keep the digits."""
    if not use.is_added:
        is_raw = column.kind == "binary" and not isinstance(use.place, ArgumentPlace)
        return Column(column.name, "raw") if is_raw else replace(column, replaces=())
    if column.kind in ("exact", "double"):
        return Column(column.name, column.kind, column.scale)
    return Column(column.name, "exact") if column.kind in _NUMBERS else None


def _has_code_page(declared: DeclaredType) -> bool:
    """Whether SQL Server keeps a text of this type in the code page of the database."""
    return declared.name in _WITH_CODE_PAGE


def column_of_type(declared: DeclaredType, dialect: Dialect) -> Column | None:
    """Returns the column by which a value for this type is checked, or None for a type that is not known."""
    column = _OF_LANGUAGE.get(dialect.language, {}).get(declared.name) or _COMMON.get(declared.name)
    if column is None:
        return None
    sizes = [int(size) for size in declared.sizes if size.isdecimal()]
    if declared.name in _WITH_LENGTH and not declared.sizes and dialect.language == "T-SQL":
        sizes = [1 if declared.is_variable else CAST_LENGTH]
    if not sizes:
        return column
    if declared.name in ("nvarchar", "nchar") and dialect.language == "T-SQL":  # an emoji counts twice
        return replace(column, length=sizes[0], encoding="utf-16-le", max_bytes=2 * sizes[0])
    if declared.name in _WITH_LENGTH:
        return replace(column, length=sizes[0])
    if declared.name in _DECIMAL:
        return replace(column, scale=sizes[1] if len(sizes) > 1 else 0)
    return replace(column, scale=sizes[0]) if column.kind in ("time", "local", "zoned") else column
