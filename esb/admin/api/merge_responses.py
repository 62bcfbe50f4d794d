"""Merges the responses of several workers or nodes into one. Pure functions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, get_args

from msgspec import Struct

from esb.admin.request_parsing import WITHHELD, Forbidden
from esb.engine.store.outbox.positions import highest
from esb.features.replay.records import Phase

_IDENTITY: Final = (
    ("group", "route", "target"), ("route", "target", "again"), ("route", "kind", "what"), ("book", "name"), ("name",),
    ("target",), ("component", "reason"),
)  # fmt: skip
"""Fields that identify an entry of a list without an id: the first group of names that both entries have."""
_LIMITED_LISTS: Final = ("messages", "deliveries", "actions", "log")
"""The lists that a `limit` cuts."""


class MemberResponse(Struct, frozen=True):
    """The response of one worker or node. `name` is "worker 2" or "node b"; status 0 means no response."""

    name: str
    status: int
    answer: Any = None


class AbsentMember(Struct, frozen=True):
    """A worker or node that is missing in a response. `state` is "silent", "stopped" (by a person), or "refused" with
    the reason; `since` is its last sign of life, where known."""

    name: str
    state: str = "silent"
    since: str | None = None
    reason: str = ""


def merge_responses(
    responses: Sequence[MemberResponse], absent: Sequence[AbsentMember] = (), limit: Any = None, *, alone: bool = False
) -> tuple[int, Any]:
    """Status and response of all members. `absent` in the response names the missing ones, `alone` says that the broker
    was away and no other machine could be asked. A 404 counts only when no member has the object. Only the
    member that has a message knows its route, so one that misses a right decides for all."""
    if forbidden := next((item for item in responses if _is_forbidden(item)), None):
        done = ", ".join(item.name for item in responses if item.status == 200)
        detail = f"refused by {forbidden.name}; not refused, and so carried out for their own items, by {done}"
        return 403, {**forbidden.answer, **({"detail": detail} if done else {})}
    successful = [
        _mark_origin(item) if len(responses) > 1 else item.answer for item in responses if 200 <= item.status < 300
    ]
    successful = [item for item in successful if not _is_empty(item)] or successful
    if not successful:
        refused = [item for item in responses if item.status]
        refusal = next((item for item in refused if item.status != 404), refused[0] if refused else None)
        unavailable = {"title": "no worker responds", "status": 503, "code": "C503"}
        return (503, unavailable) if refusal is None else (refusal.status, refusal.answer)
    merged = successful[0] if len(successful) == 1 else _apply_limit(merge_values(successful), limit)
    missing = [
        *(_as_absent(item) for item in responses if not (200 <= item.status < 300 or item.status == 404)),
        *absent,
    ]
    extra = {"absent": missing or None, "alone": alone or None}
    return 200, {**merged, **{name: item for name, item in extra.items() if item}}


def _is_forbidden(item: MemberResponse) -> bool:
    return item.status == 403 and isinstance(item.answer, dict) and item.answer.get("code") == Forbidden.code


def _is_empty(response: Any) -> bool:
    """Whether the member has nothing to report, such as a node without a canary."""
    return isinstance(response, dict) and response.get("state") == "none"


def _mark_origin(item: MemberResponse) -> Any:
    """Adds the member's name to the problems in its response."""
    if not isinstance(item.answer, dict) or "problems" not in item.answer:
        return item.answer
    return {**item.answer, "problems": [{**problem, "at": item.name} for problem in item.answer["problems"]]}


def _as_absent(item: MemberResponse) -> AbsentMember:
    if not item.status:
        return AbsentMember(item.name)
    reason = item.answer.get("title", "") if isinstance(item.answer, dict) else ""
    return AbsentMember(item.name, "refused", None, reason)


def _apply_limit(response: Any, limit: Any) -> Any:
    """Cuts the lists again: each member gave as many entries as the limit allows."""
    if limit is None or not isinstance(response, dict):
        return response
    return {name: value[: int(limit)] if name in _LIMITED_LISTS else value for name, value in response.items()}


