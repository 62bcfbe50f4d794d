"""Gives a field a lookup in a table of the project, where no other rule is proven."""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final

from esb.features.new_map.expression import Expression, compose, field_step, if_present, literal
from esb.features.new_map.marks import describe_rival
from esb.features.new_map.names import Name
from esb.features.new_map.outline import MapGap, MapRule, Node, walk
from esb.features.new_map.project_tables import CodeTable
from esb.features.new_map.scopes import Scope, SourceColumn
from esb.features.new_map.terms import Term, Wanted, fit
from esb.features.new_map.values import ABSENT, has_value, show, text_of, weigh_evidence
from esb.message.values.value_rules import key_of

_ROWS_EVIDENCE: Final = 6
"""Several rows prove a lookup if their keys and values together have so much evidence."""


def prefer_table(node: MapRule | MapGap, wanted: Wanted, scope: Scope, tables: Sequence[CodeTable]) -> MapRule | MapGap:
    """Replaces a gap or a guess by a lookup, if a project's table gives all wanted values. A copy is kept."""
    if not tables or not wanted.filled or (isinstance(node, MapRule) and not node.doubt):
        return node
    fitting = sorted(_list_fitting(wanted, scope, tables), key=lambda pair: _cost(pair[0], pair[1], wanted))
    copies = (fit(Term.of(column), wanted) for column in scope.columns if not column.doubt)
    if not fitting or (isinstance(node, MapRule) and any(copies)):
        return node
    (best, table), *others = fitting
    rivals = [term.expression for term, _ in others if best.any_doubt or not term.sources[0].doubt]
    rivals += [node.expression] if isinstance(node, MapRule) and node.constant is ABSENT else []
    doubt = describe_rival(rivals[0]) if rivals else best.any_doubt or _describe_chance(best, table, wanted)
    return MapRule(_write_rule(best, table, wanted), doubt)


def list_used_tables(outline: Node, tables: Sequence[CodeTable]) -> list[CodeTable]:
    """The lookups that the rules call, each once."""
    parts = {part for _, node in walk(outline) if isinstance(node, MapRule) for part in node.expression}
    return list({table.name: table for table in tables if _begin_call(table) in parts}.values())


def _write_rule(term: Term, table: CodeTable, wanted: Wanted) -> Expression:
    if term.expression[0] != "optional(":
        return term.expression
    [column] = term.sources
    return if_present(column.expression, _make_term(column, table, wanted).expression)


def _begin_call(table: CodeTable) -> str:
    return f"lookup({literal(table.name)}, "


def _list_fitting(wanted: Wanted, scope: Scope, tables: Sequence[CodeTable]) -> Iterator[tuple[Term, CodeTable]]:
    values = set(map(key_of, wanted.distinct))
    case = wanted.probes[0]
    for table in tables:
        if all(value in table.file.texts[table.value] for value in values):
            for column in scope.columns:
                is_key = not column.is_derived and has_value(column.values[case])
                if not is_key:
                    continue
                term = fit(_make_term(column, table, wanted), wanted)
                if term:
                    yield term, table


def _make_term(column: SourceColumn, table: CodeTable, wanted: Wanted) -> Term:
    field = field_step(table.value, "") if table.gives_row else ""
    call = compose("{}{}){}", _begin_call(table), column.expression, field)
    term = Term(expression=call, sources=(column,), compute=table.find, keeps_missing=False)
    is_text = table.file.options.get("types", {}).get(table.value, "text") == "text"
    if is_text and wanted.needs_number:
        return term.then("decimal({})", Decimal)
    if is_text and isinstance(wanted.distinct[0], bool):
        return term.then("bool({})", lambda text: {"true": True, "false": False}.get(text.lower()))
    return term.then("string({})", text_of) if wanted.needs_text and not is_text else term


def _cost(term: Term, table: CodeTable, wanted: Wanted) -> float:
    likeness = term.sources[0].name.likeness(Name([table.key], "")) + wanted.name.likeness(Name([table.value], ""))
    return term.total_cost + 3 * bool(term.any_doubt) - likeness - table.is_declared


def _describe_chance(term: Term, table: CodeTable, wanted: Wanted) -> str:
    """Why the rows that the samples use do not prove the lookup; "" if they do."""
    values = [term.sources[0].values[case] for case in wanted.probes]
    keys = [value for value in values if has_value(value)]
    is_proven = len(keys) > 1 and weigh_evidence([*keys, *wanted.distinct]) >= _ROWS_EVIDENCE
    row = f"{table.file.name} has {show(table.find(keys[0]))} for {show(keys[0])}"
    return "" if is_proven else f"{row}, but that can be chance"
