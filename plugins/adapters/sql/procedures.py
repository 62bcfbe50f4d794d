"""Builds the SQL that a target runs, above all the call of its `procedure`, and reads the outputs of that call."""

from collections.abc import Mapping, Sequence
from typing import Final

from esb_plugins.adapters.sql.address import parse_address
from esb_plugins.adapters.sql.calls import with_checked_codes
from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.database import Database, MultiResultDatabase, NoResult, Rows, Values
from esb_plugins.adapters.sql.dialects import POSTGRESQL
from esb_plugins.adapters.sql.options import SqlTarget, plain_name
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect, bind_names, parameters
from esb_plugins.adapters.sql.table_changes import ask_about
from msgspec import Struct
from msgspec.structs import replace

from esb import Unavailable

_BLOCK: Final = "BEGIN NOT ATOMIC {}; END"


class Statement(Struct, frozen=True):
    """The `sql` that a target runs for a row, and the field for each of its parameters.

    `plain` has the same parameters without the variables and tests that esb adds; their types are found by it.
    `output_query` gives the outputs of a procedure afterwards, unless they are the last result of `sql`.
    """

    sql: str
    fields: Sequence[str]
    plain: str
    output_query: str = ""


async def build_statement(options: SqlTarget, database: Database) -> Statement:
    """Builds the SQL for the `statement` or the `procedure` of a target, with the test of its return codes."""
    if options.procedure is None:
        sql, fields = bind_names(str(options.statement), parse_address(options.sql).kind)
        statement = Statement(sql, fields, sql)
    else:
        statement = await _build_call(options, database)
    if options.return_code != "check":
        return statement
    if not database.dialect.has_return_codes:
        raise Unavailable('esb reads the return codes only of SQL Server. Write return_code = "ignore"')
    return replace(statement, sql=with_checked_codes(statement.sql))


async def _build_call(options: SqlTarget, database: Database) -> Statement:
    """Builds the call for this database. Raises Unavailable if the options do not fit the procedure."""
    dialect = database.dialect
    path = dialect.path(str(options.procedure))
    if await ask_about(database, dialect.is_procedure, str(options.procedure)):
        dialect = replace(dialect, call=POSTGRESQL.call)
    named = options.arguments if isinstance(options.arguments, dict) else {}
    if not named and not options.outputs:
        sql = dialect.call.format(path, parameters(len(options.arguments)))
        return Statement(sql, tuple(options.arguments), sql)
    found = await database.arguments(str(options.procedure))
    declared = {plain_name(column.name): column for column in found}
    inputs = {_spelt(name, declared, path): field for name, field in named.items()}
    outputs = [_spelt(name, declared, path) for name in options.outputs]
    _check_outputs(outputs, declared, path, dialect)
    match dialect.outputs:
        case "batch":
            return _call_in_batch(path, inputs, {name: declared[name] for name in outputs}, dialect)
        case "row":
            given = dict.fromkeys(inputs, PARAMETER) | {name: "NULL" for name in outputs if name not in inputs}
            listed = ", ".join(f"{dialect.name(name)} => {value}" for name, value in given.items())
            return _named_call(dialect.call.format(path, listed), path, inputs)
        case "session" | None:
            return _call_by_place(path, inputs, outputs, declared, dialect)


def _spelt(name: str, declared: Mapping[str, Column], path: str) -> str:
    """Returns the catalogue's spelling of a parameter's name. Without a catalogue the database checks the name."""
    name = plain_name(name)
    if not declared or name in declared:
        return name
    for known in declared:
        if known.lower() == name.lower():
            return known
    raise Unavailable(f"the procedure {path} has no parameter {name}. It has {', '.join(declared)}")


def _check_outputs(outputs: Sequence[str], declared: Mapping[str, Column], path: str, dialect: Dialect) -> None:
    """Raises Unavailable if the catalogue lacks what the call needs, or if an output cannot be read."""
    if outputs and dialect.outputs is None:
        raise Unavailable("esb reads outputs only of SQL Server, PostgreSQL and MariaDB. Select them in a statement")
    needs_catalogue = dialect.outputs in ("session", None) or (dialect.outputs == "batch" and outputs)
    if needs_catalogue and not declared:
        raise Unavailable(f"the catalogue shows no parameters of {path}. Check its name, and the rights of the user")
    for name in filter(declared.__contains__, outputs):
        if declared[name].output_type is None:
            raise Unavailable(f"the parameter {name} of {path} is no output. Take it out of outputs")
        if dialect.outputs == "row" and declared[name].kind == "instant":  # only ODBC has a catalogue here
            raise Unavailable(f"the ODBC driver drops the offset of the output {name}. Connect by postgresql://")


