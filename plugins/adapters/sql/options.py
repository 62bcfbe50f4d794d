"""The options of the source and the target `sql`, and their checks."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Final, Literal
from zoneinfo import ZoneInfo

from esb_plugins.adapters.sql.address import Kind, kind_of, parse_address
from esb_plugins.adapters.sql.calls import drops_return_code, find_obstacle, has_call
from esb_plugins.adapters.sql.names import plain_column, plain_path, table_and_column
from esb_plugins.adapters.sql.statements import PARAMETER, bind_names, words_of
from msgspec import Meta, Struct
from msgspec.structs import replace

from esb import Duration, OptionError, Secret, Tls

_DRIVERS: Final[Mapping[Kind | None, Mapping[str, str]]] = {
    "postgresql": {"asyncpg": "postgres"},
    "mariadb": {"asyncmy": "mariadb"},
    "odbc": {"pyodbc": "odbc"},
}
DEFAULT_CONNECTIONS: Final = 4
DEFAULT_OVERLAP: Final = Duration(60)
_LOCAL_CLOCKS: Final = frozenset(
    (
        "NOW",
        "SYSDATE",
        "CURDATE",
        "CURTIME",
        "CURRENT_TIMESTAMP",
        "CURRENT_DATE",
        "CURRENT_TIME",
        "LOCALTIME",
        "LOCALTIMESTAMP",
    )
)
PATH_KEYS: Final = ("table", "id_table", "procedure")
COLUMN_KEYS: Final = ("key", "growing", "payload", "upsert", "replace", "id_column", "response_column")
_CHANGES: Final = frozenset(("INSERT", "UPDATE", "DELETE", "MERGE", "INTO"))
_DRIVER_WITHOUT_CODES: Final = re.compile(r"[:;]\s*driver\s*=[^;]*(?:mariadb|mysql|postgres|oracle)", re.IGNORECASE)
_PARAMETER_NAME: Final = re.compile(r"@?[\w$#]+")


class SqlOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The database and the login."""

    sql: str
    password: Secret | None = None
    tls: Tls | bool | None = None
    time_zone: str | None = None
    table: str | None = None