def merge_values(values: Sequence[Any]) -> Any:
    """Merges values of one place: numbers are added, booleans are combined by "and", lists are joined with one entry
    for each identity. The first text that is not empty counts."""
    first = next((item for item in values if item is not None), None)
    if isinstance(first, dict) and "by_key" in first:
        return _merge_searches(values)
    if isinstance(first, dict):
        mappings = [item for item in values if isinstance(item, dict)]
        names = dict.fromkeys(name for item in mappings for name in item)
        return {name: _merge_field(name, [item[name] for item in mappings if name in item]) for name in names}
    if isinstance(first, list):
        return _join_lists([entry for item in values if isinstance(item, list) for entry in item])
    if isinstance(first, bool):
        return all(values)
    if isinstance(first, (int, float)):
        return sum(item for item in values if isinstance(item, (int, float)))
    return next((item for item in values if item), first)


def _merge_searches(responses: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """One page of a search. Where one member knows the key, the text matches of the others are left out."""
    by_key = any(item["by_key"] for item in responses)
    pages, limit = [item for item in responses if item["by_key"] == by_key], responses[0]["limit"]
    # The page ends where the first member has stopped reading: the next one begins there for all.
    end = max((item["before"] for item in pages if item["before"]), key=_rank, default=None)
    rows = [row for item in pages for row in item["found"] if end is None or _rank(row["position"]) >= _rank(end)]
    rows.sort(key=lambda row: _rank(row["position"]), reverse=True)
    withheld = [item[WITHHELD] for item in pages if WITHHELD in item]
    unsearched = [item["unsearched"] for item in pages if "unsearched" in item]
    return {
        "found": rows[:limit], "incomplete": any(item["incomplete"] for item in pages),
        "before": rows[limit - 1]["position"] if len(rows) > limit else end, "limit": limit, "by_key": by_key,
        **({"unsearched": sum(unsearched)} if unsearched else {}),
        **({WITHHELD: all(withheld)} if withheld else {}),
    }  # fmt: skip


def _rank(position: str) -> list[float]:
    return [float(number) for number in position.split("-")]


def _merge_field(name: str, values: Sequence[Any]) -> Any:
    match name:
        case "disk_free":
            return min(values)
        case "lags":
            return _merge_lags([item for lags in values for item in lags])
        case "stored_offsets":
            return highest(values)
        case "oldest" | "oldest_hour" | "first" | "started" | "next_run":
            return min((item for item in values if item), default=None)
        case "last" | "last_hour":
            return max((item for item in values if item), default=None)
        case "phase":
            return min(values, key=get_args(Phase).index)
        case "at":
            return ", ".join(dict.fromkeys(values))
        case "after":
            return ",".join(item for item in values if item) or None
        case "messages" | "actions" | "deliveries" | "letters" if all(isinstance(item, list) for item in values):
            return _sort_rows(name, [row for item in values for row in item])
        case "log" | "failed_attempts" if all(isinstance(item, list) for item in values):
            return _sort_rows("actions", [row for item in values for row in item])
        case _:
            return merge_values(values)


def _merge_lags(lags: Sequence[Mapping[str, Any]]) -> list[Any]:
    """Each node asks the same broker, so one entry counts for a source: the largest lag, or else an error."""
    by_name: dict[str, list[Mapping[str, Any]]] = {}
    for item in lags:
        by_name.setdefault(item["name"], []).append(item)
    return [
        max(items, key=lambda item: (-1 if item["lag"] is None else item["lag"], item["error"]))
        for items in by_name.values()
    ]


def _sort_rows(name: str, rows: Sequence[Mapping[str, Any]]) -> list[Any]:
    """Messages and actions the newest first, deliveries and dead letters the oldest first."""
    newest = name in ("messages", "actions")
    when = "at" if name == "actions" else "accepted"
    return sorted(rows, key=lambda row: (str(row.get(when, "")), str(row.get("id", ""))), reverse=newest)


def _join_lists(entries: Sequence[Any]) -> list[Any]:
    """One list in which each identity has one entry."""
    groups: dict[Any, list[Any]] = {}
    for number, entry in enumerate(entries):
        known = entry if isinstance(entry, dict) else {}
        keys = next((keys for keys in _IDENTITY if "id" not in known and all(key in known for key in keys)), None)
        name: Any = number if keys is None else tuple(str(entry[key]) for key in keys)
        groups.setdefault(repr(entry) if not isinstance(entry, (dict, list)) else name, []).append(entry)
    return [group[0] if len(group) == 1 else merge_values(group) for group in groups.values()]
