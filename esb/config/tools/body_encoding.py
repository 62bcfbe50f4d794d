"""The encoding that the steps of a route name for a body. A body with only ASCII does not show it. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from esb.config.model import Config, RouteSpec, StepSpec


def named_encoding(config: Config, route_name: str, target: str = "") -> str:
    """The encoding in which the route reads a message, or in which it gives a body to this target. "" where no step
    names one, or the ways to the target name several."""
    route = config.routes.get(route_name)
    if route is None:
        return ""
    if not target:
        return next(iter(_list_encodings(route.do)), "")
    found = {next(reversed(_list_encodings(steps)), "") for steps in ways_to_target(config, route, target)}
    return found.pop() if len(found) == 1 else ""


def ways_to_target(config: Config, route: RouteSpec, target: str) -> Iterator[Sequence[StepSpec]]:
    """The steps of each way through the route to a target."""
    last = config.targets[target].do if target in config.targets else ()
    for steps, recipients in (((), route.to), *((case.do, case.to) for case in route.cases)):
        yield from ((*route.do, *steps, *item.do, *last) for item in recipients if item.target == target)


def _list_encodings(steps: Sequence[StepSpec]) -> list[str]:
    """The encoding of each read or write step; "" for one that names none."""
    options = [step.options for step in steps if step.effect.has_codec]
    return [str(item.codec_options.get("encoding", "")) for item in options]
