"""Reads the parameters of a procedure from the catalogue of a database behind ODBC."""

from collections.abc import Sequence
from datetime import date, datetime, time
from decimal import Decimal
from itertools import repeat
from typing import Any, Final

from esb_plugins.adapters.sql.columns import Column, encoding_of
from esb_plugins.adapters.sql.dialects import MARIADB_ARGUMENTS
from esb_plugins.adapters.sql.drivers import postgresql_types
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect
from msgspec import Struct
from msgspec.structs import replace

_TYPES_BY_NAME: Final[dict[str, type]] = {
    **dict.fromkeys(("char", "varchar", "nchar", "nvarchar", "text", "ntext", "xml", "uniqueidentifier"), str),
    **dict.fromkeys(("tinytext", "mediumtext", "longtext", "enum", "uuid", "inet4", "inet6"), str),
    **dict.fromkeys(("tinyint", "smallint", "mediumint", "int", "bigint", "year"), int),
    **dict.fromkeys(("decimal", "numeric", "money", "smallmoney"), Decimal),
    **dict.fromkeys(("real", "float", "double"), float),
    **dict.fromkeys(("datetime", "datetime2", "smalldatetime", "timestamp"), datetime),
    **dict.fromkeys(("binary", "varbinary", "image", "blob", "tinyblob", "mediumblob", "longblob"), bytes),
    "date": date,
    "time": time,
}
_TYPES_BY_CODE: Final[dict[int, type]] = {
    **dict.fromkeys((1, 12, -1, -8, -9, -10, -11), str),
    **dict.fromkeys((4, 5, -5, -6), int),
    **dict.fromkeys((2, 3), Decimal),
    **dict.fromkeys((6, 7, 8), float),
    **dict.fromkeys((-2, -3, -4), bytes),
    **dict.fromkeys((9, 91), date),
    **dict.fromkeys((10, 92), time),
    **dict.fromkeys((11, 93), datetime),
    -7: bool,
}
"""The SQL data types of ODBC, as sql.h and sqlext.h number them."""
_RESULT_COLUMN: Final = 3
_RETURN_VALUE: Final = 5
_OUTPUTS: Final = (2, 4)
"""SQL_PARAM_INPUT_OUTPUT and SQL_PARAM_OUTPUT."""

_OF_SQL_SERVER: Final = """SELECT name, TYPE_NAME(system_type_id), max_length, precision, scale, is_output,
CAST(COLLATIONPROPERTY(CAST(DATABASEPROPERTYEX({database}, 'Collation') AS nvarchar(128)), 'CodePage') AS int)
FROM {catalog}sys.parameters WHERE object_id = OBJECT_ID(?) AND parameter_id > 0 ORDER BY parameter_id"""
_NARROW: Final = ("char", "varchar")
_WIDE: Final = ("nchar", "nvarchar")
_BYTES: Final = ("binary", "varbinary")
_UNLIMITED: Final = -1


class Argument(Struct, frozen=True, kw_only=True):
    """A parameter of a procedure as a catalogue declares it. pyodbc gives its values as `value_type`.

    `encoding`, `max_bytes` and `output_type` are those of `Column`.
    """

    name: str
    type_name: str
    value_type: type | None
    length: int | None
    scale: int | None
    encoding: str | None = None
    max_bytes: int | None = None
    output_type: str | None = None

    @property
    def description(self) -> Sequence[Any]:
        """The entry that `cursor.description` has for a column of this type."""
        return self.name, self.value_type, None, self.length, None, self.scale

    def with_limits(self, column: Column) -> Column:
        """Adds the limits at which a parameter cuts a text, also those that a column enforces by itself."""
        if column.kind == "text":
            column = replace(column, length=self.length, encoding=self.encoding)
        return replace(column, max_bytes=self.max_bytes, output_type=self.output_type)


def read_of_sql_server(cursor: Any, path: Sequence[str], dialect: Dialect) -> list[Argument]:
    """Reads sys.parameters of the database that has the procedure. Its ID means another object in each database."""
    database = path[-3:-2]
    sql = _OF_SQL_SERVER.format(
        database="?" if database else "DB_NAME()", catalog="".join(f"{dialect.name(name)}." for name in database)
    )
    name = ".".join(part and dialect.name(part) for part in path)
    return [_of_sql_server(*row) for row in cursor.execute(sql, [*database, name]).fetchall()]


