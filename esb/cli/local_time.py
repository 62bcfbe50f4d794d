"""Reads typed times, and formats times in `[bus] time_zone` and as ages. The API and `--json` keep UTC."""

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from typing import Any, Final, cast

import click

from esb.cli.terminal import print_line
from esb.config.head import bus_time_zone
lazy from esb.admin.request_values import BadRequest
lazy from esb.admin.typed_times import parse_wall_time, place_in_zone
lazy from esb.cli.connection import BusConfig

_API_TIME: Final = re.compile(r"[12]\d{3}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}\+00:00")
_TIME_FIELDS: Final = frozenset(
    ("accepted", "at", "closed", "due", "ended", "first", "heard", "last", "next", "oldest", "since", "until")
) | {"started", "next_run", "last_hour"}
_SENDER_FIELDS: Final = frozenset(("keys", "headers", "source", "trace", "decision", "values", "said"))
"""Parts of a response with the data of senders and targets, which is shown as it is."""


def read_typed_times(request: Mapping[str, Any], config: BusConfig) -> dict[str, Any]:
    """The request with an offset for each typed time. Also sets the zone in which the current command prints times."""
    if (context := click.get_current_context(silent=True)) is not None:
        context.meta.setdefault("esb.zone", bus_time_zone(config))
    typed = [name for name in ("since", "until", "at") if isinstance(request.get(name), str)]
    return {**request, **{name: read_typed_time(request[name], config) for name in typed}}


def read_typed_time(text: str, config: BusConfig) -> str:
    """Adds an offset to a typed time that has none, by `[bus] typed_times`, and prints a note about it once.

    Any other text is returned unchanged. Ends with 2 for a local time that the clocks skip or repeat.
    """
    if (wall := parse_wall_time(text)) is None:
        return text
    zone = bus_time_zone(config)
    try:
        moment = place_in_zone(wall, zone if config.bus.typed_times == "local" else UTC)
    except BadRequest as error:
        raise click.UsageError(str(error)) from None
    context = click.get_current_context(silent=True)
    if context is None:
        return moment.isoformat()
    reported = context.meta.setdefault("esb.typed", set())
    if text not in reported:
        reported.add(text)
        with suppress(OverflowError):
            shown = moment.astimezone(zone)
            hint = (
                ""
                if shown.utcoffset() == moment.utcoffset()
                else f'. With [bus] typed_times = "local" it is read as {zone}'
            )
            print_line(f"{text} has no offset and is read as {moment.tzinfo}: {shown.isoformat()}{hint}", err=True)
    return moment.isoformat()


def with_local_times[T](response: T) -> T:
    """The response with its times in the zone of the current command."""
    return cast(T, _convert(response, "", current_zone()))


def current_zone() -> tzinfo:
    """The zone in which the current command prints times."""
    context = click.get_current_context(silent=True)
    zone: tzinfo = UTC if context is None else context.meta.get("esb.zone", UTC)
    return zone


def _convert(value: Any, field: str, zone: tzinfo) -> Any:
    if field in _SENDER_FIELDS:
        return value
    if isinstance(value, dict):
        return {name: _convert(item, name, zone) for name, item in value.items()}
    if isinstance(value, list):
        return [_convert(item, field, zone) for item in value]
    if field in _TIME_FIELDS and isinstance(value, str) and _API_TIME.fullmatch(value):
        return datetime.fromisoformat(value).astimezone(zone).isoformat(timespec="milliseconds")
    return value


def format_age(moment: str) -> str:
    """How far a time of a response is from now: `2h 5m ago`, `in 40s`."""
    seconds = int(time.time() - datetime.fromisoformat(moment).timestamp())
    return f"{format_span(seconds)} ago" if seconds >= 0 else f"in {format_span(-seconds)}"


def format_span(seconds: int) -> str:
    """A duration in its two largest units: `2h 5m`."""
    minutes = seconds // 60
    hours = seconds // 3600
    days = seconds // 86_400
    if days:
        return f"{days}d {hours % 24}h"
    if hours:
        return f"{hours}h {minutes % 60}m"
    return f"{minutes}m {seconds % 60}s" if minutes else f"{seconds}s"
