"""Completes the reason of a held message with the field that it is about, and with the lines that would let it flow."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import cached_property
from itertools import islice
from typing import Any, Final

from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.tables.decision import Decision
from esb.config.tools.affected_routes import places_of_route
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep, Placeholder
from esb.engine.routing.content_router import describe_lack
from esb.engine.routing.guesses.guess_places import Lines, list_lines, quote_for_line
from esb.engine.store.records import NO_CASE
from esb.errors import ExpressionError, MessageError, MissingField, as_sentence, with_hint
from esb.expressions import Environment, ExpressionProblems, ExpressionProgram
from esb.expressions.case_list import literal_comparison
from esb.expressions.default_lines import DefaultLine, Role, find_defaults, join_lines
from esb.expressions.field_hints import with_fields
from esb.expressions.syntax.syntax_tree import Logic
from esb.message.guesses import without_guesses
from esb.message.values.near_keys import find_case_function
from esb.message.xml.element_text import element_text
from esb.plugin.option_types import Expression, Template

_LACK_CODES: Final = (MissingField.code, "M261", "M285")
"""A field is lacking, or a placeholder or a header is null."""
_MAX_CASES: Final = 100
_NAME_QUOTES: Final = ("file", "folder", "topic", "filter")

Scope = Mapping[str, Any]


class HoldHints:
    """Words the reasons for which one route holds messages. Their hints have only texts of the configuration."""

    def __init__(self, route: CompiledRoute, config: Config) -> None:
        self._route = route
        self._config = config
        self._places: dict[str, tuple[str | int, ...]] = {}

    def describe(self, error: MessageError, defaults: Sequence[DefaultLine] = ()) -> str:
        """Returns the reason for an error, with its own defaults or else with these."""
        if not isinstance(error, ExpressionError):
            places = [problem.place for problem in error.errors[:1] if problem.place.startswith("body")]
            return self._with_defaults(with_fields(str(error), places), defaults)
        reason = self._quoted(str(error), error.text)
        if error.operands and not any(field in reason for field in error.operands):
            reason = f"{', '.join(error.operands)}: {reason}"
        return self._with_defaults(reason, error.defaults or defaults)

    def describe_undecided(self, scope: Scope, lacks: str) -> str:
        """Returns the reason for cases that cannot choose, because the field `lacks` has no value."""
        spec = self._route.spec
        defaults = self._for_cases(scope, lacks) if spec.allows_empty else []
        return self._with_defaults(describe_lack(spec, lacks, has_defaults=bool(defaults)), defaults)

    def describe_unmatched(self, scope: Scope) -> str:
        """Returns the reason for a message without a true case. If it is held, and a case lists one of its values in
        another letter case, the reason has a hint.
        """
        if self._route.spec.unmatched.kind not in ("park", "quarantine"):
            return NO_CASE
        for source, (program, literals) in self._compared.items():
            with suppress(MessageError):
                value = element_text(without_guesses(program.evaluate, scope))
                if isinstance(value, str) and value not in literals:
                    function, _ = find_case_function(value, literals.__contains__)
                    if function:
                        return with_hint(NO_CASE, f"write {function}({source}) if the letter case does not count")
        return NO_CASE

    @cached_property
    def _compared(self) -> dict[str, tuple[ExpressionProgram, set[Any]]]:
        """The expressions that the cases compare with literals, each with these. A table has its own hints."""
        spec = self._route.spec
        compared: dict[str, tuple[ExpressionProgram, set[Any]]] = {}
        if spec.decision is not None or spec.number_keys is not None:
            return compared
        for text in islice(spec.written_conditions.values(), _MAX_CASES):
            program = self._route.environment.compile(text)
            for subject, literals in _list_comparisons(program.tree):
                _, known = compared.setdefault(program.source(subject), (program.subprogram(subject), set()))
                known.update(literals)
        return compared

    def _with_defaults(self, reason: str, defaults: Sequence[tuple[str, str]]) -> str:
        """Adds the lines to a reason, each with the quotes that its expression allows."""
        if not defaults:
            return reason
        advice = [self._quoted(f"write {line}", text).removeprefix("write ") for line, text in defaults]
        fields = "the field is" if len(set(advice)) == 1 else "these fields are"
        return f"{as_sentence(reason)} Write {join_lines(advice)} if {fields} optional"

    def for_step(self, step: CompiledStep, scope: Scope, error: MessageError) -> list[DefaultLine]:
        """The defaults for all expressions and templates in the options of a step that has failed for a lack."""
        cause = error if isinstance(error, ExpressionError) else None
        if not _is_lack(error) or error.outcome or (cause is not None and cause.defaults):
            return []
        programs = list(_programs_of(step, self._route.environment))
        if cause is not None and all(program.text != cause.text for program, _ in programs):
            return []
        return [line for program, role in programs for line in find_defaults(program, scope, role, cause)]

    def _for_cases(self, scope: Scope, lacks: str) -> list[DefaultLine]:
        """The defaults for the route's conditions, which cannot choose because the field `lacks` has no value."""
        spec = self._route.spec
        lines: list[DefaultLine] = []
        for column, text in enumerate(islice(spec.written_conditions.values(), _MAX_CASES)):
            program = self._route.environment.compile(text)
            if spec.decision is not None or spec.number_keys is not None:
                is_number = text == lacks and spec.decision is not None and _has_number_range(spec.decision, column)
                lines += find_defaults(program, scope, "number" if is_number else "value")
                continue
            condition = program.for_step(allows_absent=False)
            lines += find_defaults(condition, scope, "condition")
            with suppress(MessageError):
                if spec.match == "first" and without_guesses(condition.truth, scope) is True:
                    break
        return lines

    def _quoted(self, hint: str, expression: str) -> str:
        if '"' not in hint or not expression:
            return hint
        if expression not in self._places:
            self._places[expression] = next((place for place, value in self._lines if expression in value), ())
        return quote_for_line(hint, self._config, self._places[expression])

    @cached_property
    def _lines(self) -> Lines:
        """The texts of the configuration: those of this route first, and then the shortest."""
        own = {place[:2] for place in places_of_route(self._config, self._route.spec.name)}
        return sorted(list_lines(self._config), key=lambda line: (line[0][:2] not in own, len(line[1])))


