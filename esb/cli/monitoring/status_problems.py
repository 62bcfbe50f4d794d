"""Lists the problems in a status, their contacts, and the first command to run. Pure functions."""

from collections.abc import Iterable, Iterator, Mapping

from esb.admin.monitoring.incidents import STATE_OF_QUEUE, UNSHOWN_PROBLEMS, find_problems
from esb.admin.monitoring.part_states import list_affected_routes
from esb.admin.monitoring.route_links import RouteLinks
from esb.admin.monitoring.shown_problems import problems_by_line
from esb.errors import counted
from esb.remedies import SHOW_HELD, first_command, with_commands
lazy from esb.admin.monitoring.bus_status import BusStatus
lazy from esb.admin.monitoring.part_status import RouteStatus, TargetStatus
lazy from esb.admin.serializers import ShownInformation

STATE_OF_KIND = frozendict({"held": "held", **STATE_OF_QUEUE})
"""The state of an item for each kind of held items."""


def list_problems(response: BusStatus) -> list[str]:
    """A line for each problem."""
    return [f"! {line}" for line in problems_by_line(response)]


def list_other_problems(response: BusStatus) -> list[str]:
    """Returns the problems of the bus as lines to print below an empty list of held items.

    Some problems, such as a stopped bus, have only a title.
    """
    lines = list_problems(response) or [f"! {item.title}" for item in find_problems(response)]
    return lines and [f"but esb status shows {counted(len(lines), 'problem')}:", *lines]


def list_information(response: BusStatus, is_unfolded: bool) -> list[str]:
    """Returns the lines for the status notes that need no action: one for each note if `is_unfolded`, else one that
    counts them.

    The note that the list of problems is cut always has its own line.
    """
    entries = response["information"]
    shown = [item for item in entries if is_unfolded or item["component"] == UNSHOWN_PROBLEMS]
    lines = list(map(_format_note, shown))
    if len(entries) > len(shown):
        lines.append(f"{counted(len(entries) - len(shown), 'note')} for your information: esb status --all")
    return lines


def _format_note(item: ShownInformation) -> str:
    others = [remedy for remedy in item.get("remedies", ()) if remedy["command"] != item["command"]]
    return f"note: {item['title']}: {with_commands(item['reason'], others)} ({item['command']})"


def needs_attention(response: BusStatus) -> bool:
    """Whether the bus is stopped, a worker or node does not respond, or there is a problem."""
    return bool(find_problems(response))


def list_troubled_routes(response: BusStatus) -> list[RouteStatus]:
    """The routes that have a problem, or whose messages reach a target that has one."""
    links = RouteLinks(response["routes"])
    names = {route["name"] for item in find_problems(response) for route in list_affected_routes(item, links)}
    return [item for item in response["routes"] if item["name"] in names]


def format_contacts(routes: Iterable[Mapping[str, object]]) -> Iterator[str]:
    """A line for each route that has a contact or a runbook."""
    for item in routes:
        if item.get("contact") or item.get("runbook"):
            known = [f"{key} {item[key]}" for key in ("owner", "contact", "runbook") if item[key]]
            yield f"route {item['name']}: {', '.join(known)}"


def next_command(response: BusStatus) -> str:
    """Returns the command that the operator should run next. Problems that block deliveries now come before past
    failures.
    """
    targets = response["targets"]
    halted = [
        _halt_command(item)
        for kind in ("restore", "broker", "bus", "absent", "probed", "down")
        for item in targets
        if item["halt"] is not None and item["halt"]["kind"] == kind
    ]
    failing = ["esb waiting"] if any(item["failing"] for item in targets) else []
    unbalanced = [] if response.get("totals_balance", True) else ["esb account"]
    held = ["esb held list"] if any(item.held for item in find_problems(response)) else []
    own = [item["command"] for item in response["problems"] if "command" in item]
    alerts = [item["command"] for item in response.get("alerts", ())]
    outages = [item.command for item in find_problems(response) if item.parts]
    commands = [*outages, *halted, *failing, *unbalanced, *held, *own, *alerts, "esb messages"]
    return commands[0] if response["running"] else "esb run"


def _halt_command(target: TargetStatus) -> str:
    """Returns the command to run next for a halted target. That is `esb resume` if all its rejected deliveries were
    handled already.
    """
    remedies = target["halt"]["remedies"] if target["halt"] else []
    is_about_held = SHOW_HELD.of(scope="target", name=target["name"]) in remedies
    is_handled = is_about_held and not (target["dead"] or target["parked"])
    return first_command(remedies[-1:] if is_handled else remedies)
