"""Decides which sources and targets of a database may share their connections. Pure functions."""

import re
from collections.abc import Callable, Sequence
from typing import Final, Literal

from esb_plugins.adapters.sql.address import parse_address
from esb_plugins.adapters.sql.names import table_and_column
from esb_plugins.adapters.sql.options import SqlSource, SqlTarget, only_reads
from esb_plugins.adapters.sql.statement_columns import change_of
from esb_plugins.adapters.sql.statements import bind_names, tokens_of

Sharing = Literal["shared", "private", "reserved"]

_OF_THE_SESSION: Final = re.compile(
    r"SET_CONFIG|CURRENT_SETTING|PG_(TRY_)?ADVISORY_(UN)?LOCK\w*|PG_TEMP|TEMPORARY|CURRVAL|LASTVAL|SETSEED|DBLINK\w*"
    r"|GET_LOCK|RELEASE_LOCK|LAST_INSERT_ID|SESSION_CONTEXT|CONTEXT_INFO"
)
_CHANGES_OF_ROWS: Final = frozenset(("INSERT", "UPDATE", "DELETE", "MERGE", "REPLACE", "WITH"))


def sharing_of(options: SqlSource | SqlTarget) -> Sharing:
    """Decides whether the connections of a source or target are shared, private or reserved.

    A procedure gets private ones, because a reset would take away the state that it has left for its next call. ODBC
    has no reset, so there only a source that leaves no state shares its connections.
    """
    if isinstance(options, SqlSource):
        if options.listen is not None or keeps_session(options):
            return "reserved"
    elif options.connections is not None:
        return "reserved"
    elif _runs_program(options) or names_session(options):
        return "private"
    is_odbc = parse_address(options.sql).kind == "odbc"
    return "private" if is_odbc and not leaves_no_state(options) else "shared"


def keeps_session(options: SqlSource | SqlTarget) -> bool:
    """Whether the source or target may rely on session state, so that its connection stays open however idle or old."""
    if isinstance(options, SqlSource):
        return options.export is None and names_session(options)
    has_one = options.connections == 1 or parse_address(options.sql).kind == "sqlite"
    return options.table is None and (has_one or _runs_program(options) or names_session(options))


def leaves_no_state(options: SqlSource | SqlTarget) -> bool:
    """Whether the options are those of a source that changes no row and calls no function."""
    return isinstance(options, SqlSource) and options.growing is not None and "(" not in _tokens(options)


def changed_tables(options: SqlSource | SqlTarget, fold: Callable[[str], str]) -> Sequence[str] | None:
    """Returns the tables that a source or target changes, or None if they are not known.

    `fold` gives the letter case of a name without quotes.
    """
    if isinstance(options, SqlSource):
        return [options.table] if options.table and options.growing is None else []
    if only_reads(options):
        return []
    further = [table_and_column(place)[0] for place in options.lines.values()]
    if options.id_table is not None:
        further.append(options.id_table)
    if options.table is not None:
        return [options.table, *further]
    kind = parse_address(options.sql).kind
    change = change_of(bind_names(options.statement or "", kind)[0], kind, fold)
    return None if change is None or change.is_call else [change.name, *further]


def _runs_program(options: SqlTarget) -> bool:
    """Whether the target calls a procedure, or runs a statement that is neither a query nor a plain change of rows."""
    return options.table is None and not only_reads(options) and _CHANGES_OF_ROWS.isdisjoint(_tokens(options)[:1])


def names_session(options: SqlSource | SqlTarget) -> bool:
    """Whether the configured SQL mentions session state, such as a variable, an advisory lock or a temporary table."""
    tokens = _tokens(options)
    has_variable = parse_address(options.sql).kind == "mariadb" and "@" in tokens
    return has_variable or any(map(_OF_THE_SESSION.fullmatch, tokens))


def _tokens(options: SqlSource | SqlTarget) -> list[str]:
    texts = [options.statement] if isinstance(options, SqlTarget) else [options.query, options.where, options.mark]
    return tokens_of("\n".join(filter(None, texts)).upper(), parse_address(options.sql).kind)
