"""The result of comparing or updating the waiting deliveries of a target, and its sentences. Commands import this
module, so it loads no engine."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final, NotRequired, TypedDict

from esb.admin.api.merge_rules import Cursors
from esb.errors import counted
from esb.groups import group_by

MAX_EXAMPLES: Final = 5
"""Deliveries that are named for each finding."""

REPLACED: Final = {"changes": "new content", "elsewhere": "another target"}
PARKED: Final = {
    "fails": "the route fails now",
    "unwanted": "no longer meant for this target",
    "unclear": "old and new deliveries do not match one to one",
    "overtaken": "the new target has a later message of the same order key",
    "blocked": "a held delivery of the same order key comes first: send it, then update again",
}
UNCHANGED: Final = {
    "maybe_sent": "may have reached the target",
    "in_broker": "in the broker",
    "in_progress": "being sent",
    "edited": "corrected by a person",
    "repeat": "a repeat of a delivered message",
}
UNKNOWN: Final = {
    "untried": "reprocessing is not possible",
    "derived": "made of another message, whose steps do not run again",
    "stale": "made of an event or a reply of another route, whose steps do not run again",
    "unfinished": "an earlier configuration still splits, gathers or enriches the message, and makes its deliveries",
    "in_turn": "the message waits for its turn, and keeps its earlier configuration",
    "unread": "an event of an earlier configuration that its subscriber has not read yet",
}
REMARKS: Final = {
    "rekeyed": "with new content under the old order key (later messages can overtake)",
    "missing": "of a message that has a further recipient now (process the message again to send it there)",
}
"""The findings in words, by what an update does with the delivery."""


class Example(TypedDict):
    """A waiting delivery that a report names as an example of one finding."""

    id: str
    message: str
    finding: str
    name: NotRequired[str]


class UpdateReport(TypedDict):
    """The result of comparing or updating the waiting deliveries of one target.

    `counts` has the deliveries by finding. With `after` the request must be repeated with that value. `until` is the
    time at which the target is tried again without a person.
    """

    target: str
    configuration: str
    is_update: bool
    counts: dict[str, int]
    examples: list[Example]
    after: Cursors[str | None]
    until: str | None
    absent: NotRequired[list[dict[str, str | None]]]
    alone: NotRequired[bool]


def add_report(total: UpdateReport | None, part: UpdateReport) -> UpdateReport:
    """Adds the report on the next page of waiting deliveries to the total so far."""
    if total is None:
        return part
    return {
        **part,
        "counts": dict(Counter(total["counts"]) + Counter(part["counts"])),
        "examples": first_examples([*total["examples"], *part["examples"]]),
        "absent": list({item["name"]: item for one in (total, part) for item in one.get("absent", ())}.values()),
        "alone": total.get("alone", False) or part.get("alone", False),
    }


def first_examples(examples: Iterable[Example]) -> list[Example]:
    """Keeps the first `MAX_EXAMPLES` examples of each finding."""
    groups = group_by(examples, lambda item: item["finding"])
    return [item for group in groups.values() for item in group[:MAX_EXAMPLES]]


def count_findings(report: UpdateReport, *groups: Mapping[str, str]) -> int:
    return sum(report["counts"].get(finding, 0) for group in groups for finding in group)


def count_updatable(report: UpdateReport) -> int:
    return count_findings(report, REPLACED, PARKED)


def list_unreached(report: UpdateReport) -> list[str]:
    """The workers and nodes that did not respond, and may send their deliveries as they are."""
    names = [str(item["name"]) for item in report.get("absent", ())]
    return [*names, "the other nodes"] if report.get("alone") else names


def describe_total(report: UpdateReport) -> str:
    """The first sentence of a report."""
    count = (
        count_findings(report, REPLACED) if report["is_update"] else count_findings(report, REPLACED, PARKED, UNCHANGED)
    )
    subject = f"{counted(count, 'waiting delivery', 'waiting deliveries')} for {report['target']}"
    if report["is_update"]:
        return f"{subject} {'was' if count == 1 else 'were'} updated"
    if not count and report["counts"]:
        return f"waiting deliveries for {report['target']} may be different with the running configuration"
    return f"{'at least ' if report['after'] else ''}{subject} would be different with the running configuration"


def describe_findings(report: UpdateReport) -> list[tuple[str, list[Example], int]]:
    """Describes each finding of a report: returns its words, its examples, and the number of further deliveries."""
    forms = (
        (REPLACED, "with {}"),
        (PARKED, "held ({})" if report["is_update"] else "to be held ({})"),
        (UNCHANGED, "cannot be updated ({})"),
        (UNKNOWN, "cannot be compared ({})"),
        (REMARKS, "{}"),
    )
    lines = []
    for group, form in forms:
        for finding, words in group.items():
            if count := report["counts"].get(finding):
                named = [item for item in report["examples"] if item["finding"] == finding][:MAX_EXAMPLES]
                lines.append((f"{count:,} {form.format(words)}", named, count - len(named)))
    return lines


def describe_report(report: UpdateReport) -> list[str]:
    """The report as lines; none when all deliveries are up to date."""
    lines = [describe_total(report)] if report["counts"] else []
    for words, named, more in describe_findings(report):
        names = "; ".join(item.get("name") or item["id"] for item in named)
        lines.append(f"  {words}: {names}{f' and {more:,} more' if more else ''}")
    if report["after"] and not lines:
        lines.append(f"only the oldest deliveries that wait for {report['target']} were compared. Others may differ")
    if unreached := list_unreached(report):
        verb = "updated" if report["is_update"] else "compared"
        lines.append(f"deliveries for {report['target']} that wait at {', '.join(unreached)} were not {verb}")
    return lines


def update_command(target: str) -> str:
    return f"esb waiting replay {target} --through now"
