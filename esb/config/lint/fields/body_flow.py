"""Follows the body of a message through a route: bytes or a tree, changed or not. Reports steps and expressions that
cannot work on it."""

import json
import re
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from esb.config.contracts.known_fields import KnownFields
from esb.config.lint.fields.body_state import BodyState, state_after, text_format_after
from esb.config.lint.fields.contract_flow import ContractFlow
from esb.config.lint.fields.edited_paths import (
    Advice,
    body_path,
    compared_texts,
    joined_texts,
    named_fields,
    unreachable,
)
from esb.config.lint.fields.known_fields import fields_after_step
from esb.config.lint.fields.shape_types import (
    ListedNames,
    ShapedBody,
    first_list,
    written_as_text,
    written_in_two_forms,
)
from esb.config.lint.fields.table_columns import missing_in_rows, report_missing, rows_after
from esb.config.lint.fields.unknown_fields import FieldAccessChecker, LocatedText
from esb.config.lint.fields.void_lines import find_void_lines
from esb.config.lint.fields.written_fields import WrittenBody
from esb.config.lint.option_texts import expressions_in, option_place
from esb.config.lint.values.two_meanings import BodyFacts, expressions_of_map, two_meanings
from esb.config.map_fields import Computed, Each, MapEntry, expressions_of
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.sections.unavailable import each_of_step
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RecipientSpec, RouteSpec, TopicSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import links_of_step, steps_of, with_inner_steps
from esb.expressions.checks.operator_types import describe_type
from esb.message.shapes.shape import UNKNOWN_SHAPE
from esb.message.trees.arrays import ALWAYS
from esb.message.trees.item_scope import ONE_ITEM
from esb.message.trees.tree_rules import TreeRules
from esb.plugin.option_types import Template

_MAY_HAVE_TWO_MEANINGS: Final = re.compile(r"size|reverse|indexOf|map|transform|all|exists")
_WITH_LISTS: Final = ("json", "jsonl", "yaml", "msgpack")
_MAX_MAP_DEPTH: Final = 6
"""Keys above which a map within maps is not followed: it may use itself."""


