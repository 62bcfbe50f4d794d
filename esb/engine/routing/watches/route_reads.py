"""The points of a route at which expressions read the body, each with all uses of that body."""

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from esb.config.specs.components import Place
from esb.engine.routing.compiled_route import CompiledChoice, CompiledRoute, CompiledStep, CompiledTarget, RecipientItem
from esb.expressions import ExpressionProgram, TemplateProgram
from esb.expressions.absent_fields import BodyUse, typed_reads
from esb.expressions.body_reads import Read, ReadCollector
from esb.expressions.key_template import KeyTemplate
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape

PointKey = int | str
"""The id of a step or of its `if`, the name of a target, or `CASES`."""
CASES: Final = "the cases"
_MAX_CASES: Final = 500
"""The later rows of a routing table read the same fields."""
_NEW_BODIES: Final = ("read", "tree", "mapped", "parts", "unwrapped")


class Point(NamedTuple):
    """One point of a route at which expressions read the body."""

    name: str
    """The name in the log."""
    reads: tuple[Read, ...]
    body: BodyUse
    """All uses of the body that a message has here."""
    place: Place
    """The place of a step or of the cases; empty for other points."""


Bodies = tuple[BodyUse, ...]
"""The bodies that a message may have at a point: several behind a step with an `if`."""


class RouteReads:
    """Follows the body through one route, and collects the `points` at which it is read."""

    def __init__(self, route: CompiledRoute) -> None:
        self.points: dict[PointKey, Point] = {}
        self._route = route
        leading = route.steps[: route.prefix_length]
        rest = route.steps[route.prefix_length :]
        bodies = self._follow(leading, (BodyUse(),))
        keys = [route.once, route.order_by, *route.keys.values()]
        self._add(id(rest[0]) if rest else CASES, "keys", _reads_of(keys), bodies)
        bodies = self._follow(rest, bodies)
        reads = _reads_of(islice(route.router.programs, _MAX_CASES))
        self._add(CASES, "cases", reads, bodies, place=route.place)
        self._add_recipients(route.always, bodies)
        for case in route.cases[:_MAX_CASES]:
            self._add_recipients(case.to, self._follow(case.steps, bodies))

    def _add(self, key: PointKey, name: str, reads: tuple[Read, ...], bodies: Bodies, place: Place = ()) -> None:
        """Records the fields that are read at a point of the route, also for each body that a message may have
        there.
        """
        for body in bodies:
            body.add(reads)
        earlier = self.points.get(key)
        if earlier is not None:
            reads = tuple(dict.fromkeys((*earlier.reads, *reads)))
        body = bodies[-1] if earlier is None else earlier.body
        self.points[key] = Point(name, reads=reads, body=body, place=place)

    def _follow(self, steps: Sequence[CompiledStep], bodies: Bodies) -> Bodies:
        """Records which fields the expressions of these steps read, as points of the route. Returns a `BodyUse` for
        each body that a message may have after the steps.
        """
        for step in steps:
            place = step.place
            if step.condition is not None:
                self._add(id(step.condition), step.name, _reads_of([step.condition]), bodies, place=place)
            self._add(id(step), step.name, step.reads, bodies, place=place)
            for target in step.request_targets.values():
                self._add_target(target, bodies)
            after = [body for inner in step.inner for body in self._follow(inner, bodies)]
            makes_body = not step.inner and (step.effect.body in _NEW_BODIES or step.kind == "fold")
            if makes_body and step.kind == "split":
                after.append(self._body_of_parts(step, bodies))
            elif makes_body:
                after.append(BodyUse((), typed_reads(step.members.tree_types)))
            for body in after or bodies:
                body.shapes += _shapes_of(step)
            unchanged = bodies if step.condition is not None or not after else ()
            bodies = tuple(dict.fromkeys((*unchanged, *after)))
        return bodies

    def _body_of_parts(self, split: CompiledStep, wholes: Bodies) -> BodyUse:
        """Describes how the body of a split's parts is used: by their keys, and by the `types` that apply to parts."""
        route = self._route
        reads = _reads_of([route.part_once, route.part_order_by, *route.part_keys.values()])
        types = route.steps[route.steps.index(split) - 1].members.tree_types if route.streaming else None
        path = tuple(filter(None, split.step.path.split(".")))
        parts = BodyUse(reads, typed_reads(types, path))
        shapes = [shape for whole in wholes for shape in whole.shapes]
        parts.shapes = [shape.at(path) for shape in shapes]
        if path == ("rows",):  # the contract of a table may describe one row
            parts.shapes += shapes
        return parts

    def _add_recipients(self, recipients: Iterable[RecipientItem], bodies: Bodies) -> None:
        for to in recipients:
            if isinstance(to, CompiledChoice):
                self._add(id(to), "to", _reads_of([to.names]), bodies)
                self._add_recipients(to.allowed.values(), bodies)
                continue
            after = self._follow(to.steps, bodies)
            if to.target is not None:
                self._add_target(to.target, after)
            elif to.topic is not None:
                self._add(id(to), to.name, _reads_of([to.topic.partition_by]), after)

    def _add_target(self, target: CompiledTarget, bodies: Bodies) -> None:
        reads = _reads_of([target.order_by, *(placeholder.program for placeholder in target.placeholders)])
        self._add(target.name, f"target {target.name}", reads, self._follow(target.steps, bodies))


def _shapes_of(step: CompiledStep) -> list[Shape]:
    """The shapes of the contracts that a step checks, or from which it takes types."""
    described = (step.members.contract, step.members.tree_types)
    return [getattr(item, "shape", UNKNOWN_SHAPE) for item in described if item is not None]


def _reads_of(texts: Iterable[ExpressionProgram | TemplateProgram | KeyTemplate | None]) -> tuple[Read, ...]:
    """The fields of the body that these expressions and templates read."""
    collector = ReadCollector()
    for text in texts:
        if text is None:
            continue
        segments = (text,) if isinstance(text, ExpressionProgram) else text.segments
        for program in segments:
            if not isinstance(program, str):
                collector.use(program.tree)
    return collector.reads
