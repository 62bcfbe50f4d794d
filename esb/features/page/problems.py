"""The problems of a bus for the page, each with its cause, start, affected routes and remedy. Pure functions."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.monitoring.incidents import SEVERITIES, Incident, halt_kind, list_incidents, route_of
from esb.admin.monitoring.part_states import list_affected_routes
from esb.admin.monitoring.route_links import RouteLinks
from esb.admin.request_parsing import parse_kind
from esb.admin.request_types import HeldListRequest, LastAnswerRequest
from esb.errors import Unauthorized
from esb.features.page.formats import format_count
from esb.features.page.rendering import url
from esb.features.page.states import without_held_kinds
from esb.groups import group_pairs
from esb.remedies import Remedy, first_command
lazy from esb.admin.monitoring.bus_status import BusStatus
lazy from esb.admin.monitoring.part_status import RouteStatus, TargetStatus
lazy from esb.admin.serializers import GroupJson

_HELD_ADVICE: Final = "Correct the cause and try again, or discard {them}. Nothing is sent until you decide."
_RETRY_ADVICE: Final = "Check the target. Its deliveries are retried, and go out when it works again."
_LOGIN_ADVICE: Final = (
    "Check the login: the target has refused it. Its deliveries are retried, and further refusals pause the target."
)
_CONNECTION_ADVICE: Final = (
    "Check that system. When it works again, each source and target continues with its next attempt."
)
_CANARY_ADVICE: Final = (
    "All messages take the earlier configuration again. Correct the new configuration, then start another trial."
)
_PAGES: Final = frozendict(
    table=("Open the configuration", "/ui/config"),
    draft=("Open the drafts", "/ui/drafts"),
    canary=("Open the canary", "/ui/canary"),
    approval=("Open the configuration", "/ui/config"),
)
_SYSTEM_PAGE: Final = ("Open the system page", "/ui/system")


class ResponseExcerpt(Struct, frozen=True):
    """The beginning of a target's response; empty for a user who may not see it."""

    text: str


class PageProblem(Struct, frozen=True, kw_only=True):
    """A problem of the bus, as the page shows it. `routes` are the affected entries of the status. `messages` is the
    number of messages that it holds up, `impact` says that in words. `page` is the text and the address of the link to
    its details. `attempts` or `held_group` selects the items whose `answer` explains it. `parts` are the
    components that fail with a connection. `held` counts the held items of each route. `summary` is a shorter reason,
    or the title of held items.
    """

    id: str
    severity: str
    component: str
    title: str
    reason: str
    since: str | None
    routes: "Sequence[RouteStatus]"
    remedies: Sequence[Remedy]
    page: tuple[str, str]
    advice: str = ""
    messages: int = 0
    impact: str = ""
    attempts: LastAnswerRequest | None = None
    held_group: HeldListRequest | None = None
    answer: ResponseExcerpt | None = None
    parts: tuple[str, ...] = ()
    held: Mapping[str, int] = {}
    code: str = ""
    summary: str = ""
    paused_by: str = ""

    @property
    def page_reason(self) -> str:
        """The text for the page, which has less room than a terminal."""
        return self.summary or self.reason

    @property
    def command(self) -> str:
        """The command that helps first, or ""."""
        return first_command(self.remedies, "")

    @property
    def stops_bus(self) -> bool:
        """Whether it holds up the messages of all routes and targets."""
        return self.severity == "failing" and self.component in ("bus", "store")


def list_problems(status: BusStatus, held: Mapping[str, Sequence[GroupJson]]) -> list[PageProblem]:
    """Turns the incidents of a status into problems for the page. The worst come first: by severity, then by the number
    of messages. `held` has the groups of each kind.
    """
    targets = {f"target.{item['name']}": item for item in status["targets"]}
    routes = {route["name"]: route for route in status["routes"]}
    links = RouteLinks(status["routes"])
    groups = _groups_by_component(held)
    partners = {item["name"] for item in status.get("named_connections", ()) if item.get("is_row")}
    pausers = list_pausers(status)
    problems: list[PageProblem] = []
    with_held = set()
    for incident in list_incidents(status):
        problem = _from_incident(incident, list_affected_routes(incident, links))
        if incident.severity == "paused":
            problem = replace(problem, paused_by=pausers.get(incident.component, ""))
        if incident.held and incident.component in groups:
            if incident.component in with_held:
                continue
            with_held.add(incident.component)
            problem = _with_held(problem, groups[incident.component], routes)
        elif incident.component in targets:
            problem = _with_target(problem, targets[incident.component])
        elif incident.parts:
            problem = _with_parts(problem, incident.parts, targets)
        problems.append(_with_partner_page(problem, partners))
    return sorted(_with_unique_ids(problems), key=lambda item: (SEVERITIES.index(item.severity), -item.messages))


def list_pausers(status: BusStatus) -> dict[str, str]:
    """Returns who has paused each route, target and connection, by its component. It is "" where nobody is known."""
    pausers = {f"route.{item['name']}": item.get("paused_by", "") for item in status["routes"]}
    for target in status["targets"]:
        if halt_kind(target) == "person":
            pausers[f"target.{target['name']}"] = target.get("paused_by", "")
    for connection in status.get("named_connections", ()):
        pausers[f"connection.{connection['name']}"] = connection.get("paused_by", "")
    return pausers


def list_notes(status: BusStatus) -> list[PageProblem]:
    """Returns the entries of a status that only inform, in the form of problems."""
    return [
        PageProblem(
            id=item["component"],
            severity="info",
            component=item["component"],
            title=item["title"],
            reason=item["reason"],
            since=None,
            routes=(),
            remedies=item.get("remedies", ()),
            summary=item.get("summary", ""),
            page=_SYSTEM_PAGE,
        )
        for item in status.get("information", ())
    ]


