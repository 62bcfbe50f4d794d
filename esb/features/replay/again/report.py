"""The preview as commands and pages get it. This module loads no engine."""

from __future__ import annotations

import csv
import io
from collections.abc import Mapping, Sequence
from typing import Final, TypedDict

from esb.admin.api.merge_rules import Cursors, Identity, Latest, OldestFirst, merge_values
from esb.admin.repair.kinds import Kind
from esb.message.csv_formulas import guard_cell

KIND_WORDS: Final[Mapping[Kind, str]] = {
    "different": "different",
    "missing": "missing",
    "wrong": "wrong target",
    "withdrawn": "wrong target, not sent yet",
    "outdated": "outdated",
    "left_out": "left out",
}


class Finding(TypedDict):
    """`id` names a delivery, or else the message. `row` is a position in a file. Only `details` has values."""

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


class Halt(TypedDict):
    name: Identity[str]
    why: str


class AgainPreview(TypedDict):
    """`compared` counts messages, and `ready` those that a confirmation changes. The findings are counted by target,
    and `left_out` by reason. `overtaken` counts the different and missing ones that follow a later message of their
    key. While `after` is set, more messages follow."""

    compared: int
    ready: int
    different: dict[str, int]
    missing: dict[str, int]
    wrong: dict[str, int]
    withdrawn: dict[str, int]
    outdated: dict[str, int]
    overtaken: dict[str, int]
    left_out: dict[str, int]
    findings: OldestFirst[Finding]
    halts: list[Halt]
    last: Latest[str | None]
    configuration: str
    after: Cursors[str | None]


def add_preview(earlier: AgainPreview, later: AgainPreview, limit: int | None = None) -> AgainPreview:
    """Joins a preview with its continuation, and keeps `limit` findings."""
    joined: AgainPreview = merge_values([earlier, later], AgainPreview, limit)
    return {**joined, "after": later["after"]}


def wrong_csv(findings: Sequence[Finding]) -> bytes:
    """The deliveries at wrong targets, for a spreadsheet."""
    wrong = [item for item in findings if item["kind"] == "wrong"]
    names = list(dict.fromkeys(name for item in wrong for name in item["keys"]))
    text = io.StringIO()
    writer = csv.writer(text)
    writer.writerow(map(guard_cell, [*names, "wrong target", "note", "route", "accepted", "row", "delivery"]))
    for item in wrong:
        keys = [item["keys"].get(name, "") for name in names]
        cells = [*keys, item["target"], item["note"], item["route"], item["accepted"], item["row"], item["id"]]
        writer.writerow(map(guard_cell, cells))
    return text.getvalue().encode("utf-8-sig")
