"""Describes the columns and parameters of PostgreSQL by its catalogue. Pure functions.

A domain, an array, a range and a record are followed down to their simple types, so that a part is checked like a
column of its type.
"""

import re
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Any, Final

from esb_plugins.adapters.sql.columns import Column, Kind
from esb_plugins.adapters.sql.statements import PARAMETER
from msgspec import Struct
from msgspec.structs import replace

_IS_COLUMN: Final = "attnum = abs(attnum) AND NOT attisdropped"
"""Leaves out the system's columns, in a way for which the planner expects few rows. With `attnum > 0` it expects so
many parts of a wide table that it compiles the query, which takes seconds."""
_PARTS: Final = f"""
WITH RECURSIVE part (path, name, id, modifier, is_unique, is_required) AS ({{}}
  UNION ALL
  SELECT path || inside.n, inside.name, inside.id, inside.modifier, 0, 0
  FROM part, LATERAL (SELECT * FROM pg_type WHERE oid = part.id LIMIT 1) AS type, LATERAL (
    SELECT 1, ''::name, typbasetype, typtypmod WHERE typtype = 'd'
    UNION ALL SELECT 1, '', typelem, part.modifier WHERE format_type(part.id, -1) LIKE '%[]'
    UNION ALL SELECT 1, '', rngsubtype, -1 FROM pg_range WHERE rngtypid = part.id
    UNION ALL SELECT 1, '', rngtypid, -1 FROM pg_range
      WHERE typtype = 'm' AND to_jsonb(pg_range) ->> 'rngmultitypid' = part.id::text
    UNION ALL SELECT attnum, attname, atttypid, atttypmod FROM pg_attribute
      WHERE attrelid = typrelid AND {_IS_COLUMN}
  ) AS inside (n, name, id, modifier))
SELECT cardinality(path), name::text, typtype::text, format_type(id, -1), format_type(id, modifier),
  is_unique, is_required, 1234567::money::text,
  (typcategory = 'S' OR EXISTS (SELECT FROM pg_enum WHERE enumtypid = id AND enumlabel = ''))::int
FROM part JOIN pg_type ON oid = id ORDER BY path"""
"""Each type is followed by its parts. An old server has no `rngmultitypid`."""
COLUMNS: Final = _PARTS.format(f"""
  SELECT ARRAY[attnum::int], attname, atttypid, atttypmod,
    EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisunique AND indisvalid AND indnatts = 1
      AND indkey[0] = attnum AND indpred IS NULL)::int,
    (attnotnull AND NOT atthasdef AND attidentity = '')::int
  FROM pg_attribute WHERE attrelid = {PARAMETER}::text::regclass AND {_IS_COLUMN}""")
"""Takes the quoted name of a table."""
PARAMETERS: Final = _PARTS.format(f"""
  SELECT ARRAY[n::int], ''::name, id, -1, 0, 0
  FROM unnest((SELECT {PARAMETER}::oid[])) WITH ORDINALITY AS given (id, n)""")
"""Takes a list of the ids of types. The inner SELECT hides their number from the planner."""
PROCEDURES: Final = f"""SELECT oid::bigint, coalesce(array_to_string(proargmodes, ''), ''), (prokind = 'p')::int
FROM pg_proc WHERE oid = to_regproc({PARAMETER}::text)"""
"""Takes the quoted name of a procedure or a function, and gives a letter for the mode of each parameter, or none if all
are inputs. An overloaded name has no row."""
ARGUMENTS: Final = _PARTS.format(f"""
  SELECT ARRAY[n::int], coalesce(proargnames[n], '')::name, id, -1, 0, 0
  FROM pg_proc, unnest(coalesce(proallargtypes, proargtypes::oid[])) WITH ORDINALITY AS given (id, n)
  WHERE oid = {PARAMETER}::bigint::oid""")
"""Takes the id of a procedure. The server keeps no modifier for a parameter."""

