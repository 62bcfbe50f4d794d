"""Warns of a body or a field that is built for a target which never sends it.

Follows the steps backwards from each target. None stands for a body of which any part may be used.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from esb.config.lint.option_texts import expressions_in
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.sections.unavailable import map_expressions
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RecipientSpec, RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import steps_of_config, with_linked_targets
from esb.expressions.body_reads import ANY_KEY
from esb.expressions.syntax.syntax_tree import Constant, MapLiteral
from esb.plugin.option_types import RequestMap, RequestTemplate, Template

_READS_ALL: Final = re.compile(r"(?<![\w.])(?:raw\b|xpath\b|outer\b|body\b(?!\s*[.\[]))")
_BODY_FIELD: Final = re.compile(r"body\.(\w+)(?:[.\[]|\Z)")


class FieldUse(NamedTuple):
    """The `fields` at the top of a body that are used on its way to the `targets`."""

    fields: frozenset[str] = frozenset()
    targets: frozenset[str] = frozenset()


class UnsentValues:
    """Reports W822 for each body or field that steps build for a target which never sends it."""

    def __init__(self, config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._expressions = expressions
        self._uses_by_target: dict[str, FieldUse | None] = {}

    def check(self) -> None:
        self._uses_by_target = {name: self._check_target(target) for name, target in self._config.targets.items()}
        for route in self._config.routes.values():
            self._check_route(route)
            for step in route.do:
                if step.callees and step.component.trusted:
                    self._check_requests(step)

    def _check_target(self, target: TargetSpec) -> FieldUse | None:
        """Checks a target and its steps for unsent values, and returns which fields they use of the body that the
        target gets.
        """
        if target.batch is not None and not target.takes_body:
            self._report((*target.place, "batch"), [], FieldUse(targets=frozenset({target.name})))
        question = target.ask_first
        if question is not None and question.body is not None:
            self._check_content(question.body, (*target.place, "ask_first", "with"), [question.target])
        return self._check_steps(target.do, self._use_by_target(target))

    def _check_route(self, route: RouteSpec) -> None:
        uses = [self._check_steps(steps, _join(map(self._check_recipient, to))) for steps, to in route.branches]
        use = _join(uses)
        if use is None:
            return
        selectors = [Template(to.choice.selector) for to in route.recipients if to.choice is not None]
        conditions = route.conditions.values()
        self._check_steps(route.do, _join([use, self._use_by_texts([*selectors, *conditions])]))
        making = [step for step in route.do if not step.effect.is_leading]
        if len(making) == 1 and making[0].effect.body == "written":
            self._report(making[0].place, [], use)

    def _check_recipient(self, to: RecipientSpec) -> FieldUse | None:
        return self._check_steps(to.do, self._uses_by_target.get(to.name))

    def _check_steps(self, steps: Sequence[StepSpec], use: FieldUse | None) -> FieldUse | None:
        """Reports the fields that these steps build and that no target sends.

        It goes backwards, up to the last step that makes a new body. Returns which fields are used of the body before
        the steps.
        """
        for step in reversed(steps):
            if use is None or not _is_plain(step):
                return None
            effect = step.effect
            if effect.body in ("mapped", "unknown") or "body" in effect.sets:
                self._report(step.place, [] if effect.map_each else self._fields_of_map(effect.map), use)
                return None
            fields = [found[1] for found in map(_BODY_FIELD.match, effect.sets) if found]
            use = self._use_before(step, use)
            if fields:
                self._report(step.place, fields, use)
        return use

    def _check_requests(self, step: StepSpec) -> None:
        """Checks that the callees of a step use what its `with` gives them. A `with` is for the callees that its own
        table names. `page` may add a field to it.
        """
        options = list(leaves(step.options, all_fields=True))
        for path, content in options:
            if isinstance(content, RequestTemplate):
                beside = [value for other, value in options if other[: len(path) - 1] == path[:-1]]
                self._check_content(content, step.option_place(path), [name for name in step.callees if name in beside])
            elif path == ("page",):
                field = _BODY_FIELD.match(str(content))
                if field:
                    self._report(step.option_place(path), [field[1]], _join(map(self._use_by_callee, step.callees)))

    def _check_content(self, content: Template, place: Place, callees: Sequence[str]) -> None:
        """Reports the fields in the `with` of a request that none of its callees sends."""
        use = _join(map(self._use_by_callee, callees))
        if use is None:
            return
        fields: list[str] = []
        if isinstance(content, RequestMap):
            if "each" not in content.table:
                fields = self._fields_of_map(content.name)
            if content.table:
                self._report(place, fields, use)
            return
        programs = self._expressions.parse_all(content, True)
        if len(programs) == 1 and isinstance(programs[0].tree, MapLiteral):
            fields = [str(key.value) for key, _ in programs[0].tree.entries if isinstance(key, Constant)]
        # `enrich` needs a `with`, also if its target has a fixed URL or reads the same variable itself.
        own_texts = [text for target in self._config.find_targets(callees) for text, _ in expressions_in(target)]
        if programs and content not in ("{body}", "{ {} }") and not any(content in text for text in own_texts):
            self._report(place, fields, use)

    def _use_by_callee(self, name: str) -> FieldUse | None:
        target = self._config.targets.get(name)
        if target is None:
            return None
        use = self._use_by_target(target)
        for step in reversed(target.do):
            if step.effect.body == "mapped" and step.condition is None:
                use = FieldUse(targets=frozenset({name}))
            use = self._use_before(step, use)
        return use

    def _use_by_target(self, target: TargetSpec) -> FieldUse | None:
        """Returns the body fields that a target uses after its own steps, including those that its members and its
        `ask_first` request use. Returns None if any field may be used.
        """
        config = self._config
        uses: list[FieldUse | None] = []
        for part in config.find_targets(with_linked_targets([target.name], config.targets)):
            fields = frozenset[str]() if part.members else part.taken_fields
            if fields is None or part.request_maps or part.batch is not None:
                return None
            uses.append(FieldUse(fields, frozenset({target.name})))
            uses.append(self._use_by_texts([part.order_by, *(text for text, _ in expressions_in(part))]))
        return _join(uses)

    def _use_before(self, step: StepSpec, use: FieldUse | None) -> FieldUse | None:
        effect = step.effect
        has_known_reads = effect.reads_only_options or effect.map is not None or effect.is_check
        if use is None or not (_is_plain(step) and has_known_reads) or effect.body == "read":
            return None
        texts = [step.condition, effect.map_each, *(text for text, _ in expressions_in(step))]
        texts += [effect.map_by] if isinstance(effect.map_by, str) else effect.map_by
        texts += [value.text for value in map_expressions(step.maps, self._config.maps)]
        return _join([use, self._use_by_texts(texts)])

    def _use_by_texts(self, texts: Iterable[str | None]) -> FieldUse | None:
        collector = self._expressions.new_collector()
        for text in filter(None, texts):
            programs = self._expressions.parse_in_any_scope(text, isinstance(text, Template))
            if any(_READS_ALL.search(program.text) for program in programs) or (not programs and "body" in text):
                return None
            collector.add_programs(programs)
        paths = [path for read in collector.reads for path in read.paths]
        if any(path[:1] in ((), (ANY_KEY,)) for path in paths):
            return None
        return FieldUse(frozenset(path[0] for path in paths))

    def _fields_of_map(self, name: str | None) -> list[str]:
        """Returns the top fields that a map builds, if the map is used only once. A shared map may have fields for
        another target.
        """
        spec = self._config.maps.get(name or "")
        if spec is None or self._map_uses[spec.name] > 1:
            return []
        return [entry.path[0] for entry in spec.entries if entry.role != "let" and entry.path]

    @cached_property
    def _map_uses(self) -> Counter[str]:
        config = self._config
        uses = Counter(name for step in steps_of_config(config) for name in step.maps)
        uses.update(name for spec in config.maps.values() for name in spec.inner_maps)
        uses.update(name for target in config.targets.values() for name in target.request_maps)
        return uses

    def _report(self, place: Place, fields: Sequence[str], use: FieldUse | None) -> None:
        """Reports the unused `fields`. If none are known, it reports a body of which nothing is used."""
        if use is None or not use.targets:
            return
        unused = [name for name in dict.fromkeys(fields) if name not in use.fields]
        if unused or not use.fields:
            subject = ", ".join(f"body.{name}" for name in unused) or "this body"
            message = f"{message_prefix(place)}esb never sends {subject} to {' or '.join(sorted(use.targets))}"
            hint = "use it in a placeholder or parameter of the target, or remove it"
            self._diagnostics.block(place, "W822", message, hint, waive_if="the target needs no such value")


def _is_plain(step: StepSpec) -> bool:
    """Whether a step is known to pass the body only to the next step: it sends nothing, and keeps no state."""
    has_other_ways = step.callees or step.target_names or step.inner or step.effect.replies_to
    is_known = step.component.trusted and step.component.effect is not None
    return is_known and not step.component.stateful and not has_other_ways


def _join(uses: Iterable[FieldUse | None]) -> FieldUse | None:
    joined = FieldUse()
    for use in list(uses):  # the checks that make them must all run
        if use is None:
            return None
        joined = FieldUse(joined.fields | use.fields, joined.targets | use.targets)
    return joined
