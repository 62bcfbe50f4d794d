"""Follows the body of a message through a route: bytes or a tree, changed or not. Reports steps and expressions that
cannot work on it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.contract_flow import ContractFlow
from esb.config.lint.contract_shape import TextShape
from esb.config.lint.unknown_fields import FieldAccessChecker, KnownFields, LocatedText
from esb.config.model import CaseSpec, ComponentSpec, Config, Place, RecipientSpec, RouteSpec, StepSpec, TopicSpec
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.toml.diagnostics import Diagnostics
from esb.expressions.operator_types import describe_type
from esb.plugin.option_types import Expression, Template

_BYTES_EXPRESSIONS = ("bytes(", "base64.decode(", 'b"', "b'")
"""Beginnings of expressions whose value is bytes."""


class BodyState(Struct, frozen=True):
    """What is certain about the body.

    `kind`: `bytes` as received, a `tree`, `mapped` (no format yet), `written` (bytes whose tree is still readable),
    `left` in the store because it is large, or `unknown`. `changed`: it differs from what was read as `format`.
    `fields`: its known fields. `header_once`: its header must stand only once in a file that joins several bodies.
    `text_format`: the format whose values are all texts, as long as no step has changed one."""

    kind: Literal["bytes", "tree", "mapped", "written", "left", "unknown"] = "bytes"
    format: str = ""
    changed: bool = False
    fields: KnownFields | None = None
    header_once: bool = False
    text_format: str = ""


class BodyFlow:
    """Follows one route, from its source to every recipient. `header_once_places` are the places of reads and writes
    whose format writes its header only once a file."""

    def __init__(
        self,
        config: Config,
        route: RouteSpec,
        diagnostics: Diagnostics,
        expressions: ExpressionChecker,
        fields: FieldAccessChecker,
        header_once_places: Collection[Place],
    ) -> None:
        self._config = config
        self._route = route
        self._diagnostics = diagnostics
        self._expressions = expressions
        self._fields = fields
        self._header_once_places = header_once_places
        self._prefix = f'route "{route.name}": '
        self._contract_flow = ContractFlow(config, route, diagnostics, fields)

    def check(self) -> None:
        route = self._route
        body = self._apply_steps(route.do, BodyState())
        self._check_keys()
        self._check_recipients(route.to, body)
        for case in route.cases:
            self._check_case(case, body)

    def _check_case(self, case: CaseSpec, body: BodyState) -> None:
        if case.when is not None:
            self._check_text(case.when, (*case.place, "when"), body, template=False)
            self._check_condition(case.when, (*case.place, "when"))
        body = self._apply_steps(case.do, body)
        self._check_recipients(case.to, body)

    def _check_recipients(self, items: Sequence[RecipientSpec], body: BodyState) -> None:
        """Checks a whole `to`. A choice among several of its items is checked once."""
        for choice in dict.fromkeys(to.choice for to in items if to.choice is not None):
            self._check_text(choice.selector, (*choice.place, choice.key), body, template=True)
        for to in items:
            self._check_recipient(to, body)

    def _check_recipient(self, to: RecipientSpec, body: BodyState) -> None:
        target = self._config.targets.get(to.target or "")
        received, body = body, self._apply_steps(to.do, body)
        if target is None:
            topic = self._config.topics.get(to.topic or "", TopicSpec())
            self._contract_flow.check(
                to, (self._apply_unchecked(to.do[:-1], received) if topic.contract else body).fields
            )
            if topic.partition_by is not None:
                here: Place = ("topic", str(to.topic), "partition_by")
                self._check_target_field(to, f"topic {to.topic}", topic.partition_by, here, body)
            return self._check_output(to, body)
        self._contract_flow.check(to, self._apply_unchecked(target.do[:-1] if target.accepts else (), body).fields)
        body = self._apply_steps(target.do, body)
        parts = [target, *(self._config.targets[name] for name in target.members if name in self._config.targets)]
        texts = [(text, place) for part in parts for text, place in expressions_in(part) if isinstance(text, Template)]
        texts += [(target.order_by, (*target.place, "order_by"))] if target.order_by is not None else []
        for text, place in texts:
            self._check_target_field(to, target.name, text, place, body)
        return self._check_output(to, body)

    def _check_target_field(self, to: RecipientSpec, name: str, text: Template, place: Place, body: BodyState) -> None:
        """Checks a text that a target or a topic evaluates itself."""
        if field := self._unread_field(text, body, template=True):
            message = f"{self._prefix}{name} uses {field}, but the body has not been read"
            self._diagnostics.add(to.place, "E178", message, 'add { read = "json" } (or xml, csv) to do')
        self._check_fields(text, place, body, template=True)

    def _apply_unchecked(self, steps: Sequence[StepSpec], body: BodyState) -> BodyState:
        """The body after the steps in front of the contract check; nothing is reported."""
        for step in steps:
            after = self._apply_step(step, body)
            body = after if step.condition is None or after == body else BodyState("unknown")
        return body

    def _check_keys(self) -> None:
        """Checks `once` and `keys`, which see the message after the leading read and check steps, before any other
        step."""
        route, body = self._route, BodyState()
        for step in route.do:
            if step.component.name not in ("read", "check"):
                break
            body = self._apply_step(step, body)
        if route.once is not None:
            place = next((source.place for source in route.sources if source.once is route.once), route.place)
            self._check_text(route.once, (*place, "once"), body, template=True)
        for name, text in route.keys.items():
            self._check_text(text, (*route.place, "keys", name), body, template=True)

    def _apply_steps(self, steps: Sequence[StepSpec], body: BodyState) -> BodyState:
        """Checks the steps one after the other, and returns the body after them."""
        for step in steps:
            if step.condition is not None:
                self._check_text(step.condition, (*step.place, "if"), body, template=False)
                self._check_condition(step.condition, (*step.place, "if"))
            self._check_step(step, body)
            after = self._apply_step(step, body) if not step.inner else self._apply_inner(step, body)
            body = (
                after
                if step.condition is None or after == body
                else BodyState("unknown", header_once=after.header_once)
            )
        return body

    def _apply_inner(self, step: StepSpec, body: BodyState) -> BodyState:
        """The body after a step with inner steps: `unknown` unless all of them leave it alike."""
        states = [self._apply_steps(inner, body) for inner in step.inner]
        states += [] if step.component.name == "cases" else [body]
        if len({(state.kind, state.format, state.header_once) for state in states}) > 1:
            return BodyState("unknown")
        changed = step.component.name == "repair" or any(state.changed for state in states)
        return replace(states[0], changed=changed, fields=None, text_format="" if changed else states[0].text_format)

    def _apply_step(self, step: StepSpec, body: BodyState) -> BodyState:
        after = _state_after(step, body)
        known = None if body.fields is None else body.fields.after_step(step)
        if step.component.name == "read" and body.kind != "bytes":
            known = None  # the written body is read again, and its names may have another root
        main = getattr(step.options, step.component.main)
        if step.component.name == "check" and not self._only_notes_faults(step):
            known = self._fields.fields_of_contract(str(main)) or known
        elif step.component.name == "map" and after.kind == "mapped":
            known = self._fields.fields_of_map(str(main))
        if step.component.name == "write":
            after = replace(after, header_once=step.place in self._header_once_places)
        return replace(after, fields=known, text_format=_text_format_after(step, body))

    def _only_notes_faults(self, step: StepSpec) -> bool:
        """Whether a message that breaks the contract goes on."""
        return (step.bad or self._route.bad).kind == "note"

    def _check_step(self, step: StepSpec, body: BodyState) -> None:
        """Reports a step that cannot work on this body."""
        name = step.component.name
        main = getattr(step.options, step.component.main)
        where: Place = (*step.place, name)
        if name == "read" and body.kind in ("tree", "mapped"):
            message = f"{self._prefix}the body has already been read"
            self._diagnostics.add(where, "E179", message, "remove this read, or add a write before it")
        if name in ("write", "map", "split", "gather", "check", "repair") and body.kind == "left":
            message = (
                f"{self._prefix}{name} needs the fields of the body, but store_body_over may have left it in the store"
            )
            self._diagnostics.add(where, "E178", message, f"move this {name} before store_body_over")
        if name == "read" and step.place in self._header_once_places:
            message = f"{self._prefix}this value of header is only for write"
            self._diagnostics.add((*step.place, "header"), "E186", message, "write header = true, or false")
        if name == "write" and main == "csv" and body.kind == "tree" and body.format in ("json", "jsonl"):
            self._check_columns(step, where)
        if body.kind in ("bytes", "written"):
            self._check_on_bytes(step, name, main, where, written=body.kind == "written")
        if name == "map":
            self._check_map(str(main), where, body)
        if name == "decide" and main in self._config.decisions:
            for column, text in self._config.decisions[main].when.items():
                self._check_fields(text, ("decision", main, "when", column), body, template=False)
        if body.kind == "bytes" or body.fields is not None or body.text_format:
            for text, place in expressions_in(step):
                is_part_key = name == "split" and place[len(step.place)] in ("once", "keys")
                seen = self._apply_step(step, body) if is_part_key else body
                self._check_text(text, place, seen, template=isinstance(text, Template))

    def _check_on_bytes(self, step: StepSpec, name: str, main: Any, where: Place, *, written: bool) -> None:
        """Reports what a step cannot do with bytes, received or written."""
        if name == "tap" and step.options.mask and not written:
            self._report_unread((*step.place, "mask"), "mask needs the fields of the body")
        if name in ("write", "split", "gather") or (written and self._needs_tree(step, name, main)):
            self._report_unread(where, f"{name} needs the fields of the body", written=written)
        elif name in ("set", "remove"):
            for path in main:
                if str(path).startswith("body"):
                    place = (*where, path) if name == "set" else where
                    self._report_unread(place, f"{path} is a field of the body", written=written)
        elif name in ("enrich", "decide", "ask", "saga") and step.options.into is not None:
            self._report_unread((*step.place, "into"), f"{step.options.into} is a field of the body", written=written)

    def _needs_tree(self, step: StepSpec, name: str, main: Any) -> bool:
        """Whether the step needs a tree. A check among the steps of a target or topic parses the written body
        itself; an XML Schema checks the bytes."""
        reads = name == "check" and step.place[0] in ("target", "topic")
        return name in ("check", "repair") and not reads and self._fields.checks_tree(str(main))

    def _check_columns(self, step: StepSpec, where: Place) -> None:
        """Warns of a CSV file whose columns are those of the first item of a list, which can be empty."""
        options = getattr(step.options, "codec_options", {})
        is_split = any(other.component.name == "split" for other in self._route.do)
        if "columns" not in options and options.get("header", True) is True and not is_split:
            message = f"{self._prefix}a list without items cannot be written as csv: its columns are unknown"
            self._diagnostics.warn(where, "W327", message, 'name the columns: columns = ["id", "name"]')

    def _check_map(self, name: str, place: Place, body: BodyState) -> None:
        """Checks the fields that a map reads."""
        spec = self._config.maps.get(name)
        is_reported = False
        for path, value in leaves({} if spec is None else spec.fields):
            if isinstance(value, str) and (len(path) == 1 or path[-1] not in ("text", "map")):
                field = self._unread_field(value, body, template=False)
                if field and not is_reported:
                    self._report_unread(place, f"the map uses {field}")
                    is_reported = True
                self._check_fields(value, ("map", name, *path), body, template=False)

    def _report_unread(self, place: Place, reason: str, offset: int | None = None, *, written: bool = False) -> None:
        message, hint = "the body has not been read", 'add { read = "json" } (or xml, csv) before it'
        if written:
            message, hint = "a write before this step has already encoded it", "move it before that write"
        self._diagnostics.add(place, "E178", f"{self._prefix}{reason}, but {message}", hint, offset=offset)

    def _check_text(self, text: str, place: Place, body: BodyState, *, template: bool) -> None:
        if field := self._unread_field(text, body, template=template):
            at = text.find(field)
            self._report_unread(place, f"this uses {field}", text.find("body") if at < 0 else at)
        self._check_fields(text, place, body, template=template)

    def _check_condition(self, text: str, place: Place) -> None:
        """Reports a condition that is certainly neither true nor false."""
        for program in self._expressions.parse_all(text, False):
            if program.type not in ("bool", "dyn"):
                message = f"{self._prefix}a condition must be true or false, not {describe_type(program.type)}"
                self._diagnostics.add(place, "E224", message, "compare it, for example with == or >, or use has(...)")

    def _check_fields(self, text: str, place: Place, body: BodyState, *, template: bool) -> None:
        """Checks the fields of a text against those that a contract or a map gives."""
        if body.fields is not None:
            located = LocatedText(text, place, template, self._prefix)
            self._fields.check(located, body.fields)
            if body.kind == "mapped":
                self._fields.check_types(located, body.fields)

        if body.text_format:
            located = LocatedText(text, place, template, self._prefix)
            self._fields.check_types(located, KnownFields(f"read {body.text_format}", TextShape()))

    def _unread_field(self, text: str, body: BodyState, *, template: bool) -> str:
        """A field that a text reads while the body is still bytes, or ""."""
        if body.kind != "bytes" or "body" not in text:
            return ""
        fields = [field for program in self._expressions.parse_all(text, template) for field in sorted(program.fields)]
        return next((field for field in fields if field.startswith(("body.", "body["))), "")

    def _check_output(self, to: RecipientSpec, body: BodyState) -> None:
        """A mapped body needs a write. A changed one is written in the format of the last read, which is worth a
        warning."""
        name = to.target or to.name.replace(":", " ")
        target = self._config.targets.get(to.target or "")
        if body.header_once and not (target and target.component.heads and target.component.heads(target.options)):
            message = f'{self._prefix}header = "once" needs a target that appends to one file, not {name}'
            self._diagnostics.add(to.place, "E186", message, "give a file target append = true, or write header = true")
        if body.kind == "mapped":
            message = f"{self._prefix}the mapped body for {name} needs a write"
            self._diagnostics.add(to.place, "E175", message, 'add { write = "json" } after the map')
        elif body.kind == "tree" and body.changed:
            message = f"{self._prefix}the changed body for {name} is written as {body.format}, as it was read"
            self._diagnostics.warn(to.place, "W301", message, f'write it explicitly: {{ write = "{body.format}" }}')


def _text_format_after(step: StepSpec, body: BodyState) -> str:
    """The format whose values are all texts; "" once a step may have changed the type of one."""
    name, main = step.component.name, str(getattr(step.options, step.component.main))
    if name == "read":
        typed = getattr(step.options, "codec_options", {}).get("types")
        return main if main in ("csv", "xml") and not typed else ""
    if name == "check" and "@" not in main:
        return ""  # one of several versions; a map may have converted it
    return (
        body.text_format
        if name in ("write", "check", "keep", "log", "split", "sample", "tap", "delay", "expire")
        else ""
    )


def _state_after(step: StepSpec, body: BodyState) -> BodyState:
    """The body after a step that ran."""
    options = step.options
    match step.component.name:
        case "read":
            return BodyState("tree", str(getattr(options, step.component.main)))
        case "write":
            return BodyState("written" if body.kind != "left" else "unknown")  # reported once already
        case "map" if getattr(options, "into", None) is None:
            return BodyState("mapped")
        case "map" | "enrich" | "decide" | "ask":
            return replace(body, changed=True)
        case "saga":
            return body if options.into is None else replace(body, changed=True)
        case "set" if str(options.fields.get("body", "")).lstrip().startswith(_BYTES_EXPRESSIONS):
            return BodyState("unknown")  # bytes are sent as they are
        case "set" | "remove":
            paths = getattr(options, step.component.main)
            return replace(body, changed=True) if any(str(path).startswith("body") for path in paths) else body
        case "gather":
            return BodyState("tree", "json")
        case "check" | "keep" | "log" | "split" | "resequence" | "sample" | "tap" | "delay" | "expire":
            return body
        case "reply" | "answers":
            return body
        case "store_body_over":
            return BodyState("left")
        case _:
            return BodyState("unknown")


def expressions_in(spec: ComponentSpec) -> Iterator[tuple[Template | Expression, Place]]:
    """The expressions and templates among a component's options, each with its place."""
    for path, value in leaves(spec.options):
        if isinstance(value, (Template, Expression)):
            first = spec.component.name if path[0] == spec.component.main else path[0]
            yield value, (*spec.place, first, *path[1:])
