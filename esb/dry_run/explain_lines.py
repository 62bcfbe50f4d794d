"""Writes the lines of `esb explain`: one for each planning event, with secret values masked."""

from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from typing import Any, Final

from msgspec import Struct, to_builtins

from esb.config.contracts.waivers import Waiver
from esb.config.hidden_rows import RoutingTable, name_row
from esb.config.model import Config
from esb.dry_run.field_findings import join_paths, leaf_paths
from esb.engine.routing.compiled_route import CompiledChoice, CompiledRoute, CompiledStep
from esb.engine.routing.masked_text import with_message
from esb.engine.routing.plan_context import PlanListener
from esb.engine.store.records import NewDelivery
from esb.errors import EsbError, ExpressionError, MessageError, describe
from esb.message.bodies.comparison import format_json
from esb.message.delivery_marks import RESPONSE_ROUTE_KEY, planned_values
from esb.message.guesses import without_guesses
from esb.message.masking import Mask
from esb.message.message import Message, MessageScope
from esb.message.part_names import NO_NAMES, Names
from esb.message.shapes.walks import declared_fields
from esb.message.xml.element_text import element_text
from esb.plugin.members import CodecMembers
from esb.plugin.option_types import Duration
from esb.redaction import one_line

Path = tuple[str, ...]

MAX_ITEM_CHARS: Final = 300


class ExplainLine(Struct, frozen=True):
    """One line of the explanation.

    `kind`: step, finding, map, case, leaf, to, delivery, topic, route, tap, parts, writes, guess or format. A leaf is
    a part of a condition: `decided` means that it determined the value of its case, `marked` that it is the first one
    that made the case not true, and `sides` are the compared expressions with their values. A `marked` case failed and
    ended the message."""

    kind: str
    name: str
    text: str
    taken: bool = False
    marked: bool = False
    decided: bool = False
    sides: tuple[tuple[str, str], ...] = ()


