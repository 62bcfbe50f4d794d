"""Merges the responses of several workers or nodes into one. Pure functions."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from esb.admin.api.merge_rules import MemberResponse, merge_values
from esb.admin.endpoints import Endpoint
from esb.admin.request_parsing import Forbidden, NotStored

NO_WORKER = "no worker responds"


class AbsentMember(Struct, frozen=True):
    """A worker or node that is missing in a response. `state` is "silent", "stopped" (by a person), or "refused" with
    the reason; `since` is its last sign of life, where known."""

    name: str
    state: str = "silent"
    since: str | None = None
    reason: str = ""


class Replies(Struct, frozen=True):
    """The responses of several members. With `alone` the broker was away, and no other machine could be asked."""

    found: Sequence[MemberResponse] = ()
    absent: Sequence[AbsentMember] = ()
    alone: bool = False

    @property
    def answers(self) -> dict[str, Any]:
        """The successful responses by the name of their member."""
        return {item.name: item.answer for item in self.found if item.status == 200}

    @property
    def missing(self) -> list[str]:
        """The names of the members that are silent or have refused."""
        return [item.name for item in self.found if item.status != 200] + [item.name for item in self.absent]


def merge_responses(
    endpoint: Endpoint, own: Sequence[MemberResponse], others: Replies | None = None, limit: int | None = None
) -> tuple[int, Any]:
    """Merges the responses of all workers and nodes into one status and response.

    Status and response of all members. `absent` in the response names the missing ones. A 404 counts only when no
    member has the object. Only the member that has a message knows its route, so one that misses a right decides for
    all.
    """
    others = others or Replies()
    responses: Sequence[MemberResponse] = [*own, *others.found]
    if forbidden := next((item for item in responses if _is_forbidden(item)), None):
        done = ", ".join(item.name for item in responses if item.status == 200)
        detail = f"refused by {forbidden.name}. The request was carried out for their own items by {done}"
        return 403, {**forbidden.answer, **({"detail": detail} if done else {})}
    responses = endpoint.merge(responses)
    successful = [item.answer for item in responses if 200 <= item.status < 300]
    if not successful:
        return _choose_refusal([item for item in responses if item.status])
    merged = successful[0] if len(successful) == 1 else merge_values(successful, endpoint.response, limit)
    missing = [
        *(_as_absent(item) for item in responses if not (200 <= item.status < 300 or item.status == 404)),
        *others.absent,
    ]
    extra = {"absent": missing or None, "alone": others.alone or None}
    return 200, {**merged, **{name: item for name, item in extra.items() if item}}


def merge_stores(endpoint: Endpoint, answers: Sequence[Mapping[str, object]]) -> Any:
    """One response from those of the stores of a stopped bus."""
    return merge_responses(endpoint, [MemberResponse("", 200, answer) for answer in answers])[1]


def _choose_refusal(refused: Sequence[MemberResponse]) -> tuple[int, Any]:
    """Returns the most informative of the members' refusals. A 404 comes last."""
    if not refused:
        return 503, {"title": NO_WORKER, "status": 503, "code": "C503"}
    refusal = min(refused, key=lambda item: (item.status == 404, not _has_code(item, NotStored.code)))
    return refusal.status, refusal.answer


def _has_code(item: MemberResponse, code: str) -> bool:
    return isinstance(item.answer, dict) and item.answer.get("code") == code


def _is_forbidden(item: MemberResponse) -> bool:
    return item.status == 403 and _has_code(item, Forbidden.code)


def _as_absent(item: MemberResponse) -> AbsentMember:
    if not item.status:
        return AbsentMember(item.name)
    reason = item.answer.get("title", "") if isinstance(item.answer, dict) else ""
    return AbsentMember(item.name, "refused", None, reason)
