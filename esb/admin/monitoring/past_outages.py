"""Removes an outage from the status of a worker that got no further request, if another worker has seen its end.

Nodes do not count for each other, because each has its own way to a target."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from esb.admin.api.merge_rules import MemberResponse
from esb.admin.monitoring.part_status import TargetStatus


def without_past_outages(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Removes from the workers' status responses each outage of a target whose end another worker has seen."""
    answered: dict[str, str] = {}
    for item in filter(_is_of_worker, responses):
        for target in item.answer.get("targets", ()):
            answered[target["name"]] = max(answered.get(target["name"], ""), target.get("answered", ""))
    return [_end_outages(item, answered) if _is_of_worker(item) else item for item in responses]


def _is_of_worker(item: MemberResponse) -> bool:
    return item.status == 200 and item.name.startswith("worker ")


def _end_outages(item: MemberResponse, answered: Mapping[str, str]) -> MemberResponse:
    status = item.answer
    over = {it["name"] for it in status.get("targets", ()) if _is_over(it, answered[it["name"]])}
    if not over:
        return item
    targets = [{**it, "failing": "", "works": True} if it["name"] in over else it for it in status["targets"]]
    problems = [it for it in status["problems"] if not it.get("awaited") or not over.issuperset(it["awaited"])]
    ended = {f"target.{name}" for name in over}
    failing = [it for it in status.get("failing", ()) if it["name"] not in ended]
    return replace(item, answer={**status, "targets": targets, "problems": problems, "failing": failing})


def _is_over(target: TargetStatus, answered: str) -> bool:
    """Whether another worker has had an answer since this worker's last failure at the target.

    A worker that has retries, or has halted the target, finds out by itself.
    """
    has_ended_elsewhere = target.get("answered", "") < target.get("failed", "") < answered
    return has_ended_elsewhere and not target["retrying"] and target["halt"] is None