def defaults_for_placeholders(
    placeholders: Sequence[Placeholder], scope: Scope, error: MessageError
) -> list[DefaultLine]:
    """The defaults for all placeholders of a target, if the error is about a lack. A key gets none."""
    lines: list[DefaultLine] = []
    for item in placeholders:
        if _is_lack(error) and item.as_key is None and item.make_body is None:
            is_name = item.quote in _NAME_QUOTES or bool(item.parts)
            lines += find_defaults(item.program, scope, "name" if is_name else "text")
    return lines


def _list_comparisons(tree: Any) -> Iterator[tuple[Any, tuple[Any, ...]]]:
    """Yields each `X == "a"` and `X in ["a", "b"]` that `&&` and `||` join, as X and its literals."""
    if found := literal_comparison(tree):
        yield found
    elif isinstance(tree, Logic):
        for part in tree.parts:
            yield from _list_comparisons(part)


def _is_lack(error: MessageError) -> bool:
    return error.code in _LACK_CODES


def _programs_of(step: CompiledStep, environment: Environment) -> Iterator[tuple[ExpressionProgram, Role]]:
    """Yields the expressions in the options of a step, each with the role of its result.

    The templates of a split or a fold are keys. A default there would join messages that have nothing in common.
    """
    for path, value in leaves(step.spec.options):
        with suppress(ExpressionProblems):
            if isinstance(value, Template) and step.kind not in ("split", "fold"):
                segments = environment.compile_template(value).segments
                role: Role = "name" if step.effect.lookup or step.request_targets else "text"
                yield from ((part, role) for part in segments if not isinstance(part, str))
            elif isinstance(value, Expression):
                yield environment.compile(value), _role_of(str(path[-1]), step)


def _role_of(option: str, step: CompiledStep) -> Role:
    if option not in step.effect.sets:
        return "value"
    return "field" if option.startswith("body") else "text" if option.startswith("header") else "value"


def _has_number_range(decision: Decision, column: int) -> bool:
    cells = (cell for rule in decision.rules for cell in (rule.conditions[column], *rule.conditions[column].ranges))
    return any(type(limit.value) is Decimal for cell in cells for limit in (cell.low, cell.high) if limit is not None)
