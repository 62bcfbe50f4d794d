"""The points of a route at which expressions read the body, each with all uses of that body."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from esb.config.model import Place
from esb.engine.routing.compiled_route import CompiledChoice, CompiledRoute, CompiledStep, CompiledTarget, RecipientItem
from esb.expressions import Program, TemplateProgram
from esb.expressions.absent_fields import BodyUse, typed_reads
from esb.expressions.body_reads import Read, ReadCollector
from esb.expressions.key_template import KeyTemplate

PointKey = int | str
"""The id of a step or of its `if`, the name of a target, or `CASES`."""
CASES: Final = "the cases"
_MAX_CASES: Final = 500
"""The later rows of a routing table read the same fields."""
_NEW_BODIES: Final = ("read", "tree", "mapped", "parts", "unwrapped")


class Point(NamedTuple):
    """The reads at one point. `name` is for the log. A step and the cases have a `place`."""

    name: str
    reads: tuple[Read, ...]
    body: BodyUse
    place: Place
    is_condition: bool


Bodies = tuple[BodyUse, ...]
"""The bodies that a message may have at a point: several behind a step with an `if`."""


class RouteReads:
    """The `points` of one route."""

    def __init__(self, route: CompiledRoute) -> None:
        self.points: dict[PointKey, Point] = {}
        self._route = route
        leading, rest = route.steps[: route.prefix_length], route.steps[route.prefix_length :]
        bodies, keys = self._follow(leading, (BodyUse(),)), [route.once, route.order_by, *route.keys.values()]
        self._add(id(rest[0]) if rest else CASES, "keys", _reads_of(keys), bodies)
        bodies = self._follow(rest, bodies)
        reads = _reads_of(islice(route.router.programs, _MAX_CASES))
        self._add(CASES, "cases", reads, bodies, route.spec.place, is_condition=bool(reads))
        self._send(route.always, bodies)
        for case in route.cases[:_MAX_CASES]:
            self._send(case.to, self._follow(case.steps, bodies))

    def _add(
        self,
        key: PointKey,
        name: str,
        reads: tuple[Read, ...],
        bodies: Bodies,
        place: Place = (),
        *,
        is_condition: bool = False,
    ) -> None:
        for body in bodies:
            body.add(reads)
        known = self.points.get(key)
        reads = reads if known is None else tuple(dict.fromkeys((*known.reads, *reads)))
        self.points[key] = Point(name, reads, bodies[-1] if known is None else known.body, place, is_condition)

    def _follow(self, steps: Sequence[CompiledStep], bodies: Bodies) -> Bodies:
        """The bodies after these steps."""
        for step in steps:
            place = step.spec.place
            if step.condition is not None:
                self._add(id(step.condition), step.name, _reads_of([step.condition]), bodies, place, is_condition=True)
            self._add(id(step), step.name, step.reads, bodies, place, is_condition=_only_decides(step))
            for target in step.request_targets.values():
                self._deliver(target, bodies)
            after = [body for inner in step.inner for body in self._follow(inner, bodies)]
            is_new = not step.inner and (step.effect.body in _NEW_BODIES or step.kind == "fold")
            made = self._part(step) if step.kind == "split" else BodyUse((), typed_reads(step.members.tree_types))
            unchanged = bodies if step.condition is not None or not (is_new or after) else ()
            bodies = tuple(dict.fromkeys((*unchanged, *after, *([made] if is_new else ()))))
        return bodies

    def _part(self, split: CompiledStep) -> BodyUse:
        route = self._route
        reads = _reads_of([route.part_once, route.part_order_by, *route.part_keys.values()])
        types = route.steps[route.steps.index(split) - 1].members.tree_types if route.streaming else None
        return BodyUse(reads, typed_reads(types, tuple(filter(None, split.step.path.split(".")))))

    def _send(self, recipients: Iterable[RecipientItem], bodies: Bodies) -> None:
        for to in recipients:
            if isinstance(to, CompiledChoice):
                self._add(id(to), "to", _reads_of([to.names]), bodies)
                self._send(to.allowed.values(), bodies)
                continue
            after = self._follow(to.steps, bodies)
            if to.target is not None:
                self._deliver(to.target, after)
            elif to.topic is not None:
                self._add(id(to), to.name, _reads_of([to.topic.partition_by]), after)

    def _deliver(self, target: CompiledTarget, bodies: Bodies) -> None:
        reads = _reads_of([target.order_by, *(item.program for item in target.placeholders)])
        self._add(target.name, f"target {target.name}", reads, self._follow(target.steps, bodies))


def _only_decides(step: CompiledStep) -> bool:
    """Whether the expressions of a step choose the way of a message, as those of a filter do, and give it no value."""
    effect = step.effect
    is_filter = effect.body == "same" and effect.reads_only_options and not (effect.edits or effect.only_logs)
    return step.kind == "pure" and (is_filter or bool(step.inner))


def _reads_of(texts: Iterable[Program | TemplateProgram | KeyTemplate | None]) -> tuple[Read, ...]:
    collector = ReadCollector()
    for text in (text for text in texts if text is not None):
        for program in (text,) if isinstance(text, Program) else text.segments:
            if not isinstance(program, str):
                collector.use(program.tree)
    return collector.reads
