"""Maps errors to HTTP statuses and problem details (RFC 9457)."""

from collections.abc import Mapping
from typing import Any

from esb.errors import ConfigError, EsbError, Invalid, StoreError, counted


def error_response(error: EsbError) -> tuple[int, dict[str, Any]]:
    """The status of an error, and its problem details."""
    status = error.status if isinstance(error, Invalid) else error.admin_status
    advice = {"remedies": list(error.remedies)} if error.remedies else {}
    if isinstance(error, ConfigError):
        title = f"not applied, the previous configuration continues: {counted(len(error.problems), 'problem')}"
        return 409, {**problem(409, error.problems[0].code, str(error)), "title": title, **advice}
    if isinstance(error, StoreError):
        status = 409
    return status, {**problem(status, error.code, str(error)), **advice}


def problem(status: int, code: str, detail: str) -> dict[str, Any]:
    """Problem details as they are sent. Nothing is cut off, because a text ends with what to do."""
    return {"type": f"urn:esb:{code}", "title": detail, "status": status, "code": code, "detail": detail}


def further_detail(refusal: Mapping[str, Any]) -> str:
    """The `detail` of problem details, unless their title says the same."""
    detail = str(refusal.get("detail", ""))
    return "" if detail == refusal.get("title") else detail
