"""The next step for a person about a message or a delivery: one sentence with the commands to type. Pure functions.

`esb.admin.held.actions` decides which actions are offered, and in which order. This module only words them.
"""

import shlex

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.actions import DOUBT_HOLDS, OVERWRITING_HOLDS, HeldAction, list_actions, name_hold
from esb.admin.store.dead_letter_queries import DeadLetterRecord
from esb.engine.store.journeys import DeliveryRow, Journey
from esb.engine.store.outbox.rows import HELD_STATES
from esb.message.part_names import Names

_CLASS_OF_CODE = {
    "M21": "decode",
    "M22": "encode",
    "M23": "invalid",
    "M24": "unroutable",
    "M25": "expression",
    "M26": "expression",
    "M260": "timeout",
    "M290": "fault",
    "M295": "poison",
}
"""The error class of a message whose planning failed, by the beginning of its code."""

_REMEDIES = {
    "doubted": "write what the hint says, and run esb apply unless it asks for a restart",
    "no-case": "add a case to route {route}",
    "no-reading": "remove the cause that its reason names",
    "no-target": "add the target {target} again",
    "parked-by-case": "remove the cause that its reason names",
    "resembled": "compare it with the later file. If its rows have not arrived, remove the cause",
    "same-id": "to keep its ID, remove the cause at {target}",
    "undecided": "remove the cause that its reason names",
    "undeleted": "remove what refers to the row",
    "whole-list": "if the fault is in the table, fix that",
    "auth": "correct the login of {target} (esb probe {target} tests it)",
    "fault": "fix the plugin (the log has its traceback)",
    "throttled": "wait until {target} works again (esb probe {target} tests it)",
    "timeout": "fix the step's plugin or the configuration",
    "transient": "wait until {target} works again (esb probe {target} tests it)",
    "unknown": "check that {target} has not received it",
    "failed": "remove the cause",
}
"""The step before another try, by the hold or by the error class."""
_INTRODUCTIONS = {
    ("correct", "seems-corrected"): "if it is still missing and has a wrong value, correct it:",
    ("correct", "seems-duplicate"): "compare it with the earlier file. If it is new and has a wrong value, correct it:",
    ("try-again", "no-table"): "continue it with the running configuration:",
    ("send-anyway", "changed-write"): "send it anyway, with the old or the changed requests (esb docs M356):",
    ("send-anyway", "conflict"): "if the target needs both messages, send it anyway:",
    ("send-anyway", "order-unknown"): "if the target has no newer value, send it anyway:",
    ("send-anyway", "outdated"): "if the target has no newer value, send it anyway:",
    ("send-anyway", "replaced"): "to overwrite the newer value, send it anyway:",
    ("send-anyway", "returned"): "if it is a message of its own, send it anyway:",
    ("send-anyway", "same-id"): "if {target} has carried out no earlier attempt, send it with a new ID:",
    ("send-anyway", "seems-corrected"): "compare it with the other file. If its rows have not arrived, send it anyway:",
    ("send-anyway", "seems-duplicate"): "if it is new, send it anyway:",
    ("send-anyway", "unconfirmed"): "to delete the rows that the list lacks, send it anyway:",
    ("send-anyway", "unknown-outcome"): "if {target} has not received it, send it anyway:",
    ("discard", "returned"): "if the target has this message, discard it:",
    ("discard", "unconfirmed"): "to keep the rows of the table, discard it:",
    ("discard", "undeleted"): "to keep the row, send it in the next list, then discard this one:",
    ("discard", "unknown-outcome"): "if it has, discard it:",
    ("discard", "unstored"): "check whether {target} has received it, then discard it:",
    ("discard", "whole-list"): "send the corrected list, then discard this one:",
}
"""The words before a command, where the name of the action says too little."""
_REPLANNED_HOLDS = ("doubted", "no-reading", "outdated", "rejected")
"""A release would send the stored output of such a delivery, so another try needs a replay."""


class HeldFacts(Struct, frozen=True, kw_only=True):
    """The facts about a held item that decide which advice it gets.

    A message has no `target`. `rule` can be waived. `is_corrected` means that it was edited since it failed.
    """

    id: str
    hold: str
    route: str
    target: str = ""
    group: str = ""
    error_class: str = ""
    code: str = ""
    rule: str = ""
    is_corrected: bool = False
    advised: str = ""
    has_asked: bool = False
    """Whether a request or its response may be the cause."""
    has_written: bool = False
    """Whether it has made a write, which a release does not repeat."""
    is_edited: bool = False