SIMPLE_TYPES: Final[dict[str, Column]] = {
    **dict.fromkeys(("smallint", "integer", "bigint"), Column("", "exact", 0)),
    **dict.fromkeys(("oid", "xid", "cid"), Column("", "exact", 0, bounds=range(2**32))),
    **dict.fromkeys(("json", "jsonb"), Column("", "json")),
    **dict.fromkeys(('"bit"', "bit varying"), Column("", "bits")),
    "bpchar": Column("", is_padded=True),
    "character varying": Column(""),
    "xid8": Column("", "exact", 0, bounds=range(2**64)),
    "numeric": Column("", "exact"),
    "real": Column("", "float32"),
    "double precision": Column("", "float64"),
    "money": Column("", "money"),
    "name": Column("", "text", max_bytes=63),
    '"char"': Column("", "text", max_bytes=1),
    "bytea": Column("", "binary"),
    "date": Column("", "date"),
    "time without time zone": Column("", "time"),
    "time with time zone": Column("", "zoned time"),
    "timestamp without time zone": Column("", "local"),
    "timestamp with time zone": Column("", "instant"),
    "interval": Column("", "interval"),
}
"""The types that may change a value when they read it. Any other type can do so only by a modifier."""
_WITH_PARTS: Final[frozendict[str, Kind]] = frozendict({"r": "range", "m": "multirange", "c": "record"})
_MODIFIER: Final = re.compile(r"\((?:\d+,)?(-?\d+)\)")


class Described(Struct, frozen=True):
    """A PostgreSQL column or parameter, with the names of its type.

    `cast` is the type to which the text of a parameter is cast. It is no domain and has no modifier: a cast cuts a
    value that an assignment refuses. `declared` has the modifier.
    """

    column: Column
    cast: str
    declared: str


class _Row(Struct, frozen=True):
    """A row of the catalogue query: one type, at its `depth` within a column's type. `form` is its `typtype`."""

    depth: int
    name: str
    form: str
    type: str
    declared: str
    is_unique: int
    is_required: int
    money: str
    has_empty: int


def describe(rows: Iterable[Sequence[Any]]) -> list[Described]:
    """Builds the description of each column or parameter from the rows of the query `COLUMNS` or `PARAMETERS`."""
    return _level(deque(_Row(*row) for row in rows), 1)


def _level(rows: deque[_Row], depth: int) -> list[Described]:
    """Describes the PostgreSQL types at one depth of nesting, such as the fields of a record.

    It takes their catalogue rows, and those of their nested parts, off the front of the queue.
    """
    found = []
    while rows and rows[0].depth == depth:
        row = rows.popleft()
        type_ = _with_parts(row, _level(rows, depth + 1))
        column = replace(type_.column, name=row.name, is_unique=bool(row.is_unique), is_required=bool(row.is_required))
        found.append(replace(type_, column=column))
    return found


def _with_parts(row: _Row, parts: Sequence[Described]) -> Described:
    """Describes a domain, range, record, array or simple type, given the descriptions of its parts."""
    if row.form == "d":
        return parts[0]
    if row.form in _WITH_PARTS:
        return Described(Column("", _WITH_PARTS[row.form], parts=[part.column for part in parts]), row.type, row.type)
    if not parts:
        return Described(_simple(row), row.type, row.declared)
    element = parts[0]
    check = element.column.check and _check(f"{element.cast}[]", f"{element.declared}[]")
    return Described(replace(element.column, is_array=True, check=check), row.type, row.declared)


def _simple(row: _Row) -> Column:
    column = SIMPLE_TYPES.get(row.type, Column("", lacks_empty=not row.has_empty))
    modifier = _MODIFIER.search(row.declared)
    if row.type == "money":
        return replace(column, members=[row.money])
    if row.declared != row.type and (row.type == "interval" or row.type not in SIMPLE_TYPES):
        column = replace(column, check=_check(row.type, row.declared))
    if modifier and row.type == "character varying":
        return replace(column, length=int(modifier[1]))
    return replace(column, scale=int(modifier[1])) if modifier else column


def _check(type_: str, declared: str) -> str:
    """Builds a query that has a row if the type's modifier, such as a precision, would change one of the values.

    The server compares each value with and without the modifier, whose meaning only its type knows.
    """
    plain = f"value::{type_}::text"
    modified = f"value::{type_}::{declared}::text"
    return f"SELECT 1 FROM unnest({PARAMETER}::text[]) AS value WHERE {plain} <> {modified} LIMIT 1"
