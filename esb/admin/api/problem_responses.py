"""Maps errors to HTTP statuses and problem details (RFC 9457)."""

from typing import Any

from esb.errors import ConfigError, EsbError, Invalid, StoreError, counted


def error_response(error: EsbError) -> tuple[int, dict[str, Any]]:
    """The status of an error, and its problem details."""
    status = error.status if isinstance(error, Invalid) else error.admin_status
    if isinstance(error, StoreError):  # its text has paths, and ends with what to do
        return 409, {**problem(409, error.code, ""), "title": str(error)}
    if isinstance(error, ConfigError):
        title = f"not applied, the previous configuration continues: {counted(len(error.problems), 'problem')}"
        return 409, {**problem(409, error.problems[0].code, title), "detail": str(error)}
    return status, problem(status, error.code, str(error))


def problem(status: int, code: str, detail: str) -> dict[str, Any]:
    """Problem details as they are sent."""
    return {"type": f"urn:esb:{code}", "title": detail[:200], "status": status, "code": code}
