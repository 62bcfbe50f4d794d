"""Gives each route, target and connection its one state. The page, `esb status`, `esb top`, the metrics and the alerts
only draw the result of `find_states`. Pure functions of a status, in which workers and nodes are merged already."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.monitoring.incidents import Incident, halt_kind, list_incidents, route_of
from esb.admin.monitoring.route_links import RouteLinks
from esb.admin.monitoring.shown_problems import with_all_problems
from esb.groups import group_pairs
from esb.remedies import Remedy
lazy from esb.admin.monitoring.bus_status import BusStatus, StateJson
lazy from esb.admin.monitoring.connections import ConnectionStatus, parts_of_row
lazy from esb.admin.monitoring.part_status import RouteStatus, TargetStatus

StateName = Literal["off", "paused", "failing", "attention", "ok", "removed", "stopped"]

_OWN_ORDER: Final = ("paused", "failing", "attention")
"""Which of its own incidents gives a part its state. Nothing is tried during a pause, so a failure is in the past."""
_WORST_FIRST: Final = ("failing", "attention", "paused", "off")
"""Which of several parts gives its state to a whole. The pause of one part must not hide the failure of another."""
_TONES: Final = frozendict(off="paused", removed="idle", stopped="idle")
_OF_TARGET: Final = frozendict(failing="target fails", paused="target paused", off="target off")
_OF_LATER_ROUTE: Final = frozendict(failing="later route fails")
_OF_SOME_PARTS: Final = frozendict(failing="partly failing", paused="partly paused", off="partly off")


class PartState(Struct, frozen=True, kw_only=True):
    """The state of a route, a target or a connection.

    `name` is for programs, and `word` for people: a route that is "failing" may say "target fails". `since` is None
    where the start is unknown. `cause` is the incident with the reason. An idle part is not in use.
    """

    name: StateName
    word: str
    since: str | None = None
    owner: str = ""
    cause: Incident | None = None
    is_idle: bool = False

    @property
    def tone(self) -> str:
        """The icon and the colour of the state."""
        return "idle" if self.is_idle else _TONES.get(self.name, self.name)

    @property
    def remedies(self) -> Sequence[Remedy]:
        """What a person can do about the state."""
        return () if self.cause is None else self.cause.remedies

    @property
    def is_intended(self) -> bool:
        """Whether a person, the configuration or a window has stopped the part."""
        return self.name in ("off", "paused")

    @property
    def rank(self) -> int:
        """The sort key of the state. The worst state has the lowest rank."""
        return _WORST_FIRST.index(self.name) if self.name in _WORST_FIRST else len(_WORST_FIRST)


def find_states(status: BusStatus) -> dict[str, PartState]:
    """The state of each part by its component: `route.NAME`, `target.NAME` or `connection.NAME`.

    Off comes before paused, and paused before failing. A route that runs takes the worst state of all that its messages
    reach, and a connection takes the state of its parts. A partner is the connection with the name of its row.
    """
    incidents = group_pairs((part, item) for item in list_incidents(status) for part in _list_subjects(item))
    own: dict[str, PartState] = {}
    for target in status["targets"]:
        component = f"target.{target['name']}"
        own[component] = _of_target(target, incidents.get(component, ()))
    for route in status["routes"]:
        component = f"route.{route['name']}"
        own[component] = _of_part(route, route.get("off", False), incidents.get(component, ()), "ok")
    states = own | _of_routes(status, own)
    unanswered = {f"target.{it['name']}" for it in status["targets"] if it.get("failed", "") > it.get("answered", "")}
    for connection in status.get("named_connections", ()):
        component = f"connection.{connection['name']}"
        parts = {part: own[part] for part in _list_parts(connection) if part in own}
        state = _of_connection(connection, incidents.get(component, ()), parts, not unanswered.isdisjoint(parts))
        users = (own[f"route.{name}"] for name in connection["routes"] if f"route.{name}" in own)
        states[component] = replace(state, owner=_join_owners(parts.values()) or _join_owners(users))
    if status.get("running", True):
        return states
    stopped = {part: state for part, state in states.items() if state.name == "ok"}
    return states | {part: PartState(name="stopped", word="stopped", owner=it.owner) for part, it in stopped.items()}


def complete_status(status: BusStatus) -> BusStatus:
    """Adds the states and the problems, which follow only from the merged status of all workers and nodes."""
    states: list[StateJson] = [
        {
            "component": component,
            "state": state.name,
            "word": state.word,
            "since": state.since,
            "owner": state.owner,
            "remedies": list(state.remedies),
        }
        for component, state in find_states(status).items()
    ]
    return {**with_all_problems(status), "states": states}


def list_affected_routes(incident: Incident, links: RouteLinks) -> list[RouteStatus]:
    """The routes whose messages an incident holds up, the nearest first."""
    routes = (route for part in _list_subjects(incident) for route in links.list_affected(incident, part))
    return list({route["name"]: route for route in routes}.values())


def _part_of(component: str) -> str:
    """The route or target to which a component such as `route.orders.1` or `ack.erp.17` belongs."""
    kind, _, name = component.partition(".")
    if kind == "ack":
        return f"target.{name.partition('.')[0]}"
    return f"route.{route_of(component)}" if route_of(component) else component


def _list_subjects(incident: Incident) -> list[str]:
    return list(dict.fromkeys(map(_part_of, (incident.component, *incident.parts))))


def _list_parts(connection: ConnectionStatus) -> list[str]:
    """The routes and targets of a connection. The route of a row may only listen for the partner's requests."""
    of_row = parts_of_row(connection["name"]) if connection.get("is_row") else ()
    return sorted({_part_of(part) for part in (*connection["parts"], *connection.get("off_parts", ()), *of_row)})