def _with_partner_page(problem: PageProblem, partners: Collection[str]) -> PageProblem:
    """Links the problem of a row's connection, route or target to the partner's page. Held items keep their list."""
    kind, _, rest = problem.component.partition(".")
    name = rest.partition(".")[0]
    if problem.held or kind not in ("connection", "route", "target", "ack") or name not in partners:
        return problem
    return replace(problem, page=("Open the partner", url("/ui/connections", name)))


def _with_unique_ids(problems: Sequence[PageProblem]) -> Iterator[PageProblem]:
    """Numbers repeated ids, because one component can have several problems."""
    seen = Counter[str]()
    for problem in problems:
        seen[problem.id] += 1
        yield problem if seen[problem.id] == 1 else replace(problem, id=f"{problem.id}-{seen[problem.id]}")


def _groups_by_component(held: Mapping[str, Sequence[GroupJson]]) -> dict[str, list[GroupJson]]:
    found: dict[str, list[GroupJson]] = {}
    for kind, groups in held.items():
        for group in groups:
            component = f"target.{group['target']}" if group["target"] else f"route.{group['route']}"
            if count := group["count"] - group.get("outdated", 0):
                found.setdefault(component, []).append({**group, "kind": kind, "count": count})
    return found


def _from_incident(incident: Incident, hit: Sequence[RouteStatus]) -> PageProblem:
    kind, _, name = incident.component.partition(".")
    route = name.partition(".")[0]
    component = f"target.{route}" if kind == "ack" else incident.component
    if kind in ("target", "ack"):
        page = ("Open the target", url("/ui/targets", component.removeprefix("target.")))
    elif kind == "connection":
        page = ("Open the connection", url("/ui/connections", name))
    elif kind == "replay":
        page = ("Finish or stop it", url("/ui/replays", name))
    elif kind == "deployment":
        page = ("Open the table", url("/ui/tables", name, "history"))
    elif hit and route_of(component):
        page = ("Open the route", url("/ui/routes", route))
    else:
        page = _PAGES.get(kind, _SYSTEM_PAGE)
    reason = (incident.summary or incident.reason) if kind == "drift" else incident.reason
    return PageProblem(
        id=f"{incident.component}-{incident.held or incident.severity}",
        severity=incident.severity,
        component=incident.component,
        title=f"The messages of route {name} have changed" if kind == "drift" else without_held_kinds(incident.title),
        reason=without_held_kinds(reason),
        since=incident.since,
        routes=hit,
        summary=incident.summary,
        remedies=incident.remedies,
        code=incident.code,
        page=page,
        impact="The messages of the canary" if kind == "canary" else "",
        advice=_CANARY_ADVICE if incident.component == "canary" else "",
    )


def _with_parts(problem: PageProblem, parts: tuple[str, ...], targets: Mapping[str, TargetStatus]) -> PageProblem:
    """Adds the waiting deliveries of the failing `parts` to the problem of their connection."""
    waiting = sum(targets[part]["waiting"] for part in parts if part in targets)
    return replace(
        problem,
        parts=parts,
        advice="" if problem.severity == "paused" else _CONNECTION_ADVICE,
        messages=waiting,
        impact=format_count(waiting, "delivery waits", "deliveries wait") if waiting else "",
    )


def _with_target(problem: PageProblem, target: TargetStatus) -> PageProblem:
    """Adds the waiting deliveries and the advice to the problem of a target."""
    halt = target.get("halt")
    waiting = target["waiting"]
    in_turn = target.get("in_turn", 0)
    counts = [(waiting, "delivery waits", "deliveries wait"), (in_turn, "waits for its turn", "wait for their turn")]
    attempts = LastAnswerRequest(target=target["name"])
    if halt is not None and (problem.severity == "paused" or halt["why"] == problem.reason):
        is_explained = halt["kind"] in ("bus", "probed")
        advice = halt["advice"]
    else:
        is_of_retries = problem.severity == "failing" or problem.reason == target.get("failing")
        is_explained = bool(target.get("failing")) and is_of_retries
        attempts["retried"] = "1"
        check = _LOGIN_ADVICE if target.get("code") == Unauthorized.code else _RETRY_ADVICE
        advice = check if target.get("failing") and not target.get("works") else ""
    return replace(
        problem,
        advice=advice,
        attempts=attempts if is_explained else None,
        messages=waiting + in_turn,
        impact=", and ".join(format_count(*item) for item in counts if item[0]) or "Nothing waits",
    )


def _with_held(problem: PageProblem, groups: Sequence[GroupJson], routes: Mapping[str, RouteStatus]) -> PageProblem:
    """Rewrites a problem as the summary of these groups of held items. The largest group gives the reason."""
    scope, _, name = problem.component.partition(".")
    count = sum(group["count"] for group in groups)
    largest = max(groups, key=lambda group: group["count"])
    by_route = group_pairs((group["route"], group["count"]) for group in groups)
    others = f" (and {format_count(len(groups) - 1, 'other cause')})" if groups[1:] else ""
    group = HeldListRequest(kind=parse_kind(largest), group=largest["group"], route=largest["route"], target=name)
    return replace(
        problem,
        held_group={**group, "answers": "1", "limit": 1} if scope == "target" else None,
        title=f"{scope.capitalize()} {name} has {format_count(count, 'held item')}",
        reason=largest["reason"] + others,
        summary=largest.get("title", largest["reason"]) + others,
        since=min(group["first"] for group in groups),
        routes=[routes[name] for name in by_route if name in routes],
        held={route: sum(counts) for route, counts in by_route.items()},
        advice=_HELD_ADVICE.format(them="it" if count == 1 else "them"),
        messages=count,
        page=("Show it" if count == 1 else "Show them", url("/ui/held", **{scope: name})),
    )