class BodyFlow:
    """Follows the body through one route, from its source to every recipient, and reports steps and expressions that
    cannot work on it.

    `header_once_places` are the places of reads and writes whose format writes its header only once a file.
    """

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
        self.seen: dict[tuple[str, Place], BodyState] = {}
        """The body at each step and each text, by the route and the place."""
        self.sending_steps: list[tuple[StepSpec, BodyState]] = []
        """The steps that send copies or requests, each with the body in front of it."""
        reads = (step for step in with_inner_steps(route.do) if step.effect.shape)
        self._schema_reads = [step for step in reads if not fields.paths_of_contract(str(step.effect.shape))]
        """A field list is the user's own word, and is left out."""
        self._copied_amounts: dict[str, list[Place]] = {}
        """The fields that copy an amount which a shape declares as a string, by the declarer of the map's result."""
        self._copied_lists: dict[str, list[tuple[Place, str]]] = {}
        """The fields that copy an element which may repeat, with its name, in the same way."""
        paths = (path for step in with_inner_steps(route.do) for _, path in leaves(_arrays_of(step) or []))
        self._arrays = {str(path).rpartition(".")[2].removesuffix(ALWAYS) for path in paths}
        singles = {name for step in self._schema_reads for name in step.single_fields or ()}
        self._listed = ListedNames({name.rpartition(":")[2] for name in self._arrays}, singles)
        self._prefix = f'route "{route.name}": '
        self._contract_flow = ContractFlow(config, route, diagnostics, fields)

    def check(self) -> None:
        route = self._route
        body = self._apply_steps(route.do, BodyState())
        self._check_keys()
        self._check_recipients(route.to, body)
        self._check_conditions(body)
        for case in route.cases:
            self._check_recipients(case.to, self._apply_steps(case.do, body))

    def _check_conditions(self, body: BodyState) -> None:
        """Checks the conditions of the cases. A fault in the `on` of a table is reported there, and at no row."""
        route = self._route
        problems = self._diagnostics.problems
        before = len(problems)
        if route.number_keys is not None:
            self._check_text(route.number_keys.on, (*route.place, "cases", "on"), body, template=False)
        of_on = {(item.code, item.message) for item in problems[before:]}
        after = len(problems)
        for place, text in route.conditions.items():
            self._check_text(text, place, body, template=False)
            if route.decision is None:
                self._check_condition(text, place)
        problems[after:] = [item for item in problems[after:] if (item.code, item.message) not in of_on]

    def _check_recipients(self, items: Sequence[RecipientSpec], body: BodyState) -> None:
        """Checks a whole `to`. A choice among several of its items is checked once."""
        for choice in dict.fromkeys(to.choice for to in items if to.choice is not None):
            self._check_text(choice.selector, (*choice.place, choice.key), body, template=True)
        for to in items:
            self.check_recipient(to, body)

    def check_recipient(self, to: RecipientSpec, body: BodyState) -> None:
        """Follows the body through the steps of one recipient and of its target."""
        target = self._config.targets.get(to.target or "")
        received, body = body, self._apply_steps(to.do, body)
        if target is None:
            topic = self._config.topics.get(to.topic or "", TopicSpec())
            sent = self._apply_unchecked(to.do[:-1], received) if topic.contract else body
            self._contract_flow.check(to, sent.fields, sent.output)
            if topic.partition_by is not None:
                here: Place = ("topic", str(to.topic), "partition_by")
                self._check_target_field(to, f"topic {to.topic}", topic.partition_by, here, body)
            return self.check_output(to, body)
        sent = self._apply_unchecked(target.do[:-1] if target.accepts else (), body)
        self._contract_flow.check(to, sent.fields, sent.output)
        body = self._apply_steps(target.do, body)
        parts = (target, *self._config.find_targets(target.linked_targets))
        texts = [(text, place) for part in parts for text, place in expressions_in(part) if isinstance(text, Template)]
        texts += [(target.order_by, (*target.place, "order_by"))] if target.order_by is not None else []
        for text, place in texts:
            self._check_target_field(to, target.name, text, place, body)
        for request in target.request_maps:
            self._check_map(request, to.place, body)
        return self.check_output(to, body)

    def _check_target_field(self, to: RecipientSpec, name: str, text: Template, place: Place, body: BodyState) -> None:
        """Checks a text that a target or a topic evaluates itself."""
        if field := self._unread_field(text, body, template=True):
            message = f"{self._prefix}{name} uses {field}, but the body has not been read"
            targets = self._config.targets
            hint = 'add { read = "json" } (or xml, csv) to do'
            if to not in self._route.recipients:
                hint += ", before this step"
            elif name in targets and any(target.dead_letters == self._route.name for target in targets.values()):
                hint += f" of [target.{name}]"  # the route of the copies may not be in the file
            self._diagnostics.add(to.place, "E178", message, hint)
        self._check_fields(text, place, body, template=True)

    def _apply_unchecked(self, steps: Sequence[StepSpec], body: BodyState) -> BodyState:
        """The body after the steps in front of the contract check; nothing is reported."""
        for step in steps:
            after = self._apply_step(step, body)
            body = after if step.condition is None or after.is_like(body) else BodyState("unknown")
        return body

    def _check_keys(self) -> None:
        """Checks `once` and `keys`, which see the message after the leading read and check steps, before any other
        step."""
        route = self._route
        body = BodyState()
        for step in takewhile(lambda step: step.effect.is_leading, route.do):
            body = self._apply_step(step, body)
        if route.once is not None:
            place = next((source.place for source in route.sources if source.once is route.once), route.place)
            self._check_text(route.once, (*place, "once"), body, template=True)
        if route.order_by is not None:
            self._check_text(route.order_by, (*route.place, "order_by"), body, template=True)
        for name, text in route.keys.items():
            self._check_text(text, (*route.place, "keys", name), body, template=True)

    def _apply_steps(self, steps: Sequence[StepSpec], body: BodyState) -> BodyState:
        """Checks the steps one after the other, and returns the body after them."""
        for step in steps:
            if step.condition is not None:
                self._check_text(step.condition, (*step.place, "if"), body, template=False)
                self._check_condition(step.condition, (*step.place, "if"))
            self._check_step(step, body)
            if any(links_of_step(step)):
                self.sending_steps.append((step, body))
            after = self._apply_step(step, body) if not step.inner else self._apply_inner(step, body)
            body = (
                after
                if step.condition is None or after.is_like(body)
                else BodyState(
                    "unknown", header_once=after.header_once, added_rows=after.added_rows, output=after.output
                )
            )
        return body

    def _apply_inner(self, step: StepSpec, body: BodyState) -> BodyState:
        """The body after a step with inner steps: `unknown` unless all of them leave it alike."""
        states = [self._apply_steps(inner, body) for inner in step.inner]
        states += [] if step.effect.body == "inner" else [body]
        if len({(state.kind, state.format, state.header_once) for state in states}) > 1:
            return BodyState("unknown")
        changed = step.effect.body == "changed" or any(state.changed for state in states)
        return replace(
            states[0],
            changed=changed,
            fields=None,
            text_format="" if changed else states[0].text_format,
            has_only_rows=all(state.has_only_rows for state in states),
            added_rows=(),
            output=WrittenBody(),
        )

    def _apply_step(self, step: StepSpec, body: BodyState) -> BodyState:
        """Returns what is known about the body after one step. Nothing is reported."""
        if step.inner:
            return BodyState("unknown")
        effect = step.effect
        after = state_after(step, body)
        known = None if body.fields is None else fields_after_step(body.fields, step)
        if effect.body == "read":
            # When a written body is read again, its names may have another root.
            known = (known if body.kind == "bytes" else None) or self._fields.fields_of_read(step)
        elif effect.is_check and not self._only_notes_faults(step):
            has_own_paths = TreeRules.of(body.format).find is not None  # its lines do not name fields of the tree
            known = known if has_own_paths else self._fields.fields_of_contract(str(effect.contract)) or known
        elif effect.map is not None and effect.body == "mapped":
            known = self._fields.fields_of_map(effect.map)
        if effect.body == "written":
            after = replace(after, header_once=step.place in self._header_once_places)
        rows = rows_after(step, body.added_rows, self._config)
        read = body.fields  # only XML Schema knows of the attributes in XML
        before = read.shape if read and (not TreeRules.of(body.format).xml or read.values == "xml") else UNKNOWN_SHAPE
        output = body.output.after_step(step, self._fields.results, before)
        return replace(after, fields=known, text_format=text_format_after(step, body), added_rows=rows, output=output)

    def _only_notes_faults(self, step: StepSpec) -> bool:
        """Whether a message that breaks the contract goes on."""
        return (step.bad or self._route.bad).kind == "note"

    def _check_step(self, step: StepSpec, body: BodyState) -> None:
        """Reports a step that cannot work on this body."""
        name = step.component.name
        effect = step.effect
        where: Place = (*step.place, name)
        for place in (step.place, *(place for _, place in expressions_in(step))):
            self.seen[self._route.name, place] = body
        if effect.body == "read" and body.kind in ("tree", "mapped"):
            message = f"{self._prefix}the body has already been read"
            self._diagnostics.add(where, "E179", message, "remove this read, or add a write before it")
        if (effect.needs_tree or effect.map or effect.contract) and body.kind == "left":
            message = (
                f"{self._prefix}{name} needs the fields of the body, but store_body_over may have left it in the store"
            )
            self._diagnostics.add(where, "E178", message, f"move this {name} before store_body_over")
        if effect.body == "read" and step.place in self._header_once_places:
            message = f"{self._prefix}this value of header is only for write, and this step reads"
            self._diagnostics.add((*step.place, "header"), "E186", message, "write header = true or header = false")
        if effect.body == "written" and "inferred columns" in step.codec_traits and body.may_be_empty:
            self._check_columns(step, where)
        if body.kind in ("bytes", "written"):
            self._check_on_bytes(step, where, written=body.kind == "written")
        self._check_paths(step, body)
        if effect.body == "written" and "own numbers" in step.codec_traits:
            self._check_amounts(step, body)
        if effect.body == "written" and step.main_value in _WITH_LISTS:
            self._check_lists(step, body)
        if effect.contract is not None and body.has_only_rows:
            self._check_row_contract(effect.contract, where)
        if effect.is_check and step.condition is None and not self._only_notes_faults(step):
            self._contract_flow.check_step(step, body.fields, body.output)
        if effect.map is not None:
            self._check_map(effect.map, where, body, each_of_step(step))
        for request in step.request_maps:
            self._check_map(request, where, body)
        if effect.decision is not None and effect.decision in self._config.decisions:
            for column, text in self._config.decisions[effect.decision].when.items():
                self._check_fields(text, ("decision", effect.decision, "when", column), body, template=False)
        if body.kind == "bytes" or body.fields is not None or body.text_format or TreeRules.of(body.format).numbered:
            for text, place in expressions_in(step):
                is_part_key = effect.body == "parts" and place[len(step.place)] in ("once", "keys")
                seen = self._apply_step(step, body) if is_part_key else body
                self._check_text(text, place, seen, template=isinstance(text, Template))
        else:
            for text, place in expressions_in(step):
                self._check_meanings(text, place, body, template=isinstance(text, Template))
                self._check_added_rows(text, place, body, template=isinstance(text, Template))
        if body.fields is not None:
            self._fields.check_items(step, body.fields, self._prefix)

    def _check_meanings(self, text: str, place: Place, body: BodyState, *, template: bool) -> None:
        if place[0] != "map" and _MAY_HAVE_TWO_MEANINGS.search(text):
            known = {"item": ("body", "", "", ONE_ITEM)}
            for program in self._expressions.parse_in_any_scope(text, template):
                found = two_meanings(program.tree, self._reading(body), known, is_list=place[-1] == "each")
                self._advise(place, (advice._replace(offset=None) for advice in found) if template else found)

    def _shaped(self, body: BodyState) -> ShapedBody | None:
        """Returns the body with the types that a read of the route has taken from a schema, or None if it has none."""
        if not self._schema_reads or body.fields is None or body.fields.declarer.startswith("map "):
            return None
        types = (
            step.options.codec_options.get("types") or getattr(step.options, "types", ()) for step in self._schema_reads
        )
        typed = {path.rpartition(".")[2] for paths in types for path in paths}
        return ShapedBody(body.fields.shape, typed, all(step.text_fields is not None for step in self._schema_reads))

    def _check_amounts(self, write: StepSpec, body: BodyState) -> None:
        """Warns of amounts that a write step outputs as text and not as numbers, because their schema declares
        strings.
        """
        if body.fields is None or write.options.codec_options.get("decimal") == ".":
            return
        columns = [(str(place[-1]), place) for place in self._copied_amounts.get(body.fields.declarer, ())]
        if (shaped := self._shaped(body)) is not None:
            columns += [(name, (*write.place, write.component.name)) for name in shaped.amount_columns()]
        named = {*getattr(write.options, "text_columns", ()), *write.options.codec_options.get("types", ())}
        for name, place in columns:
            self._advise(place, () if name in named or name.startswith("let ") else [written_as_text(name)])

    def _check_lists(self, write: StepSpec, body: BodyState) -> None:
        """Warns of elements that a shape lets repeat, unless `arrays` of the read says which of them are lists."""
        shaped = (step for step in with_inner_steps(self._route.do) if step.effect.shape)
        reads = (step for step in shaped if step.single_fields or _arrays_of(step) not in ("shape", [], ()))
        read = next((step for step in reads if TreeRules.of(str(step.main_value)).xml), None)
        if read is None:
            return
        known = body.fields or self._fields.fields_of_contract(str(read.effect.shape))
        if known is None:
            return
        whole = first_list(known.shape, self._listed) if TreeRules.of(body.format).xml else ""
        for place, name in [((*write.place, "write"), whole), *self._copied_lists.get(known.declarer, ())]:
            self._advise(place, [written_in_two_forms(name)] if name else ())

    def _reading(self, body: BodyState) -> BodyFacts:
        steps = list(with_inner_steps(self._route.do))
        has_parts = any(step.effect.body == "parts" for step in steps)
        has_shape = any(step.effect.shape or "" in step.described_by for step in steps)

        def is_declared(names: tuple[str, ...]) -> bool:
            is_lacking = body.fields is not None and body.fields.lacks(names[1:])
            return names[-1] in self._arrays or (has_shape and not is_lacking)

        return BodyFacts(TreeRules.of(body.format), is_declared, not has_parts)

    def _check_added_rows(self, text: str, place: Place, body: BodyState, *, template: bool) -> None:
        if not body.added_rows:
            return
        for program in self._expressions.parse_all(text, template):
            for found in missing_in_rows(program.tree, body.added_rows):
                report_missing(found, program.tree, place, self._diagnostics, is_template=template)

    def _check_row_contract(self, name: str, where: Place) -> None:
        """Reports a field list that describes one row, but gets the whole file."""
        paths = self._fields.paths_of_contract(name)
        if not paths or any("rows" in path.keys[:2] for path in paths):
            return
        known = self._fields.fields_of_contract(name)
        reason = "before a split the body has only the field rows"
        hint = 'move the check after { split = "rows" }, or begin its lines with "rows."'
        if known is not None and (known.shape.closed or any(one.least for one in known.shape.fields().values())):
            self._diagnostics.warn(where, "W359", f"{self._prefix}every message breaks {name}: {reason}", hint)
        else:
            self._diagnostics.add(where, "E375", f"{self._prefix}contract {name} can never apply: {reason}", hint)

    def _check_paths(self, step: StepSpec, body: BodyState) -> None:
        """Warns of a step's paths that match no field, and of strings with separators (as `^` in HL7) that the format
        would escape instead of splitting them into components.
        """
        effect = step.effect
        rules = TreeRules.of(body.format)
        known = body.fields
        for path in filter(None, map(body_path, effect.edits)):
            found = unreachable(path, rules, None if path.text in effect.sets else known)
            self._advise(option_place(step, path.text), found)
        if effect.contract is not None:
            place = (*step.place, step.component.name)
            lines = self._fields.paths_of_contract(effect.contract)
            self._advise(place, (advice for path in lines for advice in unreachable(path, rules, None)))
            steps = steps_of(self._route, self._config.targets)
            self._advise(place, find_void_lines(effect.contract, lines, body, steps))
        if rules.joined_text is not None:
            for text, place in expressions_in(step):
                if (target := body_path(str(place[-1]))) is not None:
                    self._check_joined(text, place, rules.resolved(target)[0].keys, rules)
        if effect.body == "written" and known is not None and known.declarer.startswith("map "):
            self._check_map_texts(known.declarer.removeprefix("map "), (), TreeRules.of(str(step.main_value)))

    def _check_map_texts(self, name: str, above: tuple[str, ...], rules: TreeRules) -> None:
        """Checks the fields of a map, and of the maps that it uses, for texts with separators."""
        spec = self._config.maps.get(name) if rules.joined_text is not None and len(above) < _MAX_MAP_DEPTH else None
        if spec is None:
            return
        for entry in spec.entries:
            if entry.role != "field":
                continue
            keys = (*above, *entry.path)
            value = entry.value
            if isinstance(value, Each):
                self._check_map_texts(value.map, keys, rules)
            elif isinstance(value, Computed):
                self._check_joined(value.text, value.place, keys, rules)
            elif isinstance(value.value, str):
                self._check_joined(json.dumps(value.value), value.place, keys, rules)

    def _check_joined(self, text: str, place: Place, keys: tuple[str, ...], rules: TreeRules) -> None:
        if (program := self._expressions.parse_expression(text, "item")) is not None:
            self._advise(place, joined_texts(program.tree, keys, rules))

    def _advise(self, place: Place, found: Iterable[Advice]) -> None:
        for advice in found:
            self._diagnostics.report(
                place,
                advice.code,
                self._prefix + advice.message,
                advice.hint,
                offset=advice.offset,
                waive_if=advice.waive_if,
            )

    def _check_on_bytes(self, step: StepSpec, where: Place, *, written: bool) -> None:
        """Reports a step that needs fields of a body that is bytes, received or written."""
        effect = step.effect
        option = effect.needs_fields_for
        if option and not written:
            self._report_unread((*step.place, option), f"{option} needs the fields of the body")
        if effect.needs_tree or (written and self._checks_tree(step)):
            reason = f"{step.component.name} needs the fields of the body"
            other = ", or for a file such as a PDF a map with base64.encode(raw)" if step.component.stateful else ""
            self._report_unread(where, reason, written=written, other_cure=other)
        elif effect.map is None:  # the fields of a map are checked one by one
            for path in effect.edits:
                if path.startswith("body"):
                    place = option_place(step, path) if path in effect.sets else where
                    self._report_unread(place, f"{path} is a field of the body", written=written)

    def _checks_tree(self, step: StepSpec) -> bool:
        """Whether the step checks a contract on the tree. A check among the steps of a target or topic parses the
        written body itself; an XML Schema checks the bytes."""
        contract = step.effect.contract
        parses = step.effect.is_check and step.place[0] in ("target", "topic")
        return contract is not None and not parses and self._fields.checks_tree(contract)

    def _check_columns(self, step: StepSpec, where: Place) -> None:
        """Warns of a CSV file whose columns come from the first item of a list, which can be empty."""
        if not any(other.effect.body == "parts" for other in self._route.do):
            message = (
                f"{self._prefix}a list without items cannot be written as {step.main_value}: its columns are unknown"
            )
            self._diagnostics.warn(where, "W327", message, 'name the columns: columns = ["id", "name"]')

    def _check_map(self, name: str, place: Place, body: BodyState, each: Each | None = None) -> None:
        """Checks the fields that a map reads."""
        spec = self._config.maps.get(name)
        is_reported = False
        for value in (*expressions_of(each), *(() if spec is None else spec.expressions)):
            field = self._unread_field(value.text, body, template=False)
            if field and not is_reported:
                self._report_unread(place, f"the map uses {field}")
                is_reported = True
            self._check_fields(value.text, value.place, body, template=False)
        entries = [MapEntry("field", (), each)] if each is not None else () if spec is None else spec.entries
        parse = partial(self._expressions.parse_expression, scope="item")
        reading = self._reading(body)
        for here, tree, known in expressions_of_map(entries, dict(self._config.maps), parse, {}):
            self._advise(here, two_meanings(tree, reading, known, is_list=here[-1] == "each"))
            if (shaped := self._shaped(body)) is not None:
                self._advise(here, shaped.advise(tree, known))
                if shaped.copies_amount(tree, known):
                    self._copied_amounts.setdefault(f"map {name}", []).append(here)
                if {"each", "by"}.isdisjoint(here[-2:]) and not str(here[-1]).startswith("let "):
                    self._copied_lists.setdefault(f"map {name}", []).append(
                        (here, shaped.copied_list(tree, known, self._listed))
                    )

    def _report_unread(
        self, place: Place, reason: str, offset: int | None = None, *, written: bool = False, other_cure: str = ""
    ) -> None:
        message = "the body has not been read"
        hint = 'add { read = "json" } (or xml, csv) before it' + other_cure
        if written:
            message = "a write before this step has already encoded it"
            hint = "move it before that write"
        elif self._route.has_no_body:
            message = "a GET, DELETE or timer has no body"
            hint = "use the fields of source, such as source.path.NAME or source.query.NAME"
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
        """Checks the fields of a text against the known fields of a contract, a map or a table."""
        self.seen[self._route.name, place] = body
        self._check_added_rows(text, place, body, template=template)
        rules = TreeRules.of(body.format)
        self._check_meanings(text, place, body, template=template)
        shaped = self._shaped(body) if place[0] != "map" else None
        if shaped is not None:
            for program in self._expressions.parse_all(text, template):
                found = shaped.advise(program.tree, {}, is_text=template)
                self._advise(place, (advice._replace(offset=None) for advice in found) if template else found)
        if rules.resolve is not None:
            for program in self._expressions.parse_all(text, template):
                self._advise(place, named_fields(program.tree, rules))
        if not template and rules.joined_text is not None:
            for program in self._expressions.parse_all(text, False):
                self._advise(place, compared_texts(program.tree, rules))
        located = LocatedText(text, place, template, self._prefix)
        if body.fields is not None:
            self._fields.check(located, body.fields)
            if body.kind == "mapped":
                self._fields.check_types(located, body.fields)

        if body.text_format:
            self._fields.check_types(located, KnownFields(f"read {body.text_format}", UNKNOWN_SHAPE, "texts"))

    def _unread_field(self, text: str, body: BodyState, *, template: bool) -> str:
        """A field that a text reads while the body is still bytes, or ""."""
        if body.kind != "bytes" or "body" not in text:
            return ""
        fields = [field for program in self._expressions.parse_all(text, template) for field in sorted(program.fields)]
        return next((field for field in fields if field.startswith(("body.", "body["))), "")

    def check_output(self, to: RecipientSpec, body: BodyState) -> None:
        """Checks that the body has a format in which it can be sent to a recipient. A mapped body needs a write. A
        changed one is written in the format of the last read, which is worth a warning.
        """
        name = to.target or to.name.replace(":", " ")
        target = self._config.targets.get(to.target or "")
        if body.header_once and not (target and target.joins_lines):
            message = f'{self._prefix}header = "once" needs a target that appends to one file, not {name}'
            self._diagnostics.add(to.place, "E186", message, "give a file target append = true, or write header = true")
        if body.kind == "mapped":
            message = f"{self._prefix}the result of the map has no format in which to send it to {name}"
            self._diagnostics.add(to.place, "E175", message, 'add { write = "json" } after the map')
        elif body.kind == "tree" and body.changed:
            message = f"{self._prefix}the changed body for {name} is written as {body.format}, as it was read"
            hint = f'the receiver may need another format, so name it: {{ write = "{body.format}" }}'
            self._diagnostics.warn(to.place, "W301", message, hint)


def _arrays_of(step: StepSpec) -> object:
    """The option `arrays` of a read or of its format; None if it is not given."""
    return getattr(step.options, "codec_options", {}).get("arrays", getattr(step.options, "arrays", None))
