"""Words for what happened to a message, from the responses of the API. Commands and pages share them."""

import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from itertools import batched
from typing import Any, Final

from esb.config.contracts.waivers import split_doubt_rule
from esb.errors import counted
from esb.message.csv.joined_rows import name_row
from esb.message.doubt_names import is_doubt_name
from esb.redaction import one_line, printable
lazy from esb.admin.held.release_preview import ReleasePreview, WriteJson
lazy from esb.admin.messages.message_view import DecidedCase, MessageDetails, MessageEdit
lazy from esb.admin.messages.step_view import ExplanationJson
lazy from esb.admin.messages.waiting_reasons import HaltJson
lazy from esb.admin.serializers import AttemptJson
lazy from esb.admin.store.failed_calls import FailedCall
lazy from esb.admin.store.released_items import DroppedItem
lazy from esb.message.delivery_marks import RepeatChoice
lazy from esb.message.masking.masks import has_replacement

_PAUSE_KINDS: Final = ("table", "probed", "bus", "restore", "person", "connection")
"""The halts whose reason begins with "paused"."""
MAX_NAMED_IDS = 100
"""Ids in one request for names. They must fit into its address."""
MADE_WORDS = frozendict(
    part="part of",
    gathered="gathered from",
    replay="replay of",
    route="passed on from",
    call="request of",
    tap="copy of",
    event="event of",
)
"""Words for each way in which a message is made from another one."""

_DECISION_DETAILS = (
    "part",
    "rows",
    "carry",
    "raw_json",
    "leaves",
    "types",
    "known_to",
    "held_in",
    "holds",
    "xml_losses",
)
"""Decisions that are not printed, or are printed in another form."""
MAX_QUERY_CHARS: Final = 500
_CONTENT_WORDS: Final = frozendict(
    {"now": "reprocessed", "now-or-edited": "reprocessed, or as corrected", "sent": "as stored"}
)
_ACTION_VERBS: Final = frozendict(
    hold="held",
    edit="edited",
    replan="updated",
    replay="replayed",
    release="released",
    waive="rule waived",
    discard="discarded",
)


def name_content(through: str) -> str:
    """Says which content a replay sends, by its `through`. It is also the recorded reason where none is given."""
    return _CONTENT_WORDS.get(through, f"reprocessed by {through}")


def format_action(action: MessageEdit) -> str:
    """An event in the repair of a message, such as "released by ada"."""
    verb = _ACTION_VERBS[action["what"]]
    return f"{verb} by {action['by']}" if action["by"] else verb


def describe_reason(what: str, why: str) -> str:
    """Words the recorded reason of an action. That of a waiver begins with the rules, which name places."""
    rules, _, reason = why.partition(": ")
    doubts = [split_doubt_rule(rule) for rule in rules.split(", ")]
    if what != "waive" or not all(place and is_doubt_name(doubt) for doubt, place in doubts):
        return why
    names = dict.fromkeys(f'"{doubt.replace("-", " ")}"' for doubt, _ in doubts)
    return f"Despite the doubt {' and '.join(names)}: {reason}"


def list_repairs(actions: Sequence[MessageEdit]) -> list[MessageEdit]:
    """Leaves out the action on a delivery that is part of an action on its message. A withdrawn delivery would seem to
    be replayed to its wrong target.
    """
    on_message = {(action["at"], action["what"]) for action in actions if not action["target"]}
    return [it for it in actions if not (it["target"] and (it["at"], it["what"]) in on_message)]


def left_out_parts(message: MessageDetails) -> list[str]:
    """The parts that a source has received with a message and has left out, each with its reason. A user without the
    right to see them gets one mask."""
    parts = message["source"].get("left_out") if message["made"] == "source" else None
    return [printable(str(part)) for part in (parts if isinstance(parts, list) else [parts] if parts else [])]


def format_failure(attempt: AttemptJson, target: str) -> str:
    """Formats a failed attempt as `transient D410`. For a group of targets it adds the member that was tried."""
    member = attempt["place"].removeprefix("target.")
    return f"{attempt['class']} {attempt['code']}{f' at {member}' if member not in ('', target) else ''}"


