"""Words for the impact of a change, from the response of a plan or a canary. Commands and pages share them."""

from collections.abc import Iterator

from esb.engine.staged.chunk_limit import MAX_CHUNK_PARTS
from esb.errors import counted
lazy from esb.admin.changes.impact_view import DifferenceGroupJson, ImpactJson

MAX_SHOWN = 20
"""Groups of changed messages that are shown."""


def count_tested(count: int, impact: ImpactJson) -> str:
    """Says "12 of the last 5000 messages", or "the last message" if only one was tested."""
    return "the last message" if impact["looked"] == 1 else f"{count or 'none'} of the last {impact['looked']} messages"


def describe_effect(group: DifferenceGroupJson) -> str:
    """Says what the messages of a group would do, in which fields they would differ, and under which condition."""
    fields = f" in {', '.join(group['fields'])}" if group.get("fields") else ""
    return with_condition(group["effect"] + fields, group)


def with_condition(effect: str, group: DifferenceGroupJson) -> str:
    """Ends the words for the effect of a group with its condition, if it has one."""
    return ", ".join(filter(None, (effect, group.get("condition"))))


def _describe_targets(impact: ImpactJson) -> Iterator[str]:
    """Yields for each target how many deliveries a change would alter, add or remove. Yields nothing if the groups of
    differences show the same numbers already.
    """
    targets = sorted(impact.get("targets", ()), key=lambda item: item["name"])
    groups = impact["groups"]
    numbers = {item[name] for item in targets for name in ("changed", "added", "removed")} - {0}
    if numbers <= {group["count"] for group in groups}:
        return
    for item in targets:
        counts = {"with different content": item["changed"], "more": item["added"], "fewer": item["removed"]}
        parts = [f"{counted(count, 'delivery', 'deliveries')} {words}" for words, count in counts.items() if count]
        yield f"target {item['name']} would get {' and '.join(parts)}"


def describe_impact(impact: ImpactJson) -> Iterator[str]:
    """Says "15 of the last 5000 messages would change, and 3 of them would fail", what each target would get, and
    which messages and which parts of the change were not tested."""
    if not impact["looked"]:
        yield "no stored message to test the change with"
        return
    changed = impact.get("changed", sum(impact["counts"].values()))
    failed = impact["counts"].get("fails", 0)
    if not changed and not is_complete(impact):
        yield f"not everything was compared; {_describe_same(impact['same'])}"
    elif not changed and impact["looked"] == 1:
        yield "the last message would not change"
    elif failed and failed == changed:
        yield f"{count_tested(failed, impact)} would fail"
    else:
        yield f"{count_tested(changed, impact)} would change" + f", and {failed} of them would fail" * bool(failed)
    sums = list(_describe_targets(impact))
    yield from sums
    parts = impact.get("parts", 0)
    if not sums and parts > 1:
        yield f"{parts} rows of split messages would change"
    for count, why in (
        (impact.get("bare", 0), "not tested: the body is deleted"),
        *_list_untried(impact),
        (impact.get("cut", 0), f"tested in part: only the first rows were compared, {MAX_CHUNK_PARTS} at most"),
        (impact.get("unknown", 0), "not tested behind a request: no reply is known, because a test sends nothing"),
    ):
        if count:
            yield f"{counted(count, 'message was', 'messages were')} {why}"
    yield from describe_left_out(impact)


def _list_untried(impact: ImpactJson) -> list[tuple[int, str]]:
    """The number of untested messages for each cause. An earlier release has recorded no causes."""
    causes = impact["untried_causes"]
    without_cause = impact.get("untried", 0) - sum(causes.values())
    named = [(count, f"not tested: {cause}") for cause, count in causes.items()]
    return [*named, (without_cause, "not tested: an earlier release of esb has not recorded why")]


def describe_left_out(impact: ImpactJson) -> Iterator[str]:
    """Names the changed parts whose effect was not compared."""
    parts = impact.get("left_out", [])
    yield from (f"not compared: {part}" for part in parts[:MAX_SHOWN])
    if len(parts) > MAX_SHOWN:
        yield f"not compared: {counted(len(parts) - MAX_SHOWN, 'more part')}"


def is_complete(impact: ImpactJson) -> bool:
    """Whether all examined messages and all changed parts were compared."""
    return not any(impact.get(name) for name in ("bare", "untried", "cut", "unknown", "left_out"))


def _describe_same(count: int) -> str:
    return (
        f"routing and content stay the same for {counted(count, 'message')}"
        if count
        else "no message was compared to its end"
    )
