"""Maps errors to HTTP statuses and problem details (RFC 9457)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from esb.admin.access.logins import NoGroup
from esb.admin.changes.applying import NoCanary, PlanOutdated, UnknownConfig
from esb.admin.changes.approvals import NotApproved
from esb.admin.changes.target_probe import TargetsUnreachable
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.request_parsing import (
    BadRequest,
    BusNotRunning,
    DraftOutdated,
    Forbidden,
    NodeStateUnknown,
    NotFound,
    SourceNotClosed,
    UnknownName,
)
from esb.errors import Busy, Closing, ConfigError, Conflict, EsbError, Invalid, MessageError, StoreError, Unauthorized
from esb.features.canary.canary_control import TrialChanged
from esb.features.erasure.store.erasure import OnHold
from esb.features.tables.table_changes import TableConflict

_STATUS_OF_ERROR: Mapping[type[EsbError], int] = {
    DraftOutdated: 409, SourceNotClosed: 409, OnHold: 409,
    BadRequest: 400, NotFound: 404, UnknownName: 404, BusNotRunning: 409, ConfigUnavailable: 409, NodeStateUnknown: 409,
    Conflict: 409, Busy: 503, Closing: 503, PlanOutdated: 409, NotApproved: 409, Unauthorized: 401, UnknownConfig: 404,
    NoCanary: 409, TrialChanged: 409, TargetsUnreachable: 409, Forbidden: 403, TableConflict: 409, NoGroup: 403,
}  # fmt: skip


def error_response(error: EsbError) -> tuple[int, dict[str, Any]]:
    """The status of an error, and its problem details."""
    status = _STATUS_OF_ERROR.get(type(error))
    if status is None:
        status = error.status if isinstance(error, Invalid) else 422 if isinstance(error, MessageError) else 503
    if isinstance(error, StoreError):  # its text has paths, and ends with what to do
        return 409, {**problem(409, error.code, ""), "title": str(error)}
    if isinstance(error, ConfigError):
        title = f"not applied, the previous configuration continues: {_count_problems(len(error.problems))}"
        return 409, {**problem(409, error.problems[0].code, title), "detail": str(error)}
    return status, problem(status, error.code, str(error))


def _count_problems(problems: int) -> str:
    return "1 problem" if problems == 1 else f"{problems} problems"


def problem(status: int, code: str, detail: str) -> dict[str, Any]:
    """Problem details as they are sent."""
    return {"type": f"urn:esb:{code}", "title": detail[:200], "status": status, "code": code}