def describe_failed_call(call: FailedCall) -> str:
    """Formats a failed request as `erp, from step enrich 2 of route orders (ID)`."""
    within = call["called_step"] and f" in its step {call['called_step']}"
    step = call["step"] and f"step {call['step']} of "
    return f"{call['target']}{within}, from {step}route {call['route']} ({call['id']})"


def format_outcome(response: ExplanationJson) -> str:
    """The recipients of the message, or its final state with the reason."""
    words = {"delivery": "", "route": "route ", "topic": "topic "}
    to = [words[line["kind"]] + line["name"] for line in response["lines"] if line["kind"] in words and line["taken"]]
    if response["state"] == "open" and to:
        return f"goes to {', '.join(to)}"
    if response["state"] == "unknown" and response["reason"]:
        return f"unknown, because it depends on {printable(response['reason'])}"
    return " ".join(filter(None, (response["state"], response["code"], printable(response["reason"]))))


def format_case(case: DecidedCase) -> str:
    """Explains the result of a case from the stored decision."""
    leaves = [f"{leaf['text']} is {'true' if leaf['true'] else 'false'}" for leaf in case["leaves"]]
    return f"{case['missing']} is missing" if case["missing"] else ", ".join(leaves) or "otherwise"


def format_rows(message: MessageDetails) -> str:
    """The account of a split message: `5 read, 4 delivered, 0 waiting, 1 held, 0 dropped`; "" for any other."""
    if (rows := message.get("rows")) is None:
        return ""
    pruned = f", {rows['pruned']} no longer stored" if rows["pruned"] else ""
    deleted = f"; {rows['deleted']} deleted from the table" if "deleted" in rows else ""
    return (
        f"{rows['read']} read, {rows['delivered']} delivered, {rows['waiting']} waiting, {rows['held']} held, "
        f"{rows['dropped']} dropped{pruned}{deleted}{'' if rows['read_to_end'] else '; not read to the end'}"
    )


def with_place(reason: str, place: str) -> str:
    """The reason of a part, with its place in the split message unless the reason names it."""
    return reason if re.search(rf"\b{place}\b", reason) else ": ".join(filter(None, (place, reason)))


def format_place(trace: Mapping[str, Any]) -> str:
    """The place in the split message: `line 5`, or `50 rows from line 2`; "" for a message that is no part."""
    if not trace.get("part"):
        return ""
    index, _, _, line = trace["part"]
    return f"{trace['rows']} rows from {name_row(index, line)}" if trace.get("rows") else name_row(index, line)


def format_decision(trace: Mapping[str, Any]) -> str:
    """The decisions in words: `line 5; qty is not a number (M259)`. Empty values are left out."""
    others = [
        f"{'' if name == 'errors' else f'{name} '}{printable(_format_value(value))}"
        for name, value in _non_empty(trace)
        if name not in _DECISION_DETAILS
    ]
    return "; ".join(filter(None, (format_place(trace), *others)))


def _format_value(value: Any) -> str:
    if isinstance(value, dict):
        if "message" in value and "code" in value:  # a finding
            return " ".join(filter(None, (value.get("place"), value["message"], f"({value['code']})")))
        return ", ".join(f"{name}: {_format_value(item)}" for name, item in _non_empty(value))
    return ", ".join(_format_value(item) for item in value) if isinstance(value, list) else str(value)


def _non_empty(mapping: Mapping[str, Any]) -> list[tuple[str, Any]]:
    return [(name, value) for name, value in mapping.items() if value not in (None, "", [], {})]


def format_name(keys: Mapping[str, str]) -> str:
    """A message by its first two business keys, such as "order 4711"; "" without a key. A hidden key is no name."""
    readable = {name: value for name, value in keys.items() if value and not has_replacement(value)}
    return ", ".join([f"{name} {one_line(value)}" for name, value in readable.items()][:2])


def batch_ids(ids: Iterable[str]) -> list[list[str]]:
    """Divides the distinct message IDs of these messages and deliveries into batches that each fit into one request for
    names.
    """
    uids = dict.fromkeys(item[:36] for item in ids)
    return [list(batch) for batch in batched(uids, MAX_NAMED_IDS, strict=False)]


