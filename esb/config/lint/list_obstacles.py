"""Finds the settings of routes and targets that cannot be combined with a target that takes whole lists."""

from collections.abc import Iterator

from esb.config.model import Config
from esb.config.sections.part_keys import has_order
from esb.config.sections.stateful import runs_from_store
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import BY_STEPS, steps_of, with_inner_steps

Obstacle = tuple[str, str]
"""The thing that needs a message for each row, and the remedy."""


def _end_of(route: RouteSpec, split: StepSpec) -> int:
    """Returns the position of the split step in the route's `do`, counted from 1."""
    return next(number for number, step in enumerate(route.do, 1) if step is split)


def obstacles_of_route(config: Config, route: RouteSpec, split: StepSpec) -> Iterator[Obstacle]:
    """Yields each feature of a route that needs one message per row, with a remedy."""
    if split.options.once is not None:
        yield "once for each row", "let the target recognise a row by upsert"
    if split.options.keep != "all":
        yield "keep", "remove keep"
    if has_order(route):
        yield "order_by of the route or the split", "remove order_by"
    if any(reply.kind != "stored" for reply in (route.call_reply, *(source.reply for source in route.sources))):
        yield "a reply that waits for a target", "reply after the message is stored"
    earlier = {step.place for step in with_inner_steps(route.do[: _end_of(route, split)])}
    # A copy or a request before the split has the whole file. After the split its step is the obstacle.
    for step in steps_of(route, config.targets, without=BY_STEPS):
        is_single = runs_from_store(step) or step.effect.replies_to or step.effect.body == "reference"
        if step.place not in earlier and (is_single or step.target_names):
            yield f"a later {step.component.name}", ""


def obstacles_of_target(target: TargetSpec) -> Iterator[Obstacle]:
    """Yields each setting of a target that keeps it from taking many rows in one message, with a remedy."""
    name = f'target "{target.name}"'
    for key in ("batch", "limit", "ask_first", "acknowledged_within"):
        if getattr(target, key) is not None:
            yield f"{key} of {name}", f"remove {key}"
    if target.order_by is not None:
        yield f"order_by of {name}", "remove order_by (an upsert keeps the order of its key)"
    elif target.overwrites is not None and target.when_stuck != "skip":
        yield f"when_stuck of {name}", "remove when_stuck"
