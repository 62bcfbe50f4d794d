"""The problems as `esb status` shows them, each on one line. Pure functions."""

from esb.admin.monitoring.incidents import Incident, find_problems, list_bus_incidents
lazy from esb.admin.monitoring.bus_status import BusStatus, ShownProblem


def problems_by_line(status: BusStatus) -> dict[str, Incident]:
    """The problems that have a line in `esb status`. An alert shares the line of its cause, whose figures are newer."""
    problems = {item.line: item for item in find_problems(status) if item.line}
    causes = {item.line: item for item in find_problems({**status, "alerts": []}) if item.line}
    lines = {line: line for line in problems}
    for alert in [item for line, item in problems.items() if line not in causes]:
        same = (line for line, item in causes.items() if line in lines and _is_cause_of(alert, item))
        if cause := next(same, None):
            lines[alert.line] = alert.line.replace(alert.title, lines.pop(cause))
    return {shown: problems[line] for line, shown in lines.items()}


def _is_cause_of(alert: Incident, problem: Incident) -> bool:
    if problem.component.startswith("certificate."):
        return alert.component == problem.component
    return alert.title.startswith(problem.title.partition(":")[0])


def with_all_problems(status: BusStatus) -> BusStatus:
    """Adds the problems of `esb status`, which follow only from the merged status of all workers and nodes."""
    of_whole = [item for item in list_bus_incidents(status) if item.severity != "paused"]
    shown = {item.title: item for item in of_whole if not item.line} | problems_by_line(status)
    problems: list[ShownProblem] = [
        {
            "component": item.component,
            "severity": item.severity,
            "title": item.title,
            "reason": item.reason,
            "code": item.code,
            "command": item.command,
            "remedies": list(item.remedies),
            "since": item.since,
            "parts": list(item.parts),
            "line": line,
        }
        for line, item in shown.items()
    ]
    return {**status, "all_problems": problems}
