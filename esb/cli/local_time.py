"""Formats times for text output: in `[bus] time_zone`, and as ages. The API and `--json` keep UTC."""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from typing import Any, Final

import click

from esb.cli.terminal import print_line

_API_TIME: Final = re.compile(r"[12]\d{3}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}\+00:00")
_TIME_FIELDS: Final = frozenset(
    ("accepted", "at", "closed", "due", "ended", "first", "heard", "last", "next", "oldest", "since", "until")
) | {"started", "next_run", "last_hour"}
_SENDER_FIELDS: Final = frozenset(("keys", "headers", "source", "trace", "decision", "values", "said"))
"""Parts of a response with the data of senders and targets, which is shown as it is."""


def use_zone(zone: tzinfo, request: Mapping[str, Any]) -> None:
    """Sets the zone in which the current command prints times. Prints a notice when the first request has a time
    without an offset, which means UTC, and the zone differs."""
    context = click.get_current_context(silent=True)
    if context is None or "esb.zone" in context.meta:
        return
    context.meta["esb.zone"] = zone
    for text in (str(request.get(name)) for name in ("since", "until", "at")):
        with suppress(ValueError, OverflowError):
            typed = datetime.fromisoformat(text)
            local = typed.replace(tzinfo=UTC).astimezone(zone)
            if typed.tzinfo is None and local.utcoffset():
                print_line(f"{text} has no offset and is read as UTC: {local.isoformat()}", err=True)


def with_local_times(response: Any) -> Any:
    """The response with its times in the zone of the current command."""
    return _convert(response, "", current_zone())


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
    return f"{_format_span(seconds)} ago" if seconds >= 0 else f"in {_format_span(-seconds)}"


def _format_span(seconds: int) -> str:
    minutes, hours, days = seconds // 60, seconds // 3600, seconds // 86_400
    if days:
        return f"{days}d {hours % 24}h"
    if hours:
        return f"{hours}h {minutes % 60}m"
    return f"{minutes}m {seconds % 60}s" if minutes else f"{seconds}s"