def next_list_command(request: Mapping[str, Any], ids: Sequence[str]) -> str:
    """The next command after a list: from groups to their ids, and from one id to its details."""
    if not ids:
        return "esb status"
    if len(ids) == 1 or request.get("ids"):
        return f"esb held show {ids[0]}"
    options = {name: request[name] for name in ("group", "since", "until", "route", "target") if request.get(name)}
    words = [f"--{name} {shlex.quote(str(value))}" for name, value in options.items()]
    kind = request.get("kind", "held")
    narrowed = [] if kind == "held" else [f"--kind {kind}"]
    return " ".join(["esb held list", *narrowed, *words, "--all"])


def release_command(targets: Sequence[Mapping[str, Any]]) -> str:
    """The command that releases what was parked for a target that exists again; it lists them first when other
    deliveries are held there too."""
    if not targets:
        return "esb status"
    first = targets[0]
    verb = "release" if first["homeless"] == first["held"] else "list"
    return f"esb held {verb} --target {first['target']}"


def single_hit(response: Mapping[str, Any]) -> str | None:
    """The id of the one message that a search has found by its id, a key or its whole file name; else None."""
    is_certain = not any(response.get(name) for name in ("incomplete", "before", "absent", "alone"))
    found = response["found"]
    return str(found[0]["id"]) if is_certain and len(found) == 1 and found[0]["exact"] else None


CHOICE_EFFECTS: Final[Mapping[RepeatChoice, str]] = {
    "keep-answers": "the other system keeps the old values, and later steps use the corrected message",
    "send-changed": "the new request is sent too, under a new ID, and the old write is not undone",
}
"""The meaning of each choice for a changed write."""


def describe_write(item: WriteJson) -> str:
    return f"{item['target']} {item['id']}".strip()


def describe_dropped(item: DroppedItem) -> str:
    """Says that a released item has ended unsent, and why."""
    return f"{item['id']} is not sent but {item['state']}: {item['reason']}".removesuffix(": ")


def summarize_dropped(items: Sequence[DroppedItem]) -> list[str]:
    """Returns one warning for all released items that have ended unsent, or [] if there are none."""
    others = f" (and {len(items) - 1} more)" if len(items) > 1 else ""
    return [describe_dropped(items[0]) + others] if items else []


def describe_held_again(reason: str, kept: Sequence[WriteJson]) -> str:
    """The reason why a released message has failed again, with the answers that it has kept."""
    targets = ", ".join(dict.fromkeys(item["target"] for item in kept))
    return (
        f"{reason}. The release has kept the old answer of {targets}. If that is a search, write only_reads = true in "
        "its target and release again. With --from-start, all requests are sent again, also the writes"
    )


def describe_changed_writes(preview: ReleasePreview) -> list[str]:
    """The writes that would now be different, each with its differences."""
    lines = []
    for item in preview["changed"]:
        outcome = "done" if item["is_sure"] else "outcome unknown"
        lines.append(f"{outcome}, and would now be different: {describe_write(item)}")
        lines += [f"    {line}" for line in item["differences"]]
    return lines


def describe_release(preview: ReleasePreview) -> list[str]:
    """The writes of a held message, and the requests that its release sends or the choice that it needs."""
    changed = {item["id"] for item in preview["changed"]}
    done = "done" if changed else "done, and not sent again"
    lines = [
        f"{done if item['is_sure'] else 'outcome unknown'}: {describe_write(item)}"
        for item in preview["writes"]
        if item["id"] not in changed
    ]
    if not changed:
        return [*lines, *(f"a release sends: {text}" for text in preview["sends"])]
    effects = [f"    --{name}: {effect}" for name, effect in CHOICE_EFFECTS.items()]
    return [*lines, *describe_changed_writes(preview), "a release needs a choice:", *effects]


def describe_later(count: int) -> str:
    """Says that an action has left alone the items that its preview did not show."""
    items = counted(count, "item was", "items were")
    return f"{items} left alone: held or changed after you looked"


def describe_left(count: int) -> str:
    """Says why some deliveries of a target still wait after `esb waiting now`."""
    waiting = counted(count, "other delivery waits", "other deliveries wait")
    return f"{waiting} for an earlier one with the same key, or until esb may ask the target about an attempt"


def describe_halt(halt: HaltJson) -> str:
    """Says in one clause why a target gets nothing."""
    if halt["kind"] in _PAUSE_KINDS:
        return f"nothing is sent while the target is {halt['why']}"
    return f"nothing is sent: {halt['why']}"
