"""Removes values of messages from the reasons in a response, for a user who may not see payloads. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from esb.redaction import hide_quoted

_REASON_FIELDS: Final = frozenset({"reason", "failing", "message", "paused"})


def hide_in_reasons(response: Any, is_reason: bool = False) -> Any:
    """Returns a copy of a response in which the message values that its error texts quote are hidden."""
    if isinstance(response, str):
        return hide_quoted(response) if is_reason else response
    if isinstance(response, list):
        return [hide_in_reasons(item, is_reason) for item in response]
    if isinstance(response, Mapping):
        return {key: item and hide_in_reasons(item, _is_reason(key, response)) for key, item in response.items()}
    return response


def _is_reason(field: str, entry: Mapping[str, Any]) -> bool:
    match field:
        case "why":
            return "actor" not in entry  # with an actor it is an operator's own text
        case "text":
            return "code" in entry  # a failed attempt
        case "summary":
            return "reason" in entry  # the short form of that reason
        case "title":
            return "reason" in entry and ("id" in entry or "group" in entry)  # a held item, or a group of them
        case "said":
            return "ok" in entry  # a probe
        case _:
            return field in _REASON_FIELDS