def error_class_of(record: DeadLetterRecord) -> str:
    """The error class of a delivery's last attempt, or of a message's first error; "" where nothing failed."""
    letter = record.letter
    if letter.cause == "poison":
        return "poison"
    if letter.kind == "delivery":
        return record.kind
    if letter.state == "unmatched":
        return "unroutable"
    return class_of_code(record.code)


def class_of_code(code: str) -> str:
    """The error class of an error in planning, by its code."""
    return _CLASS_OF_CODE.get(code) or _CLASS_OF_CODE.get(code[:3]) or ("invalid" if code else "")


def with_written_names(row: DeliveryRow, names: Names) -> DeliveryRow:
    """Returns the delivery with the route and target names that the configuration has now, for use in texts."""
    return replace(row, route=names.shown("route", row.route), target=names.shown("target", row.target))


def journey_next_step(journey: Journey, names: Names) -> str:
    """The next step for a message and its deliveries: about the first held delivery, else about the message."""
    for row in journey.deliveries:
        if row.state in ("dead", "parked"):
            return delivery_next_step(with_written_names(row, names))
    message = journey.message
    return f"esb held show {message.uid}" if message.state in HELD_STATES else "esb status"


def delivery_next_step(row: DeliveryRow) -> str:
    """The next step for a held delivery."""
    error_class = row.attempt_rows[-1].kind if row.attempt_rows else ""
    hold = name_hold(row.cause, row.state, error_class)
    facts = HeldFacts(id=row.id, hold=hold, route=row.route, target=row.target, error_class=error_class)
    return held_next_step(replace(facts, is_edited=row.edited))


def held_next_step(item: HeldFacts) -> str:
    """Returns the advice for a held item: the actions that can work with their commands, the advised one first. A
    discard is left out behind two better actions.
    """
    first = "try-again" if item.has_asked and item.hold == "invalid" else item.advised
    actions = sorted(list_actions(item.hold), key=lambda action: action != first)
    if item.is_corrected and "try-again" in actions and item.hold not in OVERWRITING_HOLDS:
        return f"esb held release {item.id}"
    offered = [action for action in actions if action != "discard" or action in actions[:2]]
    if item.is_corrected and "correct" in offered:
        offered.remove("correct")
    steps = [_describe_action(action, item) for action in offered]
    if item.hold == "rejected" and item.target:
        steps.append(f"remove the cause at {item.target}, then try again: esb held release {item.id}")
    return "; or ".join(steps)


def _describe_action(action: HeldAction, item: HeldFacts) -> str:
    match action:
        case "correct":
            words = "correct it:"
            command = f"edit {item.id} FILE"
        case "try-again":
            words = f"{_find_remedy(item)}, then try again:"
            command = _try_again_command(item)
            if item.is_edited and _needs_replay(item):
                words += " (this replaces a correction by hand)"
        case "send-anyway":
            words = "send it anyway:"
            command = _send_anyway_command(item)
        case "discard":
            words = "discard it:"
            command = f"discard {item.id} --why REASON"
    words = _INTRODUCTIONS.get((action, item.hold), words)
    return f"{words.format(route=item.route, target=item.target)} esb held {command}"


def _find_remedy(item: HeldFacts) -> str:
    if item.hold == "invalid" and item.has_asked and not item.has_written:
        return "remove the cause at the system that was asked, or fix the configuration"
    if item.hold == "failed" and item.error_class in _REMEDIES:
        return _REMEDIES[item.error_class]
    return _REMEDIES.get(item.hold, "fix the configuration")


def _needs_replay(item: HeldFacts) -> bool:
    return bool(item.target) and item.hold in _REPLANNED_HOLDS


def _try_again_command(item: HeldFacts) -> str:
    """Returns the subcommand of `esb held` that tries an item again.

    A corrected configuration concerns the whole group. The preview sends nothing. A doubt needs none,
    because it holds its items again unless it is decided.
    """
    selection = f"--group {shlex.quote(item.group)}" if item.group else item.id
    if item.hold in DOUBT_HOLDS:
        return f"replay {selection} --through now" if item.target else f"release {selection}"
    if _needs_replay(item):
        return f"replay {selection} --through now --diff"
    return f"release {item.id}"


def _send_anyway_command(item: HeldFacts) -> str:
    if item.hold == "same-id" and not item.rule:
        return f"release {item.id} --send-changed"
    command = f"waive {item.id} --rule {shlex.quote(item.rule)} --why REASON" if item.rule else f"release {item.id}"
    return f"{command} --overwrite" if item.hold in OVERWRITING_HOLDS else command
