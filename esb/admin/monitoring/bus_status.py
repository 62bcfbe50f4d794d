"""The fields of the status, as the admin API returns them. `status.py` and the features fill them."""

from typing import Annotated, NotRequired, TypedDict

from esb.admin.api.merge_rules import Earliest, Identity, Latest
from esb.admin.api.name_fields import PartName, RouteName, SubjectName, TargetName
from esb.admin.api.payload_fields import Reason
from esb.admin.messages.backlog import OpenGroups
from esb.admin.monitoring.connections import ConnectionStatus, PoolStatus
from esb.admin.monitoring.outage_starts import FailingPart
from esb.admin.monitoring.part_status import RouteStatus, TargetStatus
from esb.admin.monitoring.source_lag import SourceLag, merge_lags
from esb.admin.monitoring.subscription_lag import SubscriptionLag
from esb.admin.serializers import ProblemJson, ShownInformation
from esb.remedies import Remedies


class CanaryFigures(TypedDict):
    """The state of a canary, and its compared messages by outcome. `title` says that it runs, or is empty."""

    table: str
    state: str
    title: str
    same: int
    fails: int
    differ: int
    missed: int
    bypassed: list[TargetName]
    """The targets that get fewer messages from it."""


class ProbeStatus(TypedDict):
    name: Identity[str]
    ok: bool
    last: Latest[str]
    failures: list[Reason]


class Connections(TypedDict):
    """The number of open network connections of one source or target."""

    name: Identity[PartName]
    open: int


class ComparisonCounts(TypedDict):
    """Counts how often the responses of a new target were like those of the old one, differed, or were missed."""

    name: Identity[TargetName]
    alike: int
    differ: int
    missed: int


class HeldCounts(TypedDict):
    name: Identity[RouteName]
    dead: NotRequired[int]
    parked: NotRequired[int]
    quarantine: NotRequired[int]
    outdated: NotRequired[dict[str, int]]


class IncidentJson(TypedDict):
    name: Identity[str]
    subject: SubjectName
    condition: str
    severity: str
    summary: str
    over: NotRequired[bool]
    also: list[str]
    alerts: list[str]
    since: str
    resolved: str | None
    command: str
    page: str
    notified: list[str]
    unsent: list[str]


class WaitingDraft(TypedDict):
    """A draft that waits for one of `approvers`; without any, for an admin. Alerts send its texts, so they have only
    names."""

    name: Identity[str]
    title: str
    approvers: Annotated[list[str], max]
    routes: Annotated[list[str], max]
    page: str
    command: str


class NodeStatus(TypedDict):
    name: Identity[str]
    table: str
    shared: NotRequired[str]
    silent: bool


class ShownProblem(TypedDict):
    """A problem as `esb status` shows it, with the printed text in `line`. The problem of a connection replaces the
    failures of the components that use it, which `parts` names.
    """

    component: str
    severity: str
    title: str
    reason: str
    code: str
    command: str
    remedies: Remedies
    since: str | None
    parts: list[str]
    line: Identity[str]


class StateJson(TypedDict):
    """The state of a route, a target or a connection, and what a person can do about it."""

    component: Identity[str]
    state: str
    word: str
    since: str | None
    owner: str
    remedies: Remedies


class BusStatus(TypedDict):
    """The status of a bus, as `esb status --json` prints it."""

    bus: str
    running: bool
    started: Earliest[str | None]
    accepting: bool
    table: str
    hash: str
    environment: str
    problems: list[ProblemJson]
    all_problems: NotRequired[list[ShownProblem]]
    states: NotRequired[list[StateJson]]
    failing: NotRequired[list[FailingPart]]
    information: list[ShownInformation]
    alerts: list[IncidentJson]
    drafts: list[WaitingDraft]
    totals_balance: bool
    nodes: list[NodeStatus]
    queues_gone: int
    canary: CanaryFigures | None
    log_lines_lost: int
    disk_free: Annotated[int, min]
    probes: list[ProbeStatus]
    connections: list[Connections]
    named_connections: list[ConnectionStatus]
    pools: list[PoolStatus]
    routes: list[RouteStatus]
    targets: list[TargetStatus]
    rounds: list[OpenGroups]
    subscriptions: list[SubscriptionLag]
    lags: Annotated[list[SourceLag], merge_lags]
    compared: list[ComparisonCounts]
    held: list[HeldCounts]
