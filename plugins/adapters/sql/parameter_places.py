"""Finds the columns, variables and arguments into which SQL puts each of its parameters. No database reports them.

A parameter is followed through all statements, through variables, and through the queries of USING, FROM and WITH.
"""

from collections.abc import Callable, Sequence
from itertools import takewhile

from esb_plugins.adapters.sql.address import Kind
from esb_plugins.adapters.sql.batches import CALLS, CONTROLS, read_tables, split_statements, written_tables
from esb_plugins.adapters.sql.parameter_flows import QUERY_WORDS, Field, Flow, Scope, is_query, named_queries
from esb_plugins.adapters.sql.statement_nodes import DeclaredType, Node, items_of, name_of, nodes_of, path_of, type_at
from msgspec import Struct
from msgspec.structs import replace


class ColumnPlace(Struct, frozen=True):
    """The column with the name or the position `key`, in the first of `tables` that has it.

    `count` is the number of values in a row that names no columns.
    """

    tables: tuple[str, ...]
    key: str | int
    count: int = 0


class ArgumentPlace(Struct, frozen=True):
    """The argument of a procedure with the name or the position `key`."""

    procedure: str
    key: str | int


type Place = ColumnPlace | ArgumentPlace | DeclaredType


class Use(Struct, frozen=True):
    """One place that gets the parameter with this `number`, or with `is_added` a sum or a difference with it.

    `place` is None if it is not known, or if it gets a value that is computed from the parameter. Then `joined_into`
    is the place of that value, if the parameter meets no function but those for texts on its way.
    """

    number: int
    place: Place | None
    is_added: bool = False
    joined_into: Place | None = None


def find_uses(sql: str, kind: Kind, fold: Callable[[str], str] = str) -> list[Use]:
    """Finds each place that gets a parameter, in the order of the statements. A comparison is no such place.

    `fold` gives the letter case of a name without quotes.
    """
    tracer = _Tracer(fold)
    tracer.follow(nodes_of(sql, kind))
    return list(dict.fromkeys(tracer.uses))


