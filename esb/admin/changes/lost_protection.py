"""Names the steps and functions that protect data, and that a change takes away. It knows them by their declarations.

Each way from a route to a recipient is compared as a whole, so that a step may move along its way."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import reduce
from operator import and_
from typing import Any, NamedTuple

from esb.admin.changes.new_routes import RouteNote
from esb.config.locations import read_companion_files
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.sections.unavailable import map_expressions
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import with_inner_steps, with_linked_targets
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.program import fields_of
from esb.expressions.syntax.parser import parse, parse_placeholder
from esb.expressions.syntax.syntax_tree import Call, children
from esb.groups import group_pairs
from esb.message.masking import Mask
from esb.plugin.option_types import Expression
from esb.plugin.registry import Registry


class Protection(NamedTuple):
    """A step or function that protects data. `condition` is the `if` of its step."""

    what: str
    condition: str | None = None


Ways = dict[tuple[str, str], Counter[Protection]]
"""The protection by recipient and case."""


def describe_lost_protection(before: tuple[Config, Registry], after: tuple[Config, Registry]) -> list[RouteNote]:
    """A warning for each protection that a route loses. A renamed route is known by its sources."""
    mask = Mask({**before[0].hidden_fields, **after[0].hidden_fields})
    old = _WayReader(*before, mask)
    new = _WayReader(*after, mask)
    routes = before[0].routes
    by_sources = {_sources_of(route): route for route in routes.values() if route.sources}
    lost: dict[tuple[str, str], dict[str, None]] = {}
    for name, route in after[0].routes.items():
        earlier = routes.get(name) or by_sources.get(_sources_of(route))
        if earlier is None:
            continue
        ways = old.read(earlier)
        if any(ways.values()):
            for recipient, what in (*_find_lost(ways, new.read(route)), *_find_bypassed(ways, before[0], after[0])):
                lost.setdefault((name, what), {})[recipient] = None
    return [
        {"route": name, "text": f"loses a protection on the way to {', '.join(recipients)}: {what}", "is_serious": True}
        for (name, what), recipients in lost.items()
    ]


def _sources_of(route: RouteSpec) -> frozenset[tuple[str, str]]:
    return frozenset((source.component.name, str(source.main_value)) for source in route.sources)


def _ways_of_rows(route: RouteSpec, ways: Ways) -> Ways:
    """Gives each row of a table the paths of its case, which another version may not share among the same rows."""
    by_case = group_pairs((case, (recipient, found)) for (recipient, case), found in ways.items())
    rows = zip(route.row_names, route.case_indexes, strict=True)
    return {(to, name): found for name, index in rows for to, found in by_case.get(route.cases[index].name, ())}


def _find_lost(old: Ways, new: Ways) -> Iterator[tuple[str, str]]:
    """Yields each recipient with a protecting step or function that the path to it had before, and has no more.

    A new path may replace a removed one, so it should have the protection that all removed paths had.
    """
    gone = [found for way, found in old.items() if way not in new]
    common = reduce(and_, gone) if gone else Counter[Protection]()
    for way, found in new.items():
        for item in old.get(way, common) - found:
            if item.condition is None or Protection(item.what) not in found:
                is_limited = any(other.what == item.what and other != item for other in found)
                yield way[0], f"{item.what} gets another `if`" if is_limited else item.what


def _find_bypassed(ways: Ways, before: Config, after: Config) -> Iterator[tuple[str, str]]:
    """Yields the data protection that a change loses because a target begins to copy the original messages of its dead
    letters to a route. These copies bypass all protecting steps on the way to the target.
    """
    for (name, _), found in ways.items():
        old = before.targets.get(name)
        new = after.targets.get(name)
        if old is not None and new is not None and new.copies_original and not old.copies_original:
            for item in found:
                yield f"route:{new.dead_letters}", item.what


class _WayReader:
    """Finds the steps and functions that protect data on each path from a route to a recipient. `mask` knows the fields
    whose removal protects them.
    """

    def __init__(self, config: Config, registry: Registry, mask: Mask) -> None:
        self._config = config
        self._mask = mask
        self._files = dict[str, bytes]()
        with suppress(OSError):  # a rollback must not depend on the files on disk
            self._files = read_companion_files(config)
        self._functions = {name for name, item in Environment(registry.functions).functions.items() if item.protects}

    def read(self, route: RouteSpec) -> Ways:
        ways: Ways = {}
        common = self._follow(route.do, Counter(), ways, "")
        for case, steps, recipients in (("", (), route.to), *((item.name, item.do, item.to) for item in route.cases)):
            in_case = self._follow(steps, common, ways, case)
            for to in recipients:
                self._arrive(to.name, self._follow(to.do, in_case, ways, case), ways, case)
        if route.has_long_table and any(ways.values()):
            ways |= _ways_of_rows(route, ways)
        if not route.recipients:
            ways["its caller", ""] = common
        ways["its keys", ""] = Counter(map(Protection, self._calls_in([route.once, route.order_by, dict(route.keys)])))
        return ways

    def _follow(
        self, steps: Iterable[StepSpec], found: Counter[Protection], ways: Ways, case: str
    ) -> Counter[Protection]:
        """Returns `found` with the data protection that these steps add. Records the paths of their requests and copies
        in `ways`.
        """
        found = found.copy()
        for step in with_inner_steps(steps):
            of_maps = self._calls_in([], step.request_maps)
            own = Counter(
                map(Protection, [*of_maps, *[f"the mask of {step.component.name}"] * step.effect.masks_copies])
            )
            for name in (*step.callees, *step.target_names):
                self._arrive(name, found + own, ways, case)
            found.update(self._of_step(step))
        return found

    def _arrive(self, recipient: str, found: Counter[Protection], ways: Ways, case: str) -> None:
        """Records which steps and functions protect the data that reaches a recipient, including the target's own
        steps. Each member of a target group is recorded separately.
        """
        ways[recipient, case] = found
        for target in self._config.find_targets(with_linked_targets([recipient], self._config.targets)):
            name = target.name
            own = Counter(item for step in with_inner_steps(target.do) for item in self._of_step(step))
            ways[name, case] = (
                found + own + Counter(map(Protection, self._calls_in(target.options, target.request_maps)))
            )

    def _of_step(self, step: StepSpec) -> list[Protection]:
        effect = step.effect
        paths = (*effect.protects, *filter(self._mask.hidden_field_in, effect.removes), *["the body"] * effect.seals)
        calls = self._calls_in(step.options, [effect.map] if effect.map else [])
        named = (f"the step {step.component.name} of {path}" for path in paths)
        return [Protection(what, step.condition) for what in (*named, *calls)]

    def _calls_in(self, options: Any, maps: Iterable[str] = ()) -> Iterator[str]:
        """Yields the calls of functions that protect data: in options, in the files that these name, and in maps."""
        texts = [value for _, value in leaves(options, all_fields=True) if isinstance(value, str)]
        texts += [self._files[name].decode(errors="replace") for name in texts if name in self._files]
        texts += [Expression(item.text) for item in map_expressions(maps, self._config.maps)]
        for text in (text for text in texts if any(name in text for name in self._functions)):
            starts = [0] if isinstance(text, Expression) else [brace.end() for brace in re.finditer("{+", text)]
            for start in starts:
                with suppress(ExpressionProblems):
                    yield from self._calls_of(parse_placeholder(text, start)[0] if start else parse(text))

    def _calls_of(self, node: Any) -> Iterator[str]:
        if isinstance(node, Call) and node.name in self._functions:
            yield f"the function {node.name} of {', '.join(sorted(fields_of(node))) or 'a value'}"
        for part in children(node):
            yield from self._calls_of(part)
