"""Endpoints for the state and the figures of a bus, its journal and its log."""

from collections.abc import Sequence
from typing import Final

from esb.admin import request_types as requests
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.endpoints import scopes
from esb.admin.endpoints.endpoint import Endpoint
from esb.admin.monitoring.adapter_certificates import list_certificates
from esb.admin.monitoring.audit import list_records, verify_chains
from esb.admin.monitoring.health import read_health, read_readiness
from esb.admin.monitoring.journal import list_actions
from esb.admin.monitoring.part_activity import show_activity, show_last_answer
from esb.admin.monitoring.past_outages import without_past_outages
from esb.admin.monitoring.recent_log import list_log_lines
from esb.admin.monitoring.status import check_accounting, read_status, read_summary
from esb.admin.monitoring.system_view import show_system
from esb.admin.monitoring.traffic import read_graph, read_traffic


def _name_members(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Adds the name of its member to each problem, where there are several members."""

    def add_name(item: MemberResponse) -> MemberResponse:
        problems = [{**problem, "at": item.name} for problem in item.answer["problems"]]
        return MemberResponse(item.name, 200, {**item.answer, "problems": problems})

    return [add_name(item) if item.name and item.status == 200 and len(responses) > 1 else item for item in responses]


def _merge_readiness(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Orders the workers' readiness responses, so that a worker that is not ready decides the state. A worker without a
    response makes the bus degraded.
    """
    answered = [
        MemberResponse(item.name, 200, item.answer) for item in responses if item.status and "state" in item.answer
    ]
    degraded = (
        [MemberResponse("", 200, {"state": "degraded", "problems": []})] if len(answered) < len(responses) else []
    )
    answered.sort(key=lambda item: bool(item.answer["state"] == "ready"))
    return _name_members([*degraded, *answered, *(item for item in responses if not item.status)])


MONITORING_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/health",
        about="Whether the process is alive",
        handler=read_health,
        scope=scopes.SEE_HEALTH,
        ask="workers",
    ),
    Endpoint(
        method="GET",
        path="/ready",
        about="Whether all parts of the configuration are running",
        handler=read_readiness,
        merge=_merge_readiness,
        ask="workers",
    ),
    Endpoint(
        method="GET",
        path="/status",
        about="Routes, targets, waiting deliveries and problems",
        handler=read_status,
        merge=lambda responses: _name_members(without_past_outages(responses)),
        scope=scopes.SEE_STATUS,
    ),
    Endpoint(
        method="GET",
        path="/certificates",
        about="The ends of the certificates of a connection",
        handler=list_certificates,
        request=requests.ConnectionRequest,
    ),
    Endpoint(
        method="GET",
        path="/traffic",
        about="Messages of today and of each of the last 30 minutes, failed attempts, and the oldest open messages",
        handler=read_traffic,
        scope=scopes.SEE_TRAFFIC,
    ),
    Endpoint(
        method="GET",
        path="/summary",
        about="The names of routes, targets, tables and open incidents, and the numbers of held items",
        handler=read_summary,
        has_written_names=True,
        scope=scopes.SEE_SUMMARY,
    ),
    Endpoint(
        method="GET",
        path="/graph",
        about="Which systems the routes connect",
        handler=read_graph,
        has_written_names=True,
        ask="one",
        scope=scopes.SEE_GRAPH,
    ),
    Endpoint(method="GET", path="/account", about="Checks the accounting", handler=check_accounting),
    Endpoint(
        method="GET",
        path="/actions",
        about="The audit log of operator actions",
        handler=list_actions,
        request=requests.JournalRequest,
    ),
    Endpoint(
        method="GET",
        path="/audit",
        role="admin",
        about="The records of the audit log with their hashes, by store",
        handler=list_records,
        is_slow=True,
        request=requests.RecordsRequest,
    ),
    Endpoint(
        method="GET",
        path="/audit/verify",
        role="admin",
        about="Verifies the hash chain of each store's audit log",
        handler=verify_chains,
        is_slow=True,
        request=requests.VerifyRequest,
    ),
    Endpoint(
        method="GET",
        path="/activity/{scope}",
        about="One route or target: its figures by hour and its pause; of a target also failed attempts and circuit",
        handler=show_activity,
        scope=scopes.SEE_ACTIVITY,
        request=requests.ActivityRequest,
    ),
    Endpoint(
        method="GET",
        path="/last-answer",
        payloads="partly",
        payload_field="answer",
        about="The response of a target to its newest failed attempt",
        handler=show_last_answer,
        scope=scopes.SEE_LAST_ANSWER,
        request=requests.LastAnswerRequest,
    ),
    Endpoint(
        method="GET",
        path="/system",
        about="Each store with its size and the forecast for its disk, and the plugins",
        handler=show_system,
    ),
    Endpoint(
        method="GET",
        path="/log",
        role="admin",
        payloads="always",
        about="The newest lines of the log, masked",
        handler=list_log_lines,
        request=requests.LogRequest,
    ),
)
