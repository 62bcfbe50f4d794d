"""The notice that says what has become of items that were sent again."""

from esb.admin.held.outcome_watch import Outcomes
from esb.admin.held.outcome_words import describe_counts, describe_halts, describe_resumed, describe_targets
from esb.admin.messages.message_words import summarize_dropped
from esb.features.page.formats import format_count
from esb.features.page.page_request import ActionNotice
from esb.features.page.rendering import url


def report_outcomes(found: Outcomes, command: str = "") -> ActionNotice:
    """Builds the notice for the outcomes of a release. It is green only if all items have arrived."""
    resumed = [describe_resumed(target) for target in found["resumed"]]
    dropped = summarize_dropped(found.get("dropped", ()))
    if found["arrived"] and not (found["waiting"] or found["held"] or dropped):
        arrived = f"{format_count(found['arrived'], 'item has', 'items have')} arrived"
        return ActionNotice("ok", _join([arrived, *map(_capitalize, resumed)]), command)
    remarks = [*describe_targets(found), *resumed]
    if found["waiting"] and not found["halts"]:
        remarks.append("the outcome is not known yet. A waiting item is held again if it fails")
    text = _join([describe_counts(found), *map(_capitalize, remarks), *describe_halts(found), *dropped])
    return ActionNotice("attention", text, link=_link_to_waiting(found))


def _link_to_waiting(found: Outcomes) -> tuple[str, str] | None:
    for item in found["by_target"]:
        if item["waiting"]:
            return f"See what waits for {item['target']}", url("/ui/targets", item["target"])
    return None


def _capitalize(text: str) -> str:
    return text[:1].upper() + text[1:]


def _join(sentences: list[str]) -> str:
    return " ".join(f"{sentence}." for sentence in sentences)
