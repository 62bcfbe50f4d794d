"""Finds the places whose values are escaped, by a template or by a later write, and warns of escapes by hand there."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

from esb.config.lint.option_texts import expressions_in
from esb.config.map_fields import Computed, Fixed
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.unavailable import used_maps
from esb.config.specs.components import ComponentSpec, Place, StepSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import ways_aside, ways_of, with_inner_steps
from esb.expressions.checks.double_escapes import ESCAPES, double_escapes
from esb.expressions.syntax.syntax_tree import Constant
from esb.plugin.option_types import QUOTING, RequestTemplate, Template


def check_escaped_values(
    config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker, components: Sequence[ComponentSpec]
) -> None:
    """Warns of values that are escaped by hand where esb escapes them again. It runs after all expressions are checked.
    `components` are all of the configuration, with the formats.
    """
    trees: dict[Place, list[Any]] = defaultdict(list)
    for place, _, program in expressions.checked:
        trees[place].append(program.tree)
    for value in (entry.value for spec in config.maps.values() for entry in spec.entries):
        if isinstance(value, Fixed):
            trees[value.place].append(Constant(start=0, end=0, value=value.value))
    for place, pattern in dict.fromkeys(_escaped_places(config, components)):
        for found in (found for tree in trees[place] for found in double_escapes(tree, pattern)):
            message = message_prefix(place) + found.message
            diagnostics.block(place, found.code, message, found.hint, waive_if=found.waive_if)


def _escaped_places(config: Config, components: Sequence[ComponentSpec]) -> Iterator[tuple[Place, str]]:
    """Yields each place whose value a template or a later write escapes, with the pattern of these escapes."""
    for text, place in (item for spec in components for item in expressions_in(spec)):
        if isinstance(text, Template):
            yield place, ESCAPES.get(QUOTING.get(type(text)) or "", "")
    formats = {spec.place: spec.component.escapes for spec in components if spec.component.kind == "codec"}
    for steps in _ways(config):
        unwritten: list[Place] = []
        for step in with_inner_steps(steps):
            yield from ((place, r"^toJson\(\)") for place in _sent_as_json(step, config))
            escapes = formats.get(step.place)
            if escapes and step.effect.body == "written":
                yield from ((place, escapes(str(place[-1]))) for place in unwritten)
            if step.effect.body in ("written", "mapped"):
                unwritten = []
            unwritten += _fields_made(step, config)


def _ways(config: Config) -> Iterator[Sequence[StepSpec]]:
    """Yields each sequence of steps that a message can pass from the start of a route to a recipient, including the
    recipients of copies and requests.
    """
    for route in config.routes.values():
        if not route.recipients:
            yield route.do
        yield from (way.steps for way in ways_of(route, config.targets))
        yield from (way.steps for way in ways_aside(route, config.targets) if way.steps != way.before)


def _sent_as_json(step: StepSpec, config: Config) -> Iterator[Place]:
    """The templates of a reply, or of requests by HTTP, whose value esb writes as JSON."""
    if step.effect.replies_to:
        texts = list(expressions_in(step))
        if all("json" in text for text, place in texts if str(place[-1]).lower() == "content-type"):
            yield from (place for text, place in texts if type(text) is Template)
    elif step.callees and all(_posts_body(config.targets.get(name)) for name in step.callees):
        yield from (place for text, place in expressions_in(step) if type(text) is RequestTemplate)


def _posts_body(target: TargetSpec | None) -> bool:
    """Whether the target sends the content of a request as it is, and does not use it as a text."""
    if target is None or target.do or "http" not in target.traits:
        return False
    return not any("body" in text for text, _ in expressions_in(target))


def _fields_made(step: StepSpec, config: Config) -> Iterator[Place]:
    """The places of the values that a step puts into the body."""
    paths = [path for path in step.effect.sets if path.startswith("body")]
    yield from (place for _, place in expressions_in(step) if place[-1] in paths)
    if paths or step.effect.body == "mapped":
        for _, name in used_maps(step.effect.map or "", config.maps, set()):
            values = (entry.value for entry in config.maps[str(name)].entries if entry.role != "let")
            yield from (value.place for value in values if isinstance(value, Computed | Fixed))
