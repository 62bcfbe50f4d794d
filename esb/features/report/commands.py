"""`esb report`: summarizes the traffic and the failures of a period."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import accumulate
from pathlib import Path
from statistics import fmean
from typing import Any, Final, TypedDict

import click

from esb.admin.api.payload_fields import NO_RIGHT
from esb.cli.client import call_api
from esb.cli.local_time import with_local_times
from esb.cli.options import config_option, json_option
from esb.cli.output import print_response, print_table
from esb.cli.terminal import print_line, print_lines
from esb.config.tools.error_pages import read_error_page
from esb.features.page.formats import format_count, format_duration, format_percent
from esb.features.report.buckets import BUCKET_NAMES, DEFAULT_PERIOD
lazy from esb.features.report.endpoints import (
    CauseJson,
    PreviousPeriod,
    Report,
    ReportedIncident,
    ReportRequest,
    RouteReport,
    TargetReport,
    report_period,
)

_FAILED: Final = ("refused", "quarantined", "parked", "dead", "expired")
_TIMES: Final = ("mean time to resolve", "longest time to resolve")


MAX_RANKED: Final = 10
"""Causes and slow targets in the text; `--json` has all."""
MAX_CALLERS: Final = 50
_ROUTE_COLUMNS: Final = ("accepted", "made", "refused", "open", "quarantined", "parked", "dead", "expired", "dropped")
_TARGET_COLUMNS: Final = ("planned", "delivered", "waiting", "dead", "expired", "dropped")


class ComparedFigure(TypedDict):
    """One figure with its values in this period and in the one before."""

    name: str
    now: float | None
    before: float | None


def _seconds(moment: str) -> float:
    return datetime.fromisoformat(moment).timestamp()


def _time_to_resolve(incident: ReportedIncident) -> float:
    return _seconds(incident["resolved"] or incident["opened"]) - _seconds(incident["opened"])


def compare_periods(report: Report) -> list[ComparedFigure]:
    """Compares the figures of the report's period with those of the period before. Times are in seconds, and None
    without a resolved incident. An incident belongs to the period in which it was opened.
    """
    since = _seconds(report["since"])
    incidents = report["incidents"]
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
    """Builds the table rows that compare the report's period with the one before, for each figure that either has."""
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


@click.command(epilog="Example: esb report --since 24h; esb report --since 2026-03-01 --json")
@click.option("--since", default=DEFAULT_PERIOD, help="A duration such as 24h, or a time (default 7d).")
@config_option
@json_option
@click.pass_context
def report(context: click.Context, since: str, file: Path | None, as_json: bool) -> None:
    """Report on a period: volume, failures, causes by cost, slowest targets, cases that were never hit,
    incidents, who calls which version, and the period before."""
    context.meta["esb.headers"] = True  # a report is read as text, also in a mail from cron
    response = call_api(file, report_period, ReportRequest(since=since))
    response["causes"].sort(key=lambda item: (-item["seconds"], item["name"]))
    compared = {**response, "comparison": compare_periods(response)}
    print_response(compared, as_json, lambda _: _print_report(with_local_times(response)))


def _print_report(response: Report) -> None:
    print_line(
        f"{response['bus']}: messages accepted from {_minute(response['since'])} to {_minute(response['until'])}"
    )
    print_lines(_list_limits(response), prefix="! ")
    routes = sorted(response["routes"], key=lambda item: -item["accepted"] - item["made"])
    rows = [[item["name"], *(item[key] for key in _ROUTE_COLUMNS), _failed_share(item)] for item in routes]
    _print_section("Volume and failures of routes", rows, ["route", *_ROUTE_COLUMNS, "failed"])
    targets = sorted(response["targets"], key=lambda item: -item["planned"])
    rows = [[item["name"], *(item[key] for key in _TARGET_COLUMNS)] for item in targets]
    _print_section("Deliveries", rows, ["target", *_TARGET_COLUMNS])
    rows = [
        [
            item["place"],
            format_duration(item["seconds"]),
            item["affected"],
            item["attempts"],
            item["held"],
            _cause(item),
        ]
        for item in response["causes"]
    ]
    _print_ranking("Causes, by the time lost", rows, ["at", "time lost", "affected", "attempts", "held", "cause"])
    _print_ranking(
        "Slowest targets, from due to delivered", _rank_delays(targets), ["target", "mean", "95 %", "slowest"]
    )
    if "previous" in response:
        _print_history(response)
    _print_section("Cases never hit", _list_unused_cases(response), ["route", "case", "among"])


