"""The parts of `esb report` on incidents, callers, and the period before. Pure functions of the merged response."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final, TypedDict

from esb.features.page.formats import format_duration

if TYPE_CHECKING:
    from esb.features.report.endpoints import PreviousPeriod, Report, ReportedIncident


_FAILED: Final = ("refused", "quarantined", "parked", "dead", "expired")
_TIMES: Final = ("mean time to resolve", "longest time to resolve")


class ComparedFigure(TypedDict):
    name: str
    now: float | None
    before: float | None


def _seconds(moment: str) -> float:
    return datetime.fromisoformat(moment).timestamp()


def _minute(moment: str) -> str:
    return datetime.fromisoformat(moment).isoformat(timespec="minutes")


def _time_to_resolve(incident: ReportedIncident) -> float:
    return _seconds(incident["resolved"] or incident["opened"]) - _seconds(incident["opened"])


def compare_periods(report: Report) -> list[ComparedFigure]:
    """Each figure with its values `now` and `before`; times are in seconds, and None without a resolved incident. An
    incident belongs to the period in which it was opened."""
    since, incidents = _seconds(report["since"]), report["incidents"]
    begin = _seconds(report["previous"]["since"])
    now = _figures(report, [item for item in incidents if _seconds(item["opened"]) >= since])
    before = _figures(report["previous"], [item for item in incidents if begin <= _seconds(item["opened"]) < since])
    return [{"name": name, "now": now.get(name, 0), "before": before.get(name, 0)} for name in {**now, **before}]


def _figures(period: Report | PreviousPeriod, incidents: Sequence[ReportedIncident]) -> dict[str, float | None]:
    routes = sorted(period["routes"], key=lambda item: item["name"])
    times = [_time_to_resolve(item) for item in incidents if item["resolved"]]
    figures: dict[str, float | None] = {
        "accepted": sum(item["accepted"] for item in routes),
        "failed": sum(item[key] for item in routes for key in _FAILED),
        "delivered": sum(item["delivered"] for item in period["targets"]),
        "incidents": len(incidents),
        _TIMES[0]: fmean(times) if times else None,
        _TIMES[1]: max(times, default=None),
    }
    for item in routes:
        figures[f"route.{item['name']} messages"] = item["accepted"] + item["made"]
        figures[f"route.{item['name']} failed"] = sum(item[key] for key in _FAILED)
    return figures


def list_changes(comparison: Sequence[ComparedFigure]) -> list[list[Any]]:
    """The rows of the figures that either period has."""
    return [
        [item["name"], _format(item["name"], item["now"]), _format(item["name"], item["before"]), _change(item)]
        for item in comparison
        if item["now"] or item["before"]
    ]


def _format(name: str, value: float | None) -> str:
    if value is None:
        return "-"
    return format_duration(value) if name in _TIMES else f"{value:,}"


def _change(item: ComparedFigure) -> str:
    return "" if item["now"] is None or not item["before"] else f"{item['now'] / item['before'] - 1:+.0%}"


def list_incidents(report: Report) -> list[list[Any]]:
    """The rows of the incidents that were open in the period: those that still are, then the longest."""
    since = _seconds(report["since"])
    shown = [item for item in report["incidents"] if not item["resolved"] or _seconds(item["resolved"]) >= since]
    shown.sort(key=lambda item: (1, -_time_to_resolve(item)) if item["resolved"] else (0, _seconds(item["opened"])))
    return [
        [
            item["subject"],
            _minute(item["opened"]),
            format_duration(_time_to_resolve(item)) if item["resolved"] else "still open",
            item["summary"],
        ]
        for item in shown
    ]


def list_callers(report: Report) -> list[list[Any]]:
    """The rows of the callers, the earliest sunset first."""
    callers = sorted(report["callers"], key=lambda item: (item["sunset"] or "never", item["source"], -item["accepted"]))
    return [
        [
            f"{item['source']} {item['address']}".strip(),
            item["version"],
            item["sunset"] or "",
            item["caller"] or "(no login)",
            item["accepted"],
            item["refused"],
            _minute(item["last"]),
        ]
        for item in callers
    ]
