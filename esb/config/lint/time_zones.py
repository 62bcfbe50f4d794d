"""Asks which time zone holds, where a source or a target has another one than the bus."""

import re
from collections.abc import Iterator
from typing import Final

from esb.config.head import bus_time_zone
from esb.config.lint.fields.variables import route_readings
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.components import ComponentSpec
from esb.errors import OptionError
from esb.expressions.checks.time_checks import is_utc

_DAY_OF_CLOCK: Final = re.compile(
    r"(?:Date|Days|Months?|Workdays|Between)\(\s*(?:now|source\.scheduled)\b|\b(?:now|scheduled)\.get(?:Da|Month|Full)"
)
_NAMED_ZONE: Final = re.compile(r"""["'](?:UTC|[A-Z]\w+/[\w/+-]+|[+-]\d\d:\d\d)["']""")


def zone_warnings(config: Config, spec: ComponentSpec, expressions: ExpressionChecker) -> Iterator[OptionError]:
    """Yields the warnings of a component whose time zone may differ from that of the bus. Its options must be valid.

    A component takes UTC unless it names a zone, so a bus in UTC gets none of its own warnings. A timer matters only to
    a route that asks for the day.
    """
    if spec.component.zone_warnings is None:
        return
    zone = bus_time_zone(config)
    named = getattr(spec.options, "time_zone", None)
    is_timer = "scheduled" in (spec.source_fields or ())
    if is_timer and is_utc(zone) and hasattr(spec.options, "time_zone"):
        return  # a scheduled query would ask whether its database is in UTC or in UTC
    if is_timer or not is_utc(zone):
        found = list(spec.component.zone_warnings(spec.options, zone))
        yield from found if found and (not is_timer or _reads_day(config, spec, expressions)) else ()
    elif named not in (None, "server", "UTC", "Etc/UTC") and config.bus.time_zone is None:
        message = f"the bus is in UTC, so a time without an offset is moved from UTC to {named}"
        answers = [
            (f'time_zone = "{named}"', "if such times in your messages are local time"),
            ('time_zone = "UTC"', "if they are in UTC"),
        ]
        yield OptionError("time_zone", message, "add one of these lines to [bus]", code="W452", answers=answers)


def _reads_day(config: Config, source: ComponentSpec, expressions: ExpressionChecker) -> bool:
    """Whether an expression in the route of this source uses today's date in the time zone of the bus."""
    return any(
        program.reads("today") or (_DAY_OF_CLOCK.search(program.text) and not _NAMED_ZONE.search(program.text))
        for route, (text, _, _, is_template, _) in route_readings(config)
        if isinstance(text, str) and any(one.place == source.place for one in route.sources)
        for program in expressions.parse_in_any_scope(text, is_template)
    )
