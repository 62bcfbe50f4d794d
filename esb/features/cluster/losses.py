"""The record of what was lost with a forgotten node. Every node saves it, and shows it in `esb account`."""

import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec

from esb.admin.serializers import LossJson, format_time
from esb.errors import counted
from esb.features.cluster.store.losses import read_saved_losses
from esb.features.cluster.store.marks import ItemCount, StoreVersion
from esb.message.part_names import NO_NAMES, Names

_WORDS: Final = frozendict(
    waiting=("waiting for", "waiting for"),
    parked=("parked for", "parked for"),
    dead=("dead letter for", "dead letters for"),
    failed=("dead letter in", "dead letters in"),
    quarantined=("quarantined in", "quarantined in"),
    unmatched=("parked in", "parked in"),
    unplanned=("not split or planned to the end in", "not split or planned to the end in"),
    grouped=("in open groups of", "in open groups of"),
)


def list_consequences(loss: LossJson, homes: Sequence[str], shown_time: str) -> list[str]:
    """Says what forgetting a node costs. `homes` are the routes that run on it, and `shown_time` is `loss["at"]`."""
    if loss["at"] is None:
        held = f"what node {loss['node']} held is not known: no mark of it can be read at the broker"
        lost = "Its messages and its audit log"
    else:
        held = f"node {loss['node']} held at {shown_time}: {loss['summary']}"
        lost = "These, and what it accepted later,"
    lines = [held, f"{lost} are lost, unless its disk or its mirror comes back."]
    if homes:
        lines.append(f"It is the home of {', '.join(homes)}.")
        lines.append("The next home lacks its once keys and newest values, so it may let repeats through.")
    return lines


def describe_loss(node: str, name: str, mark: StoreVersion | None, names: Names = NO_NAMES) -> LossJson:
    """Describes the messages and audit records that are lost when a node is removed from the cluster.

    The counts come from `mark`, the last record of its store that the node gave to the broker.
    """
    if mark is None or mark.counts is None:
        return {"id": node, "node": name, "at": None, "counts": [], "journal_records": None, "summary": "not known"}
    counts = [_with_written_name(item, names) for item in mark.counts]
    held = ", ".join(map(_describe_count, counts)) or "no open message"
    return {
        "id": node,
        "node": name,
        "at": format_time(mark.time),
        "counts": [{"kind": item.kind, "name": item.name, "count": item.count} for item in counts],
        "journal_records": mark.journal_records,
        "summary": f"{held}; {counted(mark.journal_records, 'record')} in its audit log",
    }


def _with_written_name(item: ItemCount, names: Names) -> ItemCount:
    is_of_target = item.kind in ("waiting", "parked", "dead")
    return ItemCount(item.kind, names.shown("target" if is_of_target else "route", item.name), item.count)


def _describe_count(item: ItemCount) -> str:
    return f"{counted(item.count, *_WORDS.get(item.kind, (item.kind, item.kind)))} {item.name}"


def read_losses(db: sqlite3.Connection) -> list[LossJson]:
    """Reads the records of what was lost with forgotten nodes, the oldest first."""
    losses = [_decode(node, data) for node, data in read_saved_losses(db).items()]
    return sorted(losses, key=lambda item: (item["at"] or "", item["id"]))


def _decode(node: str, data: bytes) -> LossJson:
    try:
        return msgspec.json.decode(data, type=LossJson)
    except msgspec.DecodeError:
        return describe_loss(node, node, None)  # an older node has removed it