def _of_sql_server(
    name: str, type_name: str | None, size: int, precision: int, scale: int, is_output: bool, code_page: int | None
) -> Argument:
    """Describes a row of sys.parameters. The server cuts a text at `size` bytes, and raises no error."""
    type_name = type_name or ""  # a type of the CLR
    if type_name == "timestamp":  # the catalogue's name for a rowversion, which is no time
        type_name = "binary"
    is_limited = type_name in (*_NARROW, *_WIDE, *_BYTES) and size != _UNLIMITED
    length = size // 2 if type_name in _WIDE else size
    encoding = None
    if type_name in _WIDE:
        encoding = "utf-16-le"
    elif type_name in (*_NARROW, "text"):
        encoding = encoding_of(code_page)
    declared = type_name
    if type_name in (*_NARROW, *_WIDE, *_BYTES):
        declared += f"({length if is_limited else 'max'})"
    elif type_name in ("decimal", "numeric"):
        declared += f"({precision}, {scale})"
    elif type_name in ("datetime2", "datetimeoffset", "time"):
        declared += f"({scale})"
    return Argument(
        name=name,
        type_name=type_name,
        value_type=bool if type_name == "bit" else _TYPES_BY_NAME.get(type_name),
        length=length if is_limited else None,
        scale=scale,
        encoding=encoding,
        max_bytes=size if is_limited else None,
        output_type=declared if is_output else None,
    )


def read_of_mariadb(cursor: Any, path: Sequence[str]) -> list[Argument]:
    """Reads information_schema.parameters, which has the whole type that a variable for an output needs."""
    found = cursor.execute(MARIADB_ARGUMENTS.replace(PARAMETER, "?"), ["", *path][-2:]).fetchall()
    return [
        Argument(
            name=name,
            type_name="real" if type_name == "float" else type_name,  # it has 32 bits
            value_type=_TYPES_BY_NAME.get(type_name),
            length=length,
            scale=scale,
            output_type=output_type,
        )
        for output_type, name, type_name, _, scale, length in found
    ]


def read_of_postgresql(cursor: Any, procedure: str) -> list[Column]:
    """Reads pg_proc. `{CALL}` may also name a function, whose call has no place for its outputs."""
    found = cursor.execute(postgresql_types.PROCEDURES.replace(PARAMETER, "?"), [procedure]).fetchall()
    if not found:
        return []
    ((number, modes, is_procedure),) = found
    parts = cursor.execute(postgresql_types.ARGUMENTS.replace(PARAMETER, "?"), [number]).fetchall()
    return [
        replace(described.column, output_type=described.declared if mode in "ob" else None)
        for described, mode in zip(postgresql_types.describe(parts), modes or repeat("i"), strict=False)
        if is_procedure or mode not in "ot"
    ]


def read_by_driver(cursor: Any, path: Sequence[str], encoding: str | None) -> list[Argument]:
    """Asks SQLProcedureColumns, which each driver has. Returns nothing if several procedures have that name."""
    names = dict(zip(("procedure", "schema", "catalog"), reversed(path), strict=False))
    found = []
    owners = set()
    for row in cursor.procedureColumns(**names).fetchall():
        catalog, schema, procedure, name, direction, code, type_name, size, _, scale, *_ = row
        is_same = procedure.partition(";")[0].lower() == path[-1].lower()  # `_` in the name is a wildcard
        if is_same and direction not in (_RESULT_COLUMN, _RETURN_VALUE):
            owners.add((catalog, schema, procedure))
            argument = Argument(
                name=name,
                type_name=type_name,
                value_type=_TYPES_BY_CODE.get(code),
                length=size or None,
                scale=scale,
                encoding=None if type_name.lower().startswith("n") else encoding,
                output_type=type_name if direction in _OUTPUTS else None,
            )
            found.append(argument)
    is_overloaded = len({argument.name for argument in found}) < len(found)
    return [] if len(owners) > 1 or is_overloaded else found
