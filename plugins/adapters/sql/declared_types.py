"""Gives the column for the type of a variable or a cast. Both cut and round without an error. Pure functions."""

from typing import Final

from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.moments import MICROSECOND_DIGITS
from esb_plugins.adapters.sql.statement_nodes import DeclaredType
from esb_plugins.adapters.sql.statements import Dialect
from msgspec.structs import replace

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


def has_code_page(declared: DeclaredType) -> bool:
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
