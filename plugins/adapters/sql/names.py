"""Reads the names of tables, procedures and columns, with or without quotes. Pure functions.

Brackets, double quotes and backticks work for each database: a name is quoted again in its dialect.
"""

import re
from collections.abc import Iterable
from typing import Final

_PART: Final = re.compile(r"""(?:(?P<quoted>\[(?:[^]]|]])+]|"(?:[^"]|"")+"|`(?:[^`]|``)+`)|(?P<plain>[^.]*))\.""")


def split_name(name: str) -> list[str]:
    """Returns the parts of a name without their quotes: `erp`, `dbo` and `No.` for `erp.[dbo].[No.]`.

    A closing quote within quotes is written twice. A part that is left out, as in `erp..orders`, is "".
    """
    return [_unquoted(part["quoted"]) if part["quoted"] else part["plain"] for part in _PART.finditer(name + ".")]


def _unquoted(part: str) -> str:
    closing = part[-1]
    return part[1:-1].replace(closing * 2, closing)


def join_name(parts: Iterable[str]) -> str:
    """The reverse of `split_name`. Only a part that could be misread gets quotes."""
    return ".".join(map(_spelled, parts))


def _spelled(part: str) -> str:
    needs_quotes = "." in part or part.startswith(("[", '"', "`"))
    return "[" + part.replace("]", "]]") + "]" if needs_quotes else part


def plain_path(name: str) -> str:
    """Returns the one spelling by which esb compares and saves the name of a table or a procedure."""
    return join_name(split_name(name))


def plain_column(name: str) -> str:
    """Returns the name of a column without its quotes. A dot belongs to it, as in `No.`."""
    return ".".join(split_name(name))


def schema_and_name(name: str) -> tuple[str, str]:
    """Returns the schema, or "", and the last part of a name, as the queries of a catalogue take them."""
    parts = ["", *split_name(name)]
    return parts[-2], parts[-1]


def table_and_column(name: str) -> tuple[str, str]:
    """Splits a name such as `dbo.[Sales Line].[No.]` into the path of its table and its column."""
    *table, column = split_name(name)
    return join_name(table), column
