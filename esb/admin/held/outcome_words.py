"""Words for the outcomes of a release or replay. Commands and pages share them."""

from collections import Counter
from typing import Final

lazy from esb.admin.held.outcome_counts import Counts, OutcomeCounts
lazy from esb.admin.held.outcome_watch import Outcomes
lazy from esb.admin.repair.preview_counts import PreviewCounts

SEND_WITH_NEW_ID: Final = "send it anyway, with a new ID"
"""The advice for a correction that its target may ignore. A terminal names its option instead."""


def describe_counts(counts: Counts) -> str:
    """Formats the counts of outcomes, such as "2 arrived, 1 waiting, 1 held again".

    It leaves out the last two if they are 0.
    """
    others = {"waiting": counts["waiting"], "held again": counts["held"]}
    return ", ".join([f"{counts['arrived']} arrived", *(f"{count} {word}" for word, count in others.items() if count)])


def describe_targets(counts: OutcomeCounts) -> list[str]:
    """Returns a line with the counts of outcomes for each target, unless the total says the same."""
    by_target = counts["by_target"]
    is_plain = len(by_target) < 2 or not (counts["waiting"] or counts["held"])
    return [] if is_plain else [f"at {item['target']}: {describe_counts(item)}" for item in by_target]


def describe_resumed(target: str) -> str:
    return f"target {target} was paused after rejections, and is resumed"


def describe_halts(outcomes: Outcomes) -> list[str]:
    """Says why released items wait, for each target that accepts nothing."""
    return [f"{halt['name']} accepts nothing now, {halt['why']}" for halt in outcomes["halts"]]


def describe_waived(preview: PreviewCounts) -> str:
    """Sums up the preview of a waiver, as in "3 to erp, 1 dropped, 1 held again"."""
    by_target = Counter[str]()
    for effect in preview["effects"]:
        by_target[effect["target"]] += effect["count"]
    counts = {f"to {target}": count for target, count in by_target.items()}
    counts |= {
        "dropped": preview["dropped"],
        "held again": preview["tried"] - preview["ready"],
        "depending on a reply": preview["lacking_reply"],
        "held for another reason": preview["left"],
        "not checked": preview["selected"] - preview["tried"] - preview["left"],
    }
    parts = [f"{count:,} {words}" for words, count in counts.items() if count]
    return ", ".join(parts) or "No target gets anything yet"
