"""Finds out whether a step, a contract or a target uses a field of a route's messages. Fields are compared by their
names, and in doubt a field counts as used."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from esb.config.lint.fields.variables import route_readings
from esb.config.model import Config
from esb.config.tools.affected_routes import places_of_route
from esb.engine.routing.compiled_route import CompiledChoice, CompiledRecipients, CompiledRoute, CompiledStep
from esb.engine.routing.planner import Planner
from esb.expressions.body_reads import ANY_KEY


class UsedFields:
    """Tells whether a field of a route's messages is used, by that route or by the routes to which it hands them."""

    def __init__(self, config: Config, planner: Callable[[str], Planner | None], route: str) -> None:
        self._config = config
        self._planner = planner
        self._route = route
        places = places_of_route(config, route)
        subjects = (reading.subject for spec, reading in route_readings(config) if ("route", spec.name) in places)
        self._expressions = "\n".join(text for text in subjects if isinstance(text, str))

    def has(self, place: str) -> bool:
        """Whether a field such as `body.lines[].qty` is used."""
        keys = place.replace("[]", "").split(".")[1:]
        return _is_named(keys, self._expressions) or self._is_used_by_route(self._route, keys, ())

    def _is_used_by_route(self, name: str, keys: Sequence[str], visited: tuple[str, ...]) -> bool:
        if name in visited:
            return True
        planner = self._planner(name)
        if planner is None:
            return True
        return any(self._is_used_on_way(steps, to, keys, (*visited, name)) for steps, to in _list_ways(planner.route))

    def _is_used_on_way(
        self,
        steps: Sequence[CompiledStep],
        to: CompiledRecipients | None,
        keys: Sequence[str],
        visited: tuple[str, ...],
    ) -> bool:
        """Whether these steps, or the recipient behind them, use the field with the path `keys`.

        A recipient uses each field that it gets.
        """
        for step in steps:
            if _is_used_by_step(step, keys):
                return True
            is_removed = any(f"body.{'.'.join(keys)}.".startswith(f"{path}.") for path in step.effect.removes)
            if step.condition is None and (is_removed or step.effect.body == "mapped"):
                return False
        if to is not None and to.route is not None:
            return self._is_used_by_route(to.route, keys, visited)
        target = None if to is None else self._config.targets.get(to.name)
        return target is None or keys[-1] not in (getattr(target.options, "ignore", None) or ())


def _list_ways(route: CompiledRoute) -> Iterator[tuple[Sequence[CompiledStep], CompiledRecipients | None]]:
    """Yields each recipient of a route, with all steps that a message passes on the way to it.

    A route without recipients yields its steps with None, for its reply.
    """
    if not route.spec.recipients:
        yield route.steps, None
    for steps, items in [((), route.always), *((case.steps, case.to) for case in route.cases)]:
        for item in items:
            recipients = item.allowed.values() if isinstance(item, CompiledChoice) else [item]
            for to in recipients:
                yield (*route.steps, *steps, *to.steps, *(to.target.steps if to.target else ())), to


def _is_used_by_step(step: CompiledStep, keys: Sequence[str]) -> bool:
    effect = step.effect
    is_known = effect.reads_only_options or effect.map or effect.lookup or effect.decision or step.kind == "read"
    if step.foreign or not is_known:
        return True
    if step.kind == "check":
        with suppress(OSError):
            return any(_is_named(keys, file.read_text("utf-8", "replace")) for file in step.step.contract.files)
        return True
    whole = (path for read in step.reads if read.use == "value" and effect.body != "parts" for path in read.paths)
    return not effect.removes and any(not path or path[-1] in (ANY_KEY, *keys) for path in whole)


def _is_named(keys: Sequence[str], text: str) -> bool:
    """Whether a text has the last name of a path. `#text` and the numbers of HL7 count as their element."""
    name = next((key for key in reversed(keys) if not key.isdigit() and not key.startswith("#")), "")
    return not name or bool(re.search(rf"(?<!\w){re.escape(name.lstrip('@').rpartition(':')[2])}(?!\w)", text))