class _Tracer:
    """Reads the statements of a batch in their order, and collects their `uses`."""

    def __init__(self, fold: Callable[[str], str]) -> None:
        self.uses: list[Use] = []
        self._fold = fold
        self._scope = Scope()
        self._types: dict[str, DeclaredType] = {}

    def follow(self, nodes: list[Node]) -> None:
        for statement in split_statements(nodes):
            for _, _, query in named_queries(statement):  # PostgreSQL may change rows there
                self.follow(query)
            self._scope = self._scope.with_queries(statement)
            self._follow_statement(statement)

    def _follow_statement(self, statement: list[Node]) -> None:
        verb = statement[0].word
        path, rest = path_of(statement)
        if verb in ("INSERT", "REPLACE", "UPDATE", "MERGE"):
            self._write(statement)
        elif verb in CALLS:
            self._call(statement[1:])
        elif verb == "DECLARE":
            self._declare(statement[1:])
        elif verb in ("SET", "SELECT"):
            self._set_variables(statement)
        elif verb in (*CONTROLS, "DELETE", "WITH", "VALUES", "("):
            return
        elif path and [node.text for node in rest] == ["("]:  # PL/SQL calls a procedure without a keyword
            self._call(statement)
        elif [node.text for node in rest[:2]] == [":", "="]:
            self._assign(statement[0].text, self._scope.flows_of(rest[2:]))
        elif path and rest and rest[0].name:  # PL/SQL writes DECLARE only once
            self._declare(statement)
        else:
            self._put(list(self._scope.mentioned_in(statement)), None)

    def _put(self, flows: Sequence[Flow], place: Place | None) -> None:
        for flow in flows:
            places = [None] if flow.is_computed else [*flow.casts, place]
            joined_into = place if flow.is_computed and not flow.meets_function else None
            self.uses += (Use(flow.number, one, flow.is_added, joined_into) for one in places)

    def _write(self, statement: list[Node]) -> None:
        """Follows the values of each INSERT and each SET in a statement."""
        written = written_tables(statement)
        tables = {table.alias: name_of(table.path, self._fold) for table in written if table.path}
        scope = self._scope.with_tables([*written, *read_tables(statement)])
        words = [node.word for node in statement]
        for at, word in enumerate(words, 1):
            rest = statement[at:]
            is_clause = at == 1 or words[at - 2] == "THEN"
            if word == "SET" or (word == "UPDATE" and words[at - 2] == "KEY"):
                for item in items_of(rest):
                    self._update(item, tables, scope)
            elif word in ("INSERT", "REPLACE") and is_clause:
                clause = list(takewhile(lambda node: node.word not in ("WHEN", "CONFLICT", "DUPLICATE"), rest))
                self._insert(clause, tuple(tables.values()), scope if at > 1 else self._scope)

    def _update(self, assignment: list[Node], tables: dict[str, str], scope: Scope) -> None:
        """Follows `a = :a`, `a += :a` or `(a, b) = (:a, :b)`. `tables` has the names of the tables by their aliases."""
        left, flows = _split_assignment(assignment, scope)
        path, rest = path_of(left)
        owners = tuple(tables.values())
        if [node.text for node in left] == ["("]:
            row = assignment[-1:] if is_query(assignment[-1].inner) else [Node("VALUES"), assignment[-1]]
            self._put_row(scope.fields_of(row, follows_casts=False), left[0].inner, owners)
        elif path and not rest:
            alias = path[-2].name.lower() if len(path) > 1 else ""
            self._put(flows, ColumnPlace((tables[alias],) if alias in tables else owners, path[-1].name))
        else:
            self._put(flows, None)

    def _insert(self, nodes: list[Node], tables: tuple[str, ...], scope: Scope) -> None:
        """Follows the part after the word INSERT: a list of columns, and then VALUES or a query."""
        columns: list[Node] = []
        has_output = False
        for at, node in enumerate(takewhile(lambda node: node.word != "SET", nodes)):
            if node.word in QUERY_WORDS or is_query(node.inner):
                if node.word == "VALUE" and nodes[at - 1].word in ("SYSTEM", "USER"):  # OVERRIDING SYSTEM VALUE
                    continue
                self._put_row(scope.fields_of(nodes[at:], follows_casts=False), columns, tables)
                return
            if node.word == "OUTPUT":
                has_output = True
            elif node.text == "(" and not has_output:
                columns = node.inner

    def _put_row(self, fields: Sequence[Field], columns: list[Node], tables: tuple[str, ...]) -> None:
        """Pairs the values of a row with a list of columns, or without one with the columns of the table."""
        names = [item[-1].name for item in items_of(columns)]
        known = len(list(takewhile(lambda field: field.name != "*", fields)))
        for at, field in enumerate(fields):
            place = ColumnPlace(tables, names[at]) if at < len(names) else ColumnPlace(tables, at, len(fields))
            self._put(field.flows, place if at < known else None)

    def _call(self, nodes: list[Node]) -> None:
        """Follows the arguments in `book(:a, b => :b)` or `@code = book :a, @b = :b OUTPUT`."""
        if len(nodes) > 1 and nodes[1].text == "=":
            nodes = nodes[2:]
        path, rest = path_of(nodes)
        arguments = rest[0].inner if [node.text for node in rest] == ["("] else rest
        for at, whole in enumerate(items_of(list(takewhile(lambda node: node.word != "WITH", arguments)))):
            item = whole[:-1] if whole[-1].word in ("OUTPUT", "OUT") and len(whole) > 1 else whole
            signs = list(takewhile(lambda node: node.text in (":", "=", ">"), item[1:]))
            key = (item[0].name or item[0].text) if signs else at
            value = item[len(signs) + 1 :] if signs else item
            place = ArgumentPlace(name_of(path, self._fold), key) if path else None
            self._put(self._scope.flows_of(value), place)

    def _declare(self, nodes: list[Node]) -> None:
        """Follows `@a int = :a, @b AS date`, `a int DEFAULT :a` or `a number := :a`."""
        for item in items_of(nodes):
            declared = type_at([node for node in item[1:] if node.word not in ("AS", "CONSTANT")])
            self._types[item[0].text.lower()] = replace(declared, is_variable=True)
            starts = [at for at, node in enumerate(item, 1) if node.word in ("=", "DEFAULT")]
            if starts:
                self._assign(item[0].text, self._scope.flows_of(item[starts[0] :]))

    def _set_variables(self, statement: list[Node]) -> None:
        """Follows `SET @a = :a`, `SELECT @a = :a` and `SELECT :a INTO a`."""
        scope = self._scope.with_tables(read_tables(statement))
        words = [node.word for node in statement]
        if "INTO" in words:
            for field in self._scope.fields_of(statement, follows_casts=False):
                self._put(field.flows, None)
            return
        for item in items_of(statement[1:]):
            left, flows = _split_assignment(item, scope)
            if len(left) == 1 and (words[0] == "SET" or left[0].text.startswith("@")):
                self._assign(left[0].text, flows)

    def _assign(self, variable: str, flows: Sequence[Flow]) -> None:
        """Notes the value of a variable. Its old value still counts, because the assignment may be in a branch."""
        name = variable.lower()
        if name in self._types:
            self._put(flows, self._types[name])
        numbers = {flow.number for flow in flows}
        kept = [flow for flow in self._scope.variables.get(name, ()) if flow.number not in numbers]
        self._scope = replace(self._scope, variables={**self._scope.variables, name: [*kept, *flows]})


def _split_assignment(nodes: list[Node], scope: Scope) -> tuple[list[Node], Sequence[Flow]]:
    """Splits `a = :a`, `a := :a` or `a += :a` into its left side and the parameters of the new value."""
    left = list(takewhile(lambda node: node.text != "=", nodes))
    if not left or len(left) == len(nodes):
        return [], list(scope.mentioned_in(nodes))
    value = nodes[len(left) + 1 :]
    if left[-1].text in ("+", "-"):
        return left[:-1], [replace(flow, is_added=True) for flow in scope.flows_of(value)]
    return left[:-1] if left[-1].text == ":" else left, scope.flows_of(value)
