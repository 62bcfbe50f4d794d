"""The encoding that the steps of a route name for a body. A body with only ASCII does not show it. Pure functions."""

from collections.abc import Sequence

from esb.config.model import Config
from esb.config.specs.components import StepSpec
from esb.config.ways import ways_of


def named_encoding(config: Config, route_name: str, target: str = "") -> str:
    """The encoding in which the route reads a message, or in which it gives a body to this target. "" where no step
    names one, or the ways to the target name several."""
    route = config.routes.get(route_name)
    if route is None:
        return ""
    if not target:
        return next(iter(_list_encodings(route.do)), "")
    ways = [way for way in ways_of(route, config.targets) if way.to.target == target]
    found = {next(reversed(_list_encodings(way.steps)), "") for way in ways}
    return found.pop() if len(found) == 1 else ""


def _list_encodings(steps: Sequence[StepSpec]) -> list[str]:
    """The encoding of each read or write step; "" for one that names none."""
    options = [step.options for step in steps if step.effect.has_codec]
    return [str(item.codec_options.get("encoding", "")) for item in options]
