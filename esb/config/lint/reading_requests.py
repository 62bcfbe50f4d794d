"""Warns of routes that take a GET, and whose callers may get something else than the result that they ask for."""

from typing import Final

from esb.config.lint.order_gaps import written_keys
from esb.config.lint.unstored_requests import stores_nothing
from esb.config.model import Config
from esb.config.reading_routes import find_reading
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.writes import target_may_change

_OUTCOME_KEYS: Final = frozenset({"miss", "missing", "default", "bad"})


def check_reading_requests(config: Config, diagnostics: Diagnostics) -> None:
    """Warns of routes for GET requests whose caller may get 202 or 502 instead of the result, and of keys that have no
    effect on such requests.
    """
    for route in config.routes.values():
        for source in (source for source in route.sources if "reads" in source.traits):
            _check_reply(config, route, source, diagnostics)
            _check_unknown_keys(config, route, diagnostics)
        _check_idle_keys(config, route, diagnostics)


def _check_idle_keys(config: Config, route: RouteSpec, diagnostics: Diagnostics) -> None:
    for key in sorted(written_keys(config, route.place).keys() & {"once_for", "duplicate", "keys"}):
        if stores_nothing(route) or (key != "keys" and find_reading(config, route).is_declared):
            why = "no request is stored" if stores_nothing(route) else "a request that only reads is never a duplicate"
            message = f'route "{route.name}": {key} has no effect: {why}'
            diagnostics.warn((*route.place, key), "W309", message, "remove it", key=True)


def _check_reply(config: Config, route: RouteSpec, source: SourceSpec, diagnostics: Diagnostics) -> None:
    """Reports W786 if the caller of a GET may get 202 instead of the target's response. A GET that only goes to a query
    is hardly a webhook.
    """
    names = [to.name for to in route.recipients if to.response is None]
    if names and "reply" not in written_keys(config, source.place) and not target_may_change(config, names[0]):
        message = f'route "{route.name}": the caller gets 202, and not the response of "{names[0]}"'
        hint = f'write reply = "from:{names[0]}" in from, or reply = "202 after stored" for a webhook'
        diagnostics.warn(source.place, "W786", message, hint)
    if source.reply.kind != "from" or source.reply.late != "expire":
        return
    awaited = [to.name for to in route.recipients if to.name == source.reply.target or to.response]
    for name in awaited:
        if is_unmarked(config, name) and target_may_change(config, name):
            message = f'route "{route.name}": esb assumes that "{name}" changes data, so the caller may get 202'
            hint = f"write only_reads = true in [target.{name}] for a search, or only_reads = false for a write"
            diagnostics.warn(source.place, "W786", message, hint)


def _check_unknown_keys(config: Config, route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Reports W786 if a key that the asked system does not know would be answered with 502, and not with 404. Only the
    route's first request is checked, since it has the caller's key.
    """
    step = next((step for step in route.do if step.callees), None)
    if step is None or step.effect.responses != "needed" or route.bad.kind == "reply":
        return
    if _OUTCOME_KEYS.isdisjoint(written_keys(config, step.place)) and find_reading(config, route).methods:
        key = "miss" if hasattr(step.options, "miss") else "missing"
        message = (
            f'route "{route.name}": a key that "{step.callees[0]}" does not know is answered with 502, '
            "which tells the caller of a failure"
        )
        diagnostics.warn(step.place, "W786", message, f'write {key} = "reply 404", or {key} = "error" to keep it')


def is_unmarked(config: Config, name: str) -> bool:
    """Whether the configuration leaves it open if a request to this target only reads data or changes it. `ask_first`
    or an idempotency key shows a write, since only a write needs them.
    """
    target = config.targets.get(name)
    if target is None or target.responds == "no" or "only_reads" in written_keys(config, target.place):
        return False
    if target.members:
        return any(is_unmarked(config, member) for member in target.members)
    has_key = (target.id_header or "").lower().endswith("idempotency-key")
    return not (has_key or target.ask_first or target.traits & {"reads", "writes", "internal", "passes requests"})