class SqlSource(SqlOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the source `sql`. One of `growing`, `mark` and `delete` says which rows are new."""

    query: str | None = None
    where: str | None = None
    key: str | tuple[str, ...] = "id"
    growing: str | None = None
    overlap: Duration = DEFAULT_OVERLAP
    start: int | str | None = None
    mark: str | None = None
    delete: bool = False
    listen: str | None = None
    payload: str | None = None
    page: Annotated[int, Meta(ge=1, le=10_000)] = 500
    export: dict[str, Any] | None = None


class SqlLookup(SqlSource, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The database and the `query` of a `[lookup.NAME]`, which is read like an export.

    The bus fills in `known_password` for each reading, because the lookup may belong to a configuration that does not
    run yet, and has other secrets.
    """

    export: dict[str, Any] | None = {}
    known_password: str | None = None


class SqlTarget(SqlOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the target `sql`. One of `table`, `procedure` and `statement` decides how a row is written."""

    upsert: str | tuple[str, ...] = ()
    replace: str | tuple[str, ...] | None = None
    lines: dict[str, str] = {}
    procedure: str | None = None
    arguments: tuple[str, ...] | dict[str, str] = ()
    outputs: tuple[str, ...] = ()
    return_code: Literal["check", "ignore"] | None = None
    statement: str | None = None
    no_row: Literal["accept"] | None = None
    id_column: str | None = None
    id_table: str | None = None
    rows: Literal["one"] | Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    response_column: str | None = None
    ignore: tuple[str, ...] = ()
    connections: Annotated[int, Meta(ge=1, le=100)] | None = None


def with_plain_names[T: SqlOptions](options: T) -> T:
    """Returns the options with each name in its plain spelling. Call it once: a column's name may have brackets itself.

    So quotes change neither a saved position nor the ids of messages.
    """
    plain: dict[str, Any] = {}
    for key in (*PATH_KEYS, *COLUMN_KEYS):
        value = getattr(options, key, None)
        if isinstance(value, tuple):
            plain[key] = tuple(map(plain_column, value))
        elif key == "replace" and value not in (None, "all"):
            plain[key] = (plain_column(str(value)),)  # `[all]` is a column
        elif value is not None:
            plain[key] = plain_path(value) if key in PATH_KEYS else plain_column(value)
    if isinstance(options, SqlSource) and options.export is not None:
        plain["export"] = _with_plain_columns(options.export)
    return replace(options, **plain)


def _with_plain_columns(export: Mapping[str, Any]) -> dict[str, Any]:
    """Takes the quotes from the columns that an export names. The CSV format refuses values of other types."""
    plain = dict(export)
    columns = export.get("columns")
    if isinstance(columns, list):
        plain["columns"] = [plain_column(name) if isinstance(name, str) else name for name in columns]
    types = export.get("types")
    if isinstance(types, dict):
        plain["types"] = {plain_column(name): kind for name, kind in types.items()}
    return plain


def names_of(option: str | tuple[str, ...]) -> tuple[str, ...]:
    """Returns an option that is one name or a list of names as a tuple of names."""
    return (option,) if isinstance(option, str) else option


def argument_fields(options: SqlTarget) -> tuple[str, ...]:
    """Returns the fields that the procedure gets, by place or by name."""
    return tuple(options.arguments.values()) if isinstance(options.arguments, dict) else options.arguments


def plain_name(parameter: str) -> str:
    """Returns the name of a procedure's parameter without the @ of SQL Server."""
    return parameter.removeprefix("@")


def scope_of(options: SqlTarget) -> tuple[str, ...]:
    """Returns the columns of the option `replace`, whose values select the table rows that a list replaces.

    The result is empty if the list replaces the whole table.
    """
    return () if options.replace in (None, "all") else names_of(options.replace or ())


def tls_of(options: SqlOptions) -> Tls | None:
    """Returns the certificates of a connection that requires TLS, and else None."""
    return Tls() if options.tls is True else options.tls or None


def driver_of(options: SqlOptions) -> Mapping[str, str]:
    """The package that the scheme needs, with the extra that installs it."""
    return _DRIVERS.get(kind_of(options.sql), {})


def _words(options: SqlTarget) -> list[str]:
    kind = kind_of(options.sql)
    return [] if kind is None else words_of(options.statement or "", kind)


def is_select(words: list[str]) -> bool:
    """Whether the words of a statement are those of a query without INSERT, UPDATE, DELETE, MERGE or INTO."""
    return words[:1] in (["SELECT"], ["WITH"]) and _CHANGES.isdisjoint(words)


def only_reads(options: SqlTarget) -> bool:
    """Whether the statement is a SELECT from tables. One without FROM calls a function, which may write; `id_table`
    says that it does."""
    words = _words(options)
    return is_select(words) and "FROM" in words and options.id_table is None


def writes(options: SqlTarget) -> bool:
    """Whether the statement names a change, or `id_table` says that it makes one. A procedure may also only read."""
    return options.id_table is not None or not _CHANGES.isdisjoint(_words(options))


def returns_rows(options: SqlTarget) -> bool:
    """Whether the statement or the procedure is known to return rows."""
    words = _words(options)
    return options.rows is not None or bool(options.outputs) or is_select(words) or "RETURNING" in words


def responds(options: SqlTarget) -> Literal["no", "yes", "once"]:
    """Says whether the target gives responses: "no", "yes" for a read-only query, or "once" for any other statement.

    This is the value for `Component.responds`. A repeat that is left out can respond only with saved rows.
    """
    if not returns_rows(options) or (options.id_table is not None and options.response_column is None):
        return "no"
    return "yes" if only_reads(options) else "once"


def check_source(options: SqlSource) -> None:
    """Raises OptionError if the options of a source are incomplete, or contradict each other."""
    kind = check_database(options)
    if options.export is not None:
        _check_export(options, kind)
        if options.mark is None:
            return
    if options.listen is not None and kind != "postgresql":
        raise OptionError("listen", "only PostgreSQL sends notifications", "leave it out, and set every")
    if options.listen is not None and options == SqlSource(
        sql=options.sql, password=options.password, tls=options.tls, listen=options.listen
    ):
        return
    _need_one(options, "table", "query")
    _need_one(options, "growing", "mark", "delete")
    if options.query is not None and options.growing is None:
        raise OptionError("query", "query needs growing or export", "to mark or delete rows, write table and where")
    _need_beside(options, "start", "growing")
    _need_beside(options, "mark", "where")
    if options.overlap != DEFAULT_OVERLAP and options.growing is None:
        raise OptionError("overlap", "overlap needs growing", "leave it out")
    if not names_of(options.key):
        raise OptionError("key", "key names no column", 'write for example key = "id"')
    for option in ("query", "where", "mark"):
        if names := bind_names(getattr(options, option) or "", kind)[1]:
            hint = 'write the value itself, as in where = "sent = 0" and mark = "sent = 1"'
            raise OptionError(option, f"{option} takes no parameters, but has :{names[0]}", hint)


def check_target(options: SqlTarget) -> None:
    """Raises OptionError if the options of a target are incomplete, or contradict each other."""
    kind = check_database(options)
    _need_one(options, "table", "procedure", "statement")
    _need_beside(options, "upsert", "table")
    _need_beside(options, "replace", "table")
    if options.replace == ():
        raise OptionError("replace", "replace names no column", 'write replace = "all", or the columns')
    if options.replace and options.id_column is not None:
        raise OptionError(
            "id_column", "id_column is not needed, because with replace a repeat does no harm", "leave id_column out"
        )
    _check_lines(options)
    _check_arguments(options)
    _check_return_code(options, kind)
    _need_beside(options, "no_row", "statement")
    _need_beside(options, "id_table", "id_column")
    if options.table is None:
        _need_beside(options, "id_column", "id_table")
    if options.procedure is not None and kind == "sqlite":
        raise OptionError("procedure", "SQLite has no procedures", "write a statement")
    _need_beside(options, "response_column", "id_table")
    if options.table is not None and options.rows is not None:
        raise OptionError("rows", "a table returns no rows", "write a statement with RETURNING")
    if options.response_column is not None and not returns_rows(options):
        raise OptionError("response_column", "there are no rows to save", "add RETURNING to a statement, or set rows")
    if options.statement is not None and not bind_names(options.statement, kind)[1] and not returns_rows(options):
        raise OptionError("statement", "the statement takes no value of the message", "name a field as :NAME")


def warnings_of(options: SqlOptions) -> Iterator[OptionError]:
    """Finds a return code that nobody reads, and SQL for MariaDB that reads the clock without `time_zone`."""
    if isinstance(options, SqlTarget):
        yield from _return_code_warnings(options)
    if kind_of(options.sql) == "mariadb" and options.time_zone is None:
        for option in ("query", "where", "mark", "statement"):
            if clocks := _LOCAL_CLOCKS.intersection(words_of(getattr(options, option, None) or "", "mariadb")):
                text = f"{min(clocks)} is in UTC here, whatever the time zone of the server"
                answers = [
                    ('time_zone = "server"', "for the time that other programs get"),
                    ('time_zone = "UTC"', "if the application keeps its times in UTC"),
                ]
                yield OptionError(option, text, "add one of these lines", code="W840", answers=answers)


def _return_code_warnings(options: SqlTarget) -> Iterator[OptionError]:
    statement = options.statement or ""
    may_have_codes = kind_of(options.sql) == "odbc" and not _DRIVER_WITHOUT_CODES.search(options.sql)
    is_undecided = may_have_codes and options.return_code is None
    if is_undecided and (options.procedure or drops_return_code(statement)):
        text = "a procedure that reports a failure by RETURN counts as delivered"
        answers = [('return_code = "ignore"', "the procedure raises its errors")]
        if find_obstacle(statement) is None:
            answers.insert(0, ('return_code = "check"', "SQL Server, and only 0 means success"))
        option = "procedure" if options.procedure else "statement"
        yield OptionError(option, text, "add one of these lines to the target", code="W841", answers=answers)


def named_zone(options: SqlOptions) -> str | None:
    """Returns the time zone that `time_zone` names for the times in the database, or None if it names none.

    For MariaDB "UTC" and "server" set only the clock of the session.
    """
    is_of_session = kind_of(options.sql) == "mariadb" and options.time_zone in ("UTC", "server")
    return None if is_of_session else options.time_zone


def zone_warnings(options: SqlOptions, zone: ZoneInfo) -> Iterator[OptionError]:
    """Yields the warning W452 if the options do not name the time zone of the database.

    There is none for SQLite, which keeps the text of a time, or for a notification, which has no columns.
    """
    kind = kind_of(options.sql)
    is_notified = isinstance(options, SqlSource) and not (options.table or options.query)
    if named_zone(options) is None and kind != "sqlite" and not is_notified:
        done = "read in" if isinstance(options, SqlSource) else "written in UTC, but the bus is in"
        text = f"the zone of the database is not named, so times without an offset are {done} {zone}"
        utc = "Etc/UTC" if kind == "mariadb" else "UTC"
        answers = [
            (f'time_zone = "{zone}"', "if its columns keep local time"),
            (f'time_zone = "{utc}"', "if they keep UTC"),
        ]
        option = "time_zone" if options.time_zone else "sql"
        yield OptionError(option, text, "write one of these lines beside sql", code="W452", answers=answers)


def _check_export(options: SqlSource, kind: Kind) -> None:
    new_rows = 'table = "orders", where = "sent_at IS NULL" and mark = "sent_at = CURRENT_TIMESTAMP"'
    unused = ["growing", "overlap", "start", "delete", "listen", "payload"]
    if options.mark is None:
        if not is_select(words_of(options.query or "", kind)) or bind_names(str(options.query), kind)[1]:
            hint = f'write query = "SELECT ...", or for new rows {new_rows}'
            raise OptionError("export", "an export needs a query without parameters, or a table with mark", hint)
        unused += ["table", "where", "key"]
    elif options.query is not None or options.table is None or not options.mark.strip():
        hint = f"write {new_rows}. The columns of the file are named by columns in export"
        raise OptionError("mark", "an export with mark needs a table and an assignment, and takes no query", hint)
    plain = SqlSource(sql=options.sql)
    taken = "all rows of its query" if options.mark is None else "the rows that meet where"
    for option in unused:
        if getattr(options, option) != getattr(plain, option):
            raise OptionError(option, f"an export takes {taken}, and no {option}", "leave it out")


def _check_arguments(options: SqlTarget) -> None:
    _need_beside(options, "arguments", "procedure")
    _need_beside(options, "outputs", "procedure")
    if options.outputs and options.arguments and isinstance(options.arguments, tuple):
        hint = 'write each as PARAMETER = "FIELD", for example arguments = { number = "order_no" }'
        raise OptionError("arguments", "beside outputs, the arguments need the names of their parameters", hint)
    named = options.arguments if isinstance(options.arguments, dict) else {}
    for option, names in (("arguments", list(named)), ("outputs", list(options.outputs))):
        folded = [plain_name(name).lower() for name in names]
        for name, plain in zip(names, folded, strict=True):
            if not _PARAMETER_NAME.fullmatch(name):
                raise OptionError(option, f'"{name}" is not the name of a parameter', "write it without quotes or type")
            if folded.count(plain) > 1:
                raise OptionError(option, f"{option} names the parameter {name} twice", "keep one")


def _check_return_code(options: SqlTarget, kind: Kind) -> None:
    if options.return_code is None:
        return
    if kind != "odbc":
        raise OptionError("return_code", "return_code is for ODBC", "leave it out")
    if options.procedure is None and not has_call(options.statement or ""):
        raise OptionError("return_code", "return_code needs procedure, or a statement with EXEC", "leave it out")
    obstacle = find_obstacle(options.statement or "")
    if options.return_code == "check" and obstacle:
        text = f"esb tests the return codes at the end of the statement, but {obstacle}"
        raise OptionError("return_code", text, 'test each code behind its EXEC, and write return_code = "ignore"')


def _check_lines(options: SqlTarget) -> None:
    _need_beside(options, "lines", "table")
    if options.lines and options.replace:
        raise OptionError("lines", "replace and lines exclude each other", "write upsert, which replaces the lines")
    of_lines = [table_and_column(place)[0].lower() for place in options.lines.values()]
    tables = [plain_path(str(options.table)).lower(), *of_lines]
    if "" in tables or len(set(tables)) < len(tables):
        hint = 'write for example lines = { lines = "order_lines.order_id" }'
        raise OptionError("lines", "each field of lines needs a table of its own, and a column", hint)


def check_database(options: SqlOptions) -> Kind:
    """Checks the options that sources, targets and lookups share, and returns the kind of the database."""
    kind = parse_address(options.sql).kind
    for option in options.__struct_fields__:
        value = getattr(options, option)
        texts = value if isinstance(value, tuple) else (value,)
        for text in texts:
            if isinstance(text, str) and (not text.strip() or PARAMETER in text):
                raise OptionError(option, f"{option} is empty, or has a NUL character")
    if options.password is not None and kind == "sqlite":
        raise OptionError("password", "SQLite has no login", "leave it out")
    try:
        ZoneInfo(named_zone(options) or "UTC")
    except (KeyError, ValueError, OSError) as error:
        hint = 'write a name such as "Europe/Berlin". Only MariaDB takes "server"'
        raise OptionError("time_zone", f'no time zone "{options.time_zone}"', hint, code="E173") from error
    if (tls := tls_of(options)) is not None:
        if kind in ("sqlite", "odbc"):
            raise OptionError("tls", "tls is for PostgreSQL and MariaDB", "for ODBC, set TLS in the connection string")
        tls.check(listens=False)
        if tls.server_name is not None:
            raise OptionError("tls", "the drivers take no server_name", "write the certificate's name in the address")
    return kind


def _is_given(options: SqlOptions, option: str) -> bool:
    value = getattr(options, option)
    return value is not None and value is not False and value not in ((), {})


def _need_one(options: SqlOptions, *choices: str) -> None:
    """Raises OptionError unless exactly one of these options is given."""
    given = [option for option in choices if _is_given(options, option)]
    if len(given) > 1:
        raise OptionError(given[1], f"{given[0]} and {given[1]} exclude each other", "keep one")
    if not given:
        raise OptionError("sql", f"sql needs one of {', '.join(choices)}", "see esb docs sql")


def _need_beside(options: SqlOptions, option: str, needed: str) -> None:
    """Raises OptionError if `option` is given without the option `needed`."""
    if _is_given(options, option) and not _is_given(options, needed):
        raise OptionError(option, f"{option} needs {needed}", f"add {needed}, or leave {option} out")
