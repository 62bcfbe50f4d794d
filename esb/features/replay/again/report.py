"""The preview as commands and pages get it. This module loads no engine."""

from collections.abc import Mapping, Sequence
from itertools import dropwhile
from typing import Annotated, Final, TypedDict

from esb.admin.api.merge_rules import Cursors, Identity, Latest, OldestFirst, merge_values
from esb.admin.api.name_fields import TargetName
from esb.admin.api.payload_fields import Reason
from esb.admin.repair.effect_words import EffectJson
from esb.admin.repair.kinds import Kind
from esb.message.csv.csv_formulas import write_list

MAX_EXAMPLES: Final = 3
"""Findings that are named for each cause, and for each reason to leave them out."""
KIND_WORDS: Final[Mapping[Kind, str]] = {
    "different": "different",
    "missing": "missing",
    "wrong": "wrong target",
    "withdrawn": "wrong target, not sent yet",
    "outdated": "outdated",
    "left_out": "left out",
}


class Finding(TypedDict):
    """One delivery that would now be different, is missing, went to a wrong target, or is left out.

    `id` names the delivery, or else its message. `row` is a position in a file. `details` and `address` have values.
    """

    id: str
    message: str
    route: str
    target: str
    accepted: str
    keys: Mapping[str, str]
    row: str
    kind: Kind
    note: str
    details: list[str]
    address: list[str]
    causes: list[str]


class CauseJson(TypedDict):
    """A change of the configuration, with the number of findings that it causes by kind and target.

    `repeats` counts the findings that a target which does not overwrite would get a second time, and `shared` those
    that have another cause too. An earlier run may have `declined` the change.
    """

    name: Identity[str]
    at: Latest[str]
    about: str
    counts: dict[Kind, dict[TargetName, int]]
    repeats: int
    shared: int
    declined: Annotated[bool, any]


class Halt(TypedDict):
    """A target that accepts nothing now, with the reason."""

    name: Identity[str]
    why: Reason
    trouble: str


class AgainPreview(TypedDict):
    """The preview of "Process again": what would be sent, withdrawn or left out.

    `compared` counts messages, and `ready` those that a confirmation changes. The findings are counted by target, and
    `left_out` by reason. `overtaken` counts the different and missing ones that follow a later message of their key.
    While `after` is set, more messages follow. `causes` and their `examples` include those that are not chosen.
    `edited` counts the deliveries that are left out because a person has corrected them.
    """

    compared: int
    ready: int
    different: dict[TargetName, int]
    missing: dict[TargetName, int]
    wrong: dict[TargetName, int]
    withdrawn: dict[TargetName, int]
    outdated: dict[TargetName, int]
    overtaken: dict[TargetName, int]
    left_out: dict[str, int]
    edited: int
    effects: list[EffectJson]
    findings: OldestFirst[Finding]
    causes: list[CauseJson]
    examples: list[Finding]
    halts: list[Halt]
    last: Latest[str | None]
    configuration: str
    after: Cursors[str | None]


def list_choices(preview: AgainPreview) -> list[CauseJson]:
    """Returns the configuration changes among which an operator must choose for "Process again", the oldest first.

    The list is empty after a single correction.
    """
    causes = sorted(preview.get("causes", ()), key=lambda cause: cause["at"])
    # A delivery at a wrong target is still found long after its repair.
    causes = list(dropwhile(lambda cause: cause["counts"].keys() <= {"wrong", "outdated", "left_out"}, causes))
    is_one_correction = len(causes) == 1 or all(_explains_all(preview, cause) for cause in causes)
    return [] if is_one_correction and not any(cause["declined"] for cause in causes) else causes


def _explains_all(preview: AgainPreview, cause: CauseJson) -> bool:
    """Whether one configuration change explains all different and missing deliveries, so that choosing it sends all."""
    counts = cause["counts"]
    return counts.get("different", {}) == preview["different"] and counts.get("missing", {}) == preview["missing"]


def describe_declined(choices: Sequence[CauseJson]) -> str:
    """Returns the warning that esb has left out deliveries which would arrive twice, or "" if there are none.

    That happens when no cause was chosen. The warning names the `--cause` flags that send them.
    """
    flags = " or ".join(f"--cause {cause['name']}" for cause in choices if cause["repeats"])
    return f"esb has left out what would arrive a second time. To send it, add {flags}" if flags else ""


def describe_cause(cause: CauseJson) -> str:
    effects = [
        f"{count} {'wrongly' if kind == 'wrong' else kind.replace('_', ' ')} at {target}"
        for kind, counts in cause["counts"].items()
        for target, count in counts.items()
    ]
    if cause["repeats"]:
        effects.append(f"{cause['repeats']} would arrive a second time")
    if cause["shared"]:
        effects.append(f"{cause['shared']} also affected by another change")
    return ", ".join(effects) + ("; an earlier run has left this out" if cause["declined"] else "")


def list_examples(preview: AgainPreview, cause: CauseJson) -> list[Finding]:
    return [item for item in preview["examples"] if cause["name"] in item["causes"]][:MAX_EXAMPLES]


def add_preview(earlier: AgainPreview, later: AgainPreview, limit: int | None = None) -> AgainPreview:
    """Joins a preview with its continuation, and keeps `limit` findings."""
    joined: AgainPreview = merge_values([earlier, later], AgainPreview, limit)
    return {**joined, "after": later["after"]}


def wrong_csv(findings: Sequence[Finding]) -> bytes:
    """The deliveries at wrong targets, for a spreadsheet."""
    wrong = [item for item in findings if item["kind"] == "wrong"]
    names = list(dict.fromkeys(name for item in wrong for name in item["keys"]))
    rows = []
    for item in wrong:
        keys = [item["keys"].get(name, "") for name in names]
        rows.append([*keys, item["target"], item["note"], item["route"], item["accepted"], item["row"], item["id"]])
    return write_list([*names, "wrong target", "note", "route", "accepted", "row", "delivery"], rows)
