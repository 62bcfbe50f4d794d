"""Removes values of messages from the reasons in a response, for a user who may not see payloads. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from esb.redaction import HIDDEN

_REASON_FIELDS: Final = frozenset({"reason", "failing", "why", "message", "paused", "rule"})
_VALUES: Final = re.compile(r"""(?<=; it is ).*|(?<==)\(.*\)|(?<!\w)b?["'](?:.*["'](?!\w)|.*)""", re.DOTALL)
"""The value that broke a rule, a key in an error of a database, and all from the first quote to the last: a value may
contain quotes, and a reason may be cut before the closing one."""


def hide_quoted(text: str) -> str:
    """A reason without the values that it quotes."""
    return _VALUES.sub(HIDDEN, text)


def hide_in_reasons(response: Any, name: str = "") -> Any:
    """Plain values without what their reasons quote. An entry with an `actor` has the words of a person, and stays."""
    if isinstance(response, str):
        return hide_quoted(response) if name in _REASON_FIELDS else response
    if isinstance(response, list):
        return [hide_in_reasons(item, name) for item in response]
    if isinstance(response, Mapping) and "actor" not in response:
        return {key: hide_in_reasons(item, key) for key, item in response.items()}
    return response


def hide_in_impact(impact: Mapping[str, Any]) -> dict[str, Any]:
    """The impact of a change without the values of its examples."""
    groups = [{**group, "what": hide_quoted(group["what"]), "details": []} for group in impact["groups"]]
    return {**impact, "groups": groups}
