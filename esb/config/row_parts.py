"""Decides which targets of a route get the rows of its split in parts of many."""

from esb.config.model import Config
from esb.config.sections.part_keys import find_split, has_order, part_size
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec


def list_part_targets(config: Config, route: RouteSpec) -> frozenset[str]:
    """Returns the names of the targets that get the rows of this route's split in parts of many.

    A row that has any other effect than deliveries to them stays alone.
    """
    split = find_split(route)
    if split is None or part_size(route) == 1 or _needs_single_rows(config, route) or split.options.keep != "all":
        return frozenset()
    targets = [config.targets[to.target] for to in route.recipients if to.target and to.target in config.targets]
    return frozenset(target.name for target in targets if target.takes_parts and not _parks(config, route, target))


def _needs_single_rows(config: Config, route: RouteSpec) -> bool:
    """Whether each row has a turn or a span of its own, or somebody waits for its outcome."""
    replies = (route.call_reply, *(source.reply for source in route.sources))
    is_awaited = any(reply.kind != "stored" for reply in replies)
    is_followed = any(to.response is not None or (to.choice is not None and to.choice.slip) for to in route.recipients)
    return has_order(route) or is_awaited or is_followed or config.bus.tracing is not None


def _parks(config: Config, route: RouteSpec, target: TargetSpec) -> bool:
    """Whether a crash parks the deliveries that are under way, so that it would park whole parts."""
    policies = [policy for name, policy in config.retry.items() if name in (target.retry, route.retry)]
    return any(policy.unknown.as_ == "park" for policy in policies)