class ExplainWriter(PlanListener):
    """Collects the lines of an explanation in `lines`: one or more for each planning event, with hidden values
    masked.
    """

    def __init__(self, config: Config, mask: Mask, names: Names = NO_NAMES) -> None:
        self._names = names
        self.lines: list[ExplainLine] = []
        self._config = config
        self._mask = mask
        self._after_map = False

    def _learn(self, *messages: Message) -> None:
        """Adds the values of these messages' hidden fields to the mask, so that later lines do not show them.

        Some values appear only after a read step or a lookup.
        """
        if self._mask.has_fields:
            self._mask = with_message(self._mask, *messages)

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        self._learn(*(after[:1] if isinstance(after, Sequence) else [before]))
        if self._after_map and (step.kind == "check" or step.effect.body == "written"):
            self._add_unset_fields(step, before)
        if after is None:
            text = "skipped: its if is false"
        elif isinstance(after, BaseException):
            text = f"{_error_name(after)} {self._mask.text(describe(after))}"
        elif step.kind == "check":
            text = f"valid for {step.step.contract.name}"
        else:
            explain = step.members.explain_result
            done = "done" if len(after) == 1 else f"{len(after)} messages"
            text = done if explain is None else self._mask.values(explain(before))
        self.lines.append(ExplainLine("step", step.name, text, not isinstance(after, BaseException)))
        self.lines += self.list_items(after)
        if isinstance(after, MessageError) and len(after.errors) > 1:
            self.lines += [ExplainLine("finding", item.place, self._mask.text(item.message)) for item in after.errors]
        if isinstance(after, Sequence) and (step.effect.map is not None or step.members.fields_read is not None):
            self._after_map = True

    def list_items(self, error: object) -> list[ExplainLine]:
        """A line for each item of a list at which a map has failed, the outermost first."""
        items = error.items if isinstance(error, ExpressionError) else ()
        return [
            ExplainLine("finding", f"item {number} of {name}", self._format_item(name, item))
            for name, number, item in items
        ]

    def _format_item(self, written: str, item: object) -> str:
        if self._mask.hidden_field_in(written) is not None:
            return self._format(written, item)
        tree = self._mask.tree(to_builtins(item, builtin_types=(Decimal,), enc_hook=str))
        return one_line(self._mask.values(format_json(tree)), MAX_ITEM_CHARS)

    def insert(self, index: int, findings: Iterable[tuple[str, str]]) -> None:
        """Inserts findings about fields in front of the line with this index."""
        self.lines[index:index] = [ExplainLine("map", name, self._mask.values(text)) for name, text in findings]

    def on_waived(self, step: CompiledStep, waivers: Sequence[Waiver]) -> None:
        self.lines.append(ExplainLine("step", step.name, "; ".join(map(str, waivers)), True))

    def on_stopped(self, step: CompiledStep, message: Message) -> None:
        if step.kind != "fold":
            return
        try:
            text = self._mask.text(step.step.explain(message))
            is_ok = True
        except Exception as error:
            text = f"{_error_name(error)} {self._mask.text(describe(error))}"
            is_ok = False
        self.lines.append(ExplainLine("step", step.name, text, is_ok))

    def _add_unset_fields(self, step: CompiledStep, message: Message) -> None:
        """Adds a line with the fields that a contract or a format's columns declare and the map before did not set."""
        self._after_map = False
        if unset := _unset_fields(step, message.body):
            self.lines.append(ExplainLine("map", "never set", join_paths(unset)))

    def on_turn(self, message: Message, text: str, key: str) -> None:
        shown = f'"{self.value(text, key, message.route)}", after the earlier messages with this key'
        self.lines.append(ExplainLine("step", "order_by", shown, True))

    def on_cases(self, route: CompiledRoute, scope: MessageScope, taken: Sequence[int]) -> None:
        if route.spec.decision is not None or route.spec.has_long_table:
            self._add_matching_rows(route, scope, taken)
            return
        add = self._choose_case_writer(route)
        for index in range(len(route.cases)):
            add(route, scope, index, taken=index in taken)

    def on_case_failed(self, route: CompiledRoute, scope: MessageScope, failed: int) -> None:
        add = self._choose_case_writer(route)
        first = failed if route.spec.has_long_table else 0
        for index in range(first, failed + 1):
            add(route, scope, index, failed=index == failed)

    def _choose_case_writer(self, route: CompiledRoute) -> Callable[..., None]:
        return self._add_hidden_row if self._hides_rows(route) else self._add_case

    def _hides_rows(self, route: CompiledRoute) -> bool:
        """Whether the route's routing table compares a hidden field, so that the keys of its rows must not be shown."""
        return RoutingTable.of(self._config, route.spec.name).find_hidden(self._mask) is not None

    def _add_matching_rows(self, route: CompiledRoute, scope: MessageScope, taken: Sequence[int]) -> None:
        """Adds the values that a long routing table, or one with `when`, has compared, and the rows that they meet."""
        values = []
        for program in map(route.environment.compile, route.spec.written_conditions.values()):
            trace = without_guesses(program.trace, scope)
            if trace.error is None:
                values.append(f"{program.text} is {self._format(program.text, trace.value)}")
            else:
                values.append(self._mask.text(trace.error))
        self.lines.append(ExplainLine("step", "cases", ", ".join(values), True))
        for index in taken:
            case = route.spec.case_of_row(index)
            if case.when is None:
                self.lines.append(ExplainLine("case", case.name, "otherwise", True))
            elif self._hides_rows(route):
                self.lines.append(ExplainLine("case", name_row(index), "true", True))
            else:
                self.lines.append(ExplainLine("case", case.name, f"{name_row(index)} matches", True))

    def _add_hidden_row(
        self, route: CompiledRoute, scope: MessageScope, index: int, *, taken: bool = False, failed: bool = False
    ) -> None:
        """Adds the line of a row whose key is a hidden value."""
        if route.spec.case_of_row(index).when is None:
            self._add_case(route, scope, index, taken=taken)
        else:
            self.lines.append(ExplainLine("case", name_row(index), str(taken).lower(), taken, failed))

    def _add_case(
        self, route: CompiledRoute, scope: MessageScope, index: int, *, taken: bool = False, failed: bool = False
    ) -> None:
        """Adds the lines of a case and of the parts of its condition."""
        case = route.spec.case_of_row(index)
        name = case.name
        if case.when is None:
            self.lines.append(ExplainLine("case", name, "otherwise", taken))
            return
        program = route.environment.compile(case.when)
        trace = without_guesses(program.trace, scope)  # it also evaluates the parts that planning has skipped
        if taken and trace.value is False and route.spec.number_keys is not None:
            self.lines.append(ExplainLine("case", name, "the key matches in another letter case", True))
            return
        text = self._format(program.text, trace.value) if trace.error is None else self._mask.text(trace.error)
        self.lines.append(ExplainLine("case", name, text, taken, failed))
        first = None if trace.value is True else next((leaf for leaf in trace.leaves if leaf.decided), None)
        self.lines += [self._leaf_line(leaf, marked=leaf is first) for leaf in trace.leaves]

    def _leaf_line(self, leaf: Any, *, marked: bool) -> ExplainLine:
        shown = [(text, self._format(text, value).removeprefix(f"{text} is ")) for text, value in leaf.sides]
        condition = self._mask.condition(leaf.text)
        sides = tuple((text, value) for text, value in shown if text != value and text in condition)
        value = self._format(leaf.text, leaf.value) if leaf.error is None else self._mask.text(leaf.error)
        return ExplainLine("leaf", condition, value, leaf.value is True, marked, leaf.decided, sides)

    def on_choice(self, choice: CompiledChoice, scope: MessageScope, names: Sequence[str]) -> None:
        others = [name for name in choice.allowed if name not in names]
        skipped = f", not {', '.join(others)}" if others else ""
        named = (", then " if choice.slip else ", ").join(names)
        self.lines.append(ExplainLine("to", str(choice.names.text), f"{named}{skipped}", True))

    def on_delivery(self, message: Message, delivery: NewDelivery) -> None:
        spec = self._config.targets[delivery.target]
        size = "the original bytes" if delivery.body is None else f"{delivery.body.size} bytes"
        order = "" if delivery.order_key is None else ", in the order of the key that it overwrites"
        if delivery.order_key is not None and spec.overwrites is None:
            order = f", order key {self.value(spec.order_by, delivery.order_key, message.route)}"
        planned = planned_values(delivery.values)
        values = "".join(f", {key} = {self.value(key, value, message.route)}" for key, value in planned.items())
        target, *members = (self._names.shown("target", name) for name in (delivery.target, *spec.members))
        among = f", to one of {', '.join(members)}" if members else ""
        among = f", in a batch of up to {spec.batch.count}" if spec.batch is not None else among
        if RESPONSE_ROUTE_KEY in delivery.values:
            among += f", its response to route {self._names.shown('route', delivery.values[RESPONSE_ROUTE_KEY])}"
        wait = delivery.due - message.accepted_at
        delay = f", after {Duration(wait)}" if wait > 0 else ""
        self.lines.append(ExplainLine("delivery", target, f"{size}{order}{values}{among}{delay}", True))

    def value(self, written: object, text: str, route: str) -> str:
        """Returns a computed text for display. It is masked if its expression, `written`, names a hidden field."""
        hidden = self._mask.hidden_field_in(str(written), route)
        return self._mask.text(text) if hidden is None else self._mask.alias(hidden, text)

    def _format(self, written: str, value: Any) -> str:
        """A value as text, at most 40 characters. It is masked when its expression names a hidden field."""
        if isinstance(value, BaseException):
            return self._mask.text(describe(value))
        builtin = to_builtins(value, enc_hook=str)
        hidden = self._mask.hidden_field_in(written)
        if hidden is not None and not isinstance(value, bool):
            return self._mask.alias(hidden, builtin)
        builtin, value = element_text(self._mask.tree(builtin)), element_text(value)
        text = str(builtin).lower() if isinstance(builtin, bool) else str(builtin)
        text = f'"{text}"' if isinstance(value, str) else text
        return text if len(text) <= 40 else f"{text[:37]}..."


def _error_name(error: BaseException) -> str:
    """The error's code, which `esb check --explain` explains; the class name of an error without a code."""
    return error.code if isinstance(error, EsbError) else f"{type(error).__name__}:"


def _unset_fields(step: CompiledStep, body: Any) -> list[Path]:
    """The fields that a check or a write declares, and the body lacks. A single value in place of an object counts as
    all its fields."""
    leaves = set(leaf_paths(body))
    if step.kind != "check":
        names = {leaf[0] for leaf in leaves if leaf}
        return [(name,) for name in CodecMembers.of(step.step.codec).columns if name not in names and () not in leaves]
    declared = declared_fields(step.step.contract.shape, leaves)
    return [path for path, is_set in declared.items() if not is_set and path[:-1] not in leaves]