def _join_owners(states: Iterable[PartState]) -> str:
    return ", ".join(dict.fromkeys(state.owner for state in states if state.owner))


def _of_incidents(incidents: Sequence[Incident]) -> PartState | None:
    cause = min(incidents, key=lambda item: _OWN_ORDER.index(item.severity), default=None)
    if cause is None:
        return None
    return PartState(name=cause.severity, word=cause.severity, since=cause.since, cause=cause)


def _of_part(
    part: RouteStatus | TargetStatus, is_off: bool, incidents: Sequence[Incident], rest: StateName
) -> PartState:
    """The state of a route or a target by itself. `rest` is its state without any incident."""
    state = _of_incidents(incidents) or PartState(name=rest, word=rest)
    if is_off:
        state = replace(state, name="off", word="off")
    return replace(state, owner=part.get("owner", ""))


def _of_target(target: TargetStatus, incidents: Sequence[Incident]) -> PartState:
    return _of_part(target, halt_kind(target) == "off", incidents, "removed" if target.get("gone") else "ok")


def _of_routes(status: BusStatus, own: Mapping[str, PartState]) -> dict[str, PartState]:
    """The states of the routes that are worse off by a target or a later route than by themselves."""
    links = RouteLinks(status["routes"])
    found: dict[str, PartState] = {}
    for component, state in own.items():
        if state.cause is None:
            continue
        words = _OF_TARGET if component.startswith("target.") else _OF_LATER_ROUTE
        for route in links.list_affected(state.cause, component):
            key = f"route.{route['name']}"
            if not own[key].is_intended and state.rank < found.get(key, own[key]).rank:
                found[key] = replace(state, word=words.get(state.name, state.word), owner=own[key].owner)
    return found


def _of_connection(
    connection: ConnectionStatus, incidents: Sequence[Incident], parts: Mapping[str, PartState], has_failed: bool
) -> PartState:
    """The state of a connection: by its own pause or outage, else by its worst part, else by its last use."""
    is_off = bool(parts) and all(state.name == "off" for state in parts.values())
    own = None if is_off else _of_incidents(incidents)
    if own:
        return own
    worst = min(parts.values(), key=lambda state: state.rank, default=None)
    if worst is not None and worst.name in _OF_SOME_PARTS:
        is_whole = all(state.name == worst.name for state in parts.values())
        return worst if is_whole else replace(worst, word=_OF_SOME_PARTS[worst.name])
    cause = None if worst is None else worst.cause
    if cause is None and not has_failed:
        return _of_use(connection)
    word = "the last delivery has failed" if has_failed else "attention"
    return PartState(name="attention", word=word, since=None if cause is None else cause.since, cause=cause)


def _of_use(connection: ConnectionStatus) -> PartState:
    """The state of a connection without trouble. Only a recent use shows that its system works."""
    if connection.get("is_in_use"):
        return PartState(name="ok", word="ok")
    if last := connection.get("last_success"):
        return PartState(name="ok", word="not used", since=last, is_idle=True)
    if connection["routes"]:
        return PartState(name="ok", word="not used since the start", is_idle=True)
    return PartState(name="ok", word="for alerts" if connection.get("notifies") else "unused", is_idle=True)
