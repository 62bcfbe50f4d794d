"""The terms for the senders of a source: `limit`, `quota`, `deprecated` and `sunset`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import date
from typing import Any, Final

from msgspec.structs import replace

from esb.config.model import Place, SourceSpec
from esb.config.sections import short_forms as forms
from esb.config.sections.parse_context import ParseContext
from esb.plugin.option_types import Rate

MAX_COUNT: Final = 1_000_000_000


def with_terms(context: ParseContext, spec: SourceSpec, value: Mapping[str, Any]) -> SourceSpec:
    """The source with the terms in `value`. Invalid ones are reported and left out."""
    place, diagnostics = spec.place, context.diagnostics
    limit = None
    if "limit" in value:
        limit = forms.parse_or_report(lambda: forms.parse_limit(value["limit"]), (*place, "limit"), diagnostics)
    if limit is not None and max(limit[0].count, limit[1] or 0) > MAX_COUNT:
        context.report_invalid((*place, "limit"), "limit is too high", f"write at most {MAX_COUNT}")
    deprecated, sunset = (_read_day(context, spec, value, key) for key in ("deprecated", "sunset"))
    if deprecated and sunset and sunset < deprecated:
        context.report_invalid((*place, "sunset"), "sunset is before deprecated", f"write a day from {deprecated} on")
    quota = _read_quota(context, value["quota"], (*place, "quota")) if "quota" in value else None
    rate, burst = limit or (None, None)
    return replace(spec, limit=rate, burst=burst, quota=quota, deprecated=deprecated, sunset=sunset)


def _read_quota(context: ParseContext, value: Any, place: Place) -> Rate | None:
    with suppress(ValueError):
        quota = Rate.parse(value)
        if quota.seconds == 86_400 and quota.count.is_integer() and quota.count <= MAX_COUNT:
            return quota
    context.report_invalid(place, f"quota must be a whole number a day, up to {MAX_COUNT}", 'write quota = "10000/d"')
    return None


def _read_day(context: ParseContext, spec: SourceSpec, value: Mapping[str, Any], key: str) -> date | None:
    if key not in value:
        return None
    if spec.option("listener") is None:
        message = f"a {spec.component.name} source cannot tell its senders of {key}"
        context.report_invalid((*spec.place, key), message, f"write {key} at a version of the contract")
        return None
    with suppress(ValueError):
        return date.fromisoformat(str(value[key]))
    context.report_invalid((*spec.place, key), f"{key} must be a day", f"write {key} = 2030-03-31")
    return None
