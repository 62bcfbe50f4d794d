"""Answers "Which row wins?": gives typed values to the code with which the bus chooses rows, and words its choice."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.request_parsing import BadRequest
from esb.config.sections.tables.table_uses import TableUse
from esb.config.specs.components import OutcomeSpec
from esb.config.specs.routes import CaseSpec, RouteSpec
from esb.config.tables.decision import Decision, DecisionRule
from esb.config.tables.rule_finder import RuleFinder
from esb.engine.bus import Bus
from esb.engine.routing.guesses.doubts import Doubt, DoubtWarnings
from esb.engine.routing.purpose import previewing
from esb.engine.routing.table_rules import RuleCases, TableRules
from esb.errors import ExpressionError, MessageError
from esb.expressions import ExpressionProgram
from esb.expressions.key_template import value_or_null
from esb.expressions.values import NUMERIC
from esb.features.tables.conditions import MAX_NAMED_ROWS, read_rules, running_decision
from esb.features.tables.responses import MatchAnswer, MatchingRow, MatchingRows
from esb.features.tables.table import Row, Table, is_blank
from esb.message.doubt_names import ABSENT_NAME
from esb.message.guesses import WORK, Work, call_with, ignore_guess
from esb.message.message import Headers, Message, MessageScope

_PADDED: Final = re.compile(r"\+|-?0\d")
"""The beginning of a code such as 01067, which no message can have as a number."""
_HELD: Final = "is held"
_OUTCOME_WORDS: Final = frozendict({"drop": "is dropped", "reply": "is refused"})


class _Form(Struct, frozen=True):
    """One form in which a message can have a typed value, with its name for a person."""

    value: Any
    name: str = ""


class _Choice(Struct, frozen=True):
    """The numbers of the chosen rows. Without any, `outcome` says what becomes of the message."""

    numbers: tuple[int, ...] = ()
    outcome: str = ""


Given = tuple[str, ...]
"""The assumptions under which a choice holds, such as "kg is a number"."""


def match_values(bus: Bus, table: Table, rows: Sequence[Row], typed: Mapping[str, str]) -> MatchingRows:
    """Says which of these rows the bus would choose for the typed values, wherever it uses the table.

    Blocks. Raises BadRequest.
    """
    if not table.has_conditions:
        raise BadRequest(f"{table.name} has no conditions")
    conditions = list(table.use.options["when"])
    unknown = typed.keys() - conditions
    if unknown:
        raise BadRequest(f"there is no condition {min(unknown)!r:.40}. The conditions are {', '.join(conditions)}")
    with previewing():
        trials = {use.place[:2]: _Trial(bus, table, use, rows) for use in table.uses if use.options.get("when")}
        by_use = {place: trial.list_choices(typed) for place, trial in trials.items()}
    choices, *others = by_use.values()
    if any(other != choices for other in others):
        choices = {
            (f"the {kind} is {name}", *given): choice
            for (kind, name), found in by_use.items()
            for given, choice in found.items()
        }
    answers = [_describe_choice(table, rows, given, choice) for given, choice in choices.items()]
    return {"rows": answers[0]["rows"], "answers": answers}


def _describe_choice(table: Table, rows: Sequence[Row], given: Given, choice: _Choice) -> MatchAnswer:
    found = [_describe_row(table, number, rows[number - 1]) for number in choice.numbers]
    return {"given": " and ".join(given), "rows": found, "outcome": choice.outcome}


def _describe_row(table: Table, number: int, row: Row) -> MatchingRow:
    id, cells = row
    results = {table.columns[at]: cell for at, cell in enumerate(cells) if cell.strip() and at not in table.key}
    return {"id": id, "number": number, "results": results}


def _read_decision(table: Table, use: TableUse, rows: Sequence[Row]) -> Decision:
    """The running decision with the rules of these rows. Raises BadRequest for a row with an invalid condition."""
    running = running_decision(table, use)
    assert running is not None
    rules = tuple(read_rules(table, use, rows))
    readable = {rule.number for rule in rules}
    for number, (_, cells) in enumerate(rows, 1):
        if number not in readable and not is_blank(cells):
            raise BadRequest(f"correct the conditions of row {number} first")
    return replace(running, rules=rules)


def _describe_outcome(outcome: OutcomeSpec) -> str:
    return _OUTCOME_WORDS.get(outcome.kind, _HELD)


class _RoutingChooser:
    """Chooses rows as a route does that has them as its routing table."""

    def __init__(self, bus: Bus, route: RouteSpec, decision: Decision) -> None:
        self._route = route
        self._rules = decision.rules
        self._cases = RuleCases(self._route, decision, bus.services.environment)

    def choose(self, values: list[Any], scope: MessageScope, limit: int) -> _Choice:
        route = self._route
        try:
            result = self._cases.choose_for(values, scope, limit)
        except (MessageError, ExpressionError) as error:
            return _Choice(outcome=f"the message {_describe_outcome(route.bad)}: {error}")
        if result.lacks and route.missing is not None:
            reason = f"the choice depends on {result.lacks}, which has no value"
            return _Choice(outcome=f"the message {_describe_outcome(route.missing)}: {reason}")
        numbers = tuple(self._rules[index].number for index in result.cases if index < len(self._rules))
        if numbers:
            return _Choice(numbers)
        ending = _describe_case(route.cases[-1]) if result.cases else _describe_outcome(route.unmatched)
        return _Choice(outcome=f"no row matches, so the message {ending}")


def _describe_case(case: CaseSpec) -> str:
    if case.outcome is not None:
        return _describe_outcome(case.outcome)
    return f"goes to {' and '.join(recipient.name for recipient in case.to)}"


class _DecisionChooser:
    """Chooses rows as a step does that has them as its decision table."""

    def __init__(self, rules: TableRules) -> None:
        self._rules = rules

    def choose(self, values: list[Any], scope: MessageScope, limit: int) -> _Choice:
        try:
            rules: list[DecisionRule] = list(islice(self._rules.matching(values, scope), limit))
        except (MessageError, ExpressionError) as error:
            return _Choice(outcome=f"the decision fails: {error}")
        return _Choice(tuple(rule.number for rule in rules)) if rules else _Choice(outcome="no row matches")


class _Trial:
    """Tries typed values on the rows of a draft, for one place in the configuration that uses its table.

    The values stand for the results of the expressions in `when`. All else comes from a message without fields.
    """

    def __init__(self, bus: Bus, table: Table, use: TableUse, rows: Sequence[Row]) -> None:
        decision = _read_decision(table, use, rows)
        spelled = dict(zip(table.columns_of(use), table.columns, strict=True))
        compile_text = bus.services.environment.compile
        self._table = table
        self._programs = {spelled[name]: compile_text(text) for name, text in decision.when.items()}
        self._limit = 1 if decision.match == "first" else MAX_NAMED_ROWS
        self._warnings = DoubtWarnings(bus.config, bus.services.zone)
        is_routing = use.kind == "routing"
        route = bus.config.names.stored("route", str(use.place[1])) if is_routing else min(table.routes, default="")
        self._message = Message(
            uid="",
            route=route,
            accepted_at=bus.clock.now(),
            body={},
            raw=b"",
            headers=Headers(),
            decimal_mark=table.decimal_mark,
        )
        self._scope = MessageScope(self._message, bus.config.var, bus.services.zone, bus.config.names)
        planner = bus.planners.current(route)
        self._work = Work(ignore_guess) if planner is None else planner.work_on("")
        self._chooser: _RoutingChooser | _DecisionChooser
        if is_routing:
            self._chooser = _RoutingChooser(bus, self._with_waiver(table.route_of(use)), decision)
        else:
            finder = RuleFinder(decision, bus.services.zone)
            self._chooser = _DecisionChooser(TableRules(decision, use.place, list(self._programs.values()), finder))

    def _with_waiver(self, route: RouteSpec) -> RouteSpec:
        """The route with `missing = "false"`, if a waiver accepts an absent field in its cases."""
        place = ("route", self._message.route, "cases")
        is_waived = route.allows_empty and self._warnings.has_waiver(ABSENT_NAME, place, self._message.accepted_at)
        return replace(route, missing=None) if is_waived else route

    def list_choices(self, typed: Mapping[str, str]) -> dict[Given, _Choice]:
        """Returns which rows are chosen for the typed values.

        The choice for the usual form of each value comes first, and then those that another form would give.
        """
        forms = {name: self._list_forms(item, typed.get(name, "").strip()) for name, item in self._programs.items()}
        usual = {name: found[0] for name, found in forms.items()}
        first = self._choose(usual)
        others: dict[Given, _Choice] = {}
        deciding: dict[str, _Form] = {}
        for changed in _list_changes(forms):
            choice = self._choose(usual | changed)
            is_new = len(changed) == 1 or choice not in others.values()
            if choice != first and is_new:
                others[_name_forms(changed)] = choice
                deciding |= {name: usual[name] for name in changed}
        return {_name_forms(deciding): first, **others}

    def _list_forms(self, program: ExpressionProgram, text: str) -> list[_Form]:
        """The forms that the expression of a column can give to a typed value, the usual one first."""
        if not text:
            return self._list_empty_forms(program)
        as_text = _Form(text, "a text")
        number = None
        with suppress(ValueError):
            number = self._table.parse_number(text)
        if number is None or program.type == "string":
            return [as_text]
        as_number = _Form(int(number) if number.as_tuple().exponent == 0 else number, "a number")
        if program.type in NUMERIC:
            return [as_number]
        return [as_text] if _PADDED.match(text) else [as_text, as_number]

    def _list_empty_forms(self, program: ExpressionProgram) -> list[_Form]:
        """Returns the forms that a value can have if the person has typed nothing for it.

        An expression such as `default(body.kg, 0)` has a value without its field.
        """
        with suppress(MessageError, ExpressionError):
            value = value_or_null(program, self._scope)
            if value is not None:
                return [_Form(value)]
        return [_Form("", "empty"), _Form(None, "not in the message")]

    def _choose(self, forms: Mapping[str, _Form]) -> _Choice:
        doubts: list[Doubt] = []
        work = replace(self._work, keep_doubt=lambda guess: doubts.append(Doubt.of(guess)))
        values = [form.value for form in forms.values()]
        choice = call_with(WORK, work, self._chooser.choose, values, self._scope, self._limit)
        for doubt in doubts:
            if self._warnings.find(doubt, self._message.route, self._message.accepted_at) is not None:
                return _Choice(outcome=f"the message {_HELD}: {doubt.meaning}")
        return choice


def _list_changes(forms: Mapping[str, Sequence[_Form]]) -> Iterator[dict[str, _Form]]:
    """Yields the other form of each value alone, and then those of all values together."""
    others = {name: found[1] for name, found in forms.items() if found[1:]}
    for name, form in others.items():
        yield {name: form}
    if len(others) > 1:
        yield others


def _name_forms(forms: Mapping[str, _Form]) -> Given:
    return tuple(f"{name} is {form.name}" for name, form in forms.items())
