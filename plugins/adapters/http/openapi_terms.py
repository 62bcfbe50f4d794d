"""The login, the limits and the end of a route in its OpenAPI operation. Pure functions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from esb import AcceptedFormat, Version


def _header(about: str, kind: str = "string", **schema: Any) -> dict[str, Any]:
    return {"description": about, "schema": {"type": kind, **schema}}


_LIMIT_HEADERS: Final = {
    "RateLimit": _header("For each limit: `r` messages are left, and more in `t` seconds"),
}
_RETRY_AFTER: Final = {"Retry-After": _header("The seconds to wait", "integer")}
_END_HEADERS: Final = {
    "Deprecation": _header("RFC 9745: the time from which this version should not be used"),
    "Sunset": _header("RFC 8594: the last moment at which this version is accepted"),
}


def with_login(
    operation: Mapping[str, Any], schemes: Mapping[str, Any], scopes: Sequence[str], problem: Mapping[str, Any]
) -> dict[str, Any]:
    """The operation of a source with `auth`. The login of a plugin has no scheme, and is only named in words."""
    responses = {**operation["responses"], "401": {"description": "No valid login", "content": problem}}
    responses["429"] = {
        "description": "Too many refused logins: send it again after `Retry-After`",
        "headers": _RETRY_AFTER,
        "content": problem,
    }
    if scopes:
        responses["403"] = {"description": "The caller lacks a scope", "content": problem}
    security = {"security": [{name: list(scopes)} for name in schemes]} if schemes else {}
    needs = f" with the scopes {', '.join(f'`{scope}`' for scope in scopes)}" if scopes else ""
    return {**operation, **security, "description": f"It needs a login{needs}.", "responses": responses}


def with_terms(operation: Mapping[str, Any], accepted: AcceptedFormat, problem: Mapping[str, Any]) -> dict[str, Any]:
    """The operation with its limits and its versions. `problem` is the content of a refusal."""
    headers: dict[str, Any] = {}
    responses, sentences, more = dict(operation["responses"]), [], {}
    if accepted.limit_policies:
        policy = ", ".join(accepted.limit_policies)
        headers |= {"RateLimit-Policy": _header("For each limit: `q` messages in `w` seconds", const=policy)}
        headers |= _LIMIT_HEADERS
        sentences.append(f"Each caller may send `q` messages in `w` seconds: `{policy}`.")
        logins = ", or too many refused logins" if "429" in responses else ""
        responses["429"] = {
            "description": f"Over the limit or the quota{logins}: send it again after `Retry-After`",
            "headers": _RETRY_AFTER,
            "content": problem,
        }
    ending = [item for item in (accepted.version, *accepted.versions) if item is not None and item.deprecated]
    if ending:
        headers |= _END_HEADERS
        sentences += map(_describe_end, ending)
    if accepted.version is not None:
        more["deprecated"] = True
        if accepted.version.sunset is not None:
            responses["410"] = {"description": "This version has ended", "content": problem}
    if not headers:
        return dict(operation)
    responses = {code: {**item, "headers": {**headers, **item.get("headers", {})}} for code, item in responses.items()}
    description = " ".join(filter(None, [operation.get("description"), *sentences]))
    return {**operation, **more, "description": description, "responses": responses}


def _describe_end(version: Version) -> str:
    until = "" if version.sunset is None else f", and accepted until {version.sunset}"
    subject = f"A body of {version.name}" if version.name else "This operation"
    return f"{subject} is deprecated from {version.deprecated} on{until}."