def _print_history(response: Report) -> None:
    title = "Incidents" if response["alerts"] else "Incidents (no [alert] is configured)"
    _print_ranking(title, list_incidents(response), ["at", "opened", "resolved after", "what"])
    columns = ["source", "version", "sunset", "caller", "accepted", "refused", "last"]
    _print_ranking("Callers; those of an ending version come first", list_callers(response), columns, MAX_CALLERS)
    title = f"Compared with the previous period, from {_minute(response['previous']['since'])}"
    _print_section(title, list_changes(compare_periods(response)), ["figure", "now", "before", "change"])


def _minute(moment: str) -> str:
    return datetime.fromisoformat(moment).isoformat(timespec="minutes")


def _list_limits(response: Report) -> Iterator[str]:
    """Yields a note for each reason why the report is incomplete, such as messages that were deleted."""
    if response["first"] is None:
        yield "the store has never had a message"
    elif datetime.fromisoformat(response["first"]) > datetime.fromisoformat(response["since"]):
        yield f"the store has no message from before {_minute(response['first'])}"
    elif response["first"] > response["previous"]["since"]:
        yield f"the period before is incomplete: the store has no message from before {_minute(response['first'])}"
    if oldest := response.get("incidents_since"):
        yield f"incidents that were resolved before {_minute(oldest)} are no longer kept"
    if pruned := sum(item["pruned"] for item in response["routes"]):
        yield (
            f"{format_count(pruned, 'message')} of this period, deleted by retain or not kept. "
            "The counts include them, but causes, times and cases do not"
        )


def _failed_share(route: RouteReport) -> str:
    """Formats the share of a route's messages that have failed.

    The parts of a split message count in its place, as in `esb quality`.
    """
    came = route["accepted"] + route["made"] - route.get("split", 0) + route["refused"]
    failed = sum(route[key] for key in ("refused", "quarantined", "parked", "dead", "expired"))
    return format_percent(failed / came) if came else ""


def _cause(item: CauseJson) -> str:
    """A cause, with the title of the page of its error code."""
    code, _, rest = item["cause"].partition(" ")
    page = read_error_page(code)
    if page is None:
        return item["cause"]
    return page.partition("\n")[0].removeprefix("# ") + (f" ({rest})" if rest else "")


def _rank_delays(targets: Sequence[TargetReport]) -> list[list[Any]]:
    means = [(item["seconds"] / sum(item["delays"].values()), item) for item in targets if item["delays"]]
    return [
        [item["name"], format_duration(mean), _format_bound(item["delays"], 0.95), _format_bound(item["delays"], 1)]
        for mean, item in sorted(means, key=lambda pair: -pair[0])
    ]


def _format_bound(delays: Mapping[str, int], share: float) -> str:
    """The time within which this share of the deliveries arrived."""
    totals = list(accumulate(delays.get(name, 0) for name in BUCKET_NAMES))
    bound = next(name for name, total in zip(BUCKET_NAMES, totals, strict=True) if total >= share * totals[-1])
    if bound == BUCKET_NAMES[-1]:
        return f"over {format_duration(float(BUCKET_NAMES[-2]))}"
    return f"within {format_duration(float(bound))}"


def _list_unused_cases(response: Report) -> list[list[Any]]:
    routes = {item["name"]: item for item in response["routes"]}
    unused = [item for item in response["cases"] if not item["hits"] or item["case"] == NO_RIGHT]
    return [[item["route"], item["case"], _basis(routes[item["route"]])] for item in unused]


def _basis(route: RouteReport) -> str:
    seen = format_count(route["accepted"] + route["made"] - route["pruned"], "message")
    return f"{seen}; unknown for {route['pruned']:,} deleted" if route["pruned"] else seen


def _print_ranking(title: str, rows: list[list[Any]], headers: list[str], shown: int = MAX_RANKED) -> None:
    _print_section(title, rows[:shown], headers)
    if len(rows) > shown:
        print_line(f"and {len(rows) - shown} more in --json")


def _print_section(title: str, rows: list[list[Any]], headers: list[str]) -> None:
    print_line()
    print_line(title if rows else f"{title}: none")
    if rows:
        print_table(rows, headers)