def _named_call(sql: str, path: str, inputs: Mapping[str, str], output_query: str = "") -> Statement:
    """`inputs` has the fields by the names of their parameters, in the order in which `sql` takes them."""
    plain = ", ".join(f'"{name}" => {PARAMETER}' for name in inputs)
    return Statement(sql, tuple(inputs.values()), f"CALL {path}({plain})", output_query)


def _outputs_first(inputs: Mapping[str, str], outputs: Sequence[str]) -> dict[str, str]:
    """Orders the inputs for a statement that fills the variables of the outputs before the call."""
    return {name: inputs[name] for name in outputs if name in inputs} | dict(inputs)


def _call_in_batch(path: str, inputs: Mapping[str, str], outputs: Mapping[str, Column], dialect: Dialect) -> Statement:
    """Builds T-SQL, whose variables end with their request. pyodbc cannot bind an output."""
    variables = {name: f"@esb_{at}" for at, name in enumerate(outputs)}
    given = dict.fromkeys(inputs, PARAMETER) | {name: f"{variable} OUTPUT" for name, variable in variables.items()}
    statements = [
        f"DECLARE {variable} {outputs[name].output_type} = {PARAMETER if name in inputs else 'NULL'}"
        for name, variable in variables.items()
    ]
    statements.append(f"EXEC {path} " + ", ".join(f"@{name} = {value}" for name, value in given.items()))
    if variables:
        statements.append(_select(variables, dialect))
    return _named_call("; ".join(statements), path, _outputs_first(inputs, list(outputs)))


def _call_by_place(
    path: str, inputs: Mapping[str, str], outputs: Sequence[str], declared: Mapping[str, Column], dialect: Dialect
) -> Statement:
    """Builds a call with the arguments in the order of the catalogue. The outputs stay in variables of the session."""
    names = list(declared)
    used = names[: max(map(names.index, [*inputs, *outputs]), default=-1) + 1]
    checked = names if dialect.outputs == "session" else used
    for name in checked:
        if name not in inputs and name not in outputs and (name in used or declared[name].output_type):
            raise Unavailable(f"the procedure {path} needs its parameter {name}. Add it to arguments or outputs")
    ordered = {name: inputs[name] for name in used if name in inputs}
    if not outputs:
        return _named_call(dialect.call.format(path, parameters(len(used))), path, ordered)
    variables = {name: f"esb_{at}" for at, name in enumerate(outputs)}
    filled = ", ".join(f"@{variables[name]} = {PARAMETER if name in inputs else 'NULL'}" for name in outputs)
    given = ", ".join(f"@{variables[name]}" if name in variables else PARAMETER for name in used)
    # A variable of the session keeps a time as a text, so a local one restores the type.
    typed = [f"DECLARE {local} {declared[name].output_type} DEFAULT @{local}" for name, local in variables.items()]
    query = _BLOCK.format("; ".join([*typed, _select(variables, dialect)]))
    sql = _BLOCK.format(f"SET {filled}; CALL {path}({given})")
    return _named_call(sql, path, _outputs_first(ordered, outputs), query)


def _select(variables: Mapping[str, str], dialect: Dialect) -> str:
    return "SELECT " + ", ".join(f"{variable} AS {dialect.name(name)}" for name, variable in variables.items())


async def fetch_with_outputs(
    database: Database, options: SqlTarget, statement: Statement, values: Values, count: int
) -> Rows:
    """Calls a procedure, and returns its outputs as one row.

    With `rows` they are further columns of the first `count` rows that the procedure selects, if it selects any.
    """
    results = await _fetch_results(database, statement.sql, values, count)
    if statement.output_query:
        results.append(await database.fetch(statement.output_query, (), 2))
    if not results or not results[-1].values:
        raise Unavailable(f"the procedure {options.procedure} has no outputs. Leave outputs out")
    outputs = _chosen(results.pop(), [plain_name(name) for name in options.outputs])
    if options.rows is None or not results or not results[0].values:
        return outputs
    selected = results[0]
    joined = [(*row, *outputs.values[0]) for row in selected.values]
    return replace(selected, names=[*selected.names, *outputs.names], values=joined)


async def _fetch_results(database: Database, sql: str, values: Values, count: int) -> list[Rows]:
    if isinstance(database, MultiResultDatabase):
        return await database.fetch_ends(sql, values, count)
    try:
        return [await database.fetch(sql, values, count)]
    except NoResult:
        return []


def _chosen(found: Rows, names: Sequence[str]) -> Rows:
    """Returns the named outputs, spelt as in the options. PostgreSQL gives all that the procedure has."""
    values = dict(zip(map(str.lower, found.names), found.values[0], strict=True))
    for name in names:
        if name.lower() not in values:
            raise Unavailable(f"the parameter {name} is no output. Take it out of outputs")
    return Rows(names, [tuple(values[name.lower()] for name in names)])
