"""The next step for a person about a message or a delivery: one sentence with the commands to type. Pure functions."""

from __future__ import annotations

import shlex

from esb.admin.store.dead_letter_queries import DeadLetterRecord
from esb.config.contracts.waivers import FINDING_CODES, broken_rules
from esb.engine.store.journeys import Journey
from esb.engine.store.outbox.rows import HELD_STATES
from esb.message.causes import Cause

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


def dead_letter_next_step(record: DeadLetterRecord, *, edited: bool = False) -> str:
    """The next step for one dead letter. `edited` says that a person has edited it since it failed."""
    letter = record.letter
    if edited:
        return f"esb held release {letter.id}"
    if letter.kind == "delivery":
        return delivery_next_step(letter.id, letter.state, letter.target, error_class_of(record), letter.cause)
    text = message_next_step(letter.id, letter.state, letter.route, error_class_of(record), letter.cause)
    rules = broken_rules({"errors": [item for item in record.errors if item.get("code") in FINDING_CODES]})
    if letter.state != "quarantined" or not rules:
        return text
    return f"{text}; or accept it as it is: esb held waive {letter.id} --rule {shlex.quote(rules[0])} --why REASON"


def journey_next_step(journey: Journey) -> str:
    """The next step for a message and its deliveries: about the first delivery that needs attention, else about the
    message."""
    for row in journey.deliveries:
        if row.state in ("dead", "parked"):
            kind = row.attempt_rows[-1].kind if row.attempt_rows else ""
            return delivery_next_step(row.id, row.state, row.target, kind, row.cause)
    message = journey.message
    return message_next_step(message.uid, message.state, message.route, "", message.cause)


def delivery_next_step(name: str, state: str, target: str, kind: str, cause: Cause) -> str:
    """The next step for a delivery that failed with this error class and cause."""
    if state not in ("dead", "parked"):
        return f"esb messages show {name}"
    release, discard = f"esb held release {name}", f"esb held discard {name} --why REASON"
    match kind:
        case _ if cause == "unconfirmed":
            return f"to keep the rows of the table, {discard}; to delete those that the list lacks, {release}"
        case _ if cause == "doubted":
            return f"to send it as it is, {release}; else {discard}"
        case _ if cause == "unstored":
            return f"check whether {target} has received it, then {discard}"
        case _ if cause == "undeleted":
            return f"remove what refers to the row, then {release}; to keep the row, send it in the next list"
        case _ if cause == "whole-list":
            return f"send the corrected list, then {discard}; if the fault is in the table, fix that, then {release}"
        case "permanent" if state == "dead":
            replay = f"fix the configuration, then esb held replay {name} --through now --diff"
            return (
                f"the target rejected it: {replay}; or correct the message: esb held edit {name} FILE, then {release}"
            )
        case "permanent":
            return f"the target rejected it: correct it with esb held edit {name} FILE, then {release}"
        case "auth":
            return f"correct the login of {target}; esb probe {target} tests it; then {release}"
        case "transient" | "throttled":
            return f"{release} when {target} works again; esb probe {target} tests it"
        case "unknown":
            return f"check whether {target} has received {name}; if not, {release}; if it has, {discard}"
        case "fault":
            return f"fix the plugin of {target} (the log has its traceback; esb plugin list names it), then {release}"
        case "poison":
            return (
                f"check its content: the process died several times while it was delivered; then {release}, "
                f"or discard it"
            )
        case _:
            return release


def message_next_step(uid: str, state: str, route: str, kind: str, cause: Cause) -> str:
    """The next step for a message whose planning ended with this error class and cause."""
    if state not in HELD_STATES:
        return "esb status"
    if state == "unmatched" and cause == "no-case":
        return f"add a case to route {route}, then esb held release {uid}"
    if cause in ("seems-corrected", "resembled"):
        return f"compare it with the later file; if its rows have not arrived, esb held release {uid}"
    if state == "unmatched":
        return f"decide by its reason: esb held release {uid}, or esb held discard {uid} --why REASON"
    if cause == "order-unknown":
        return f"compare it with the target, then esb held discard {uid} --why REASON, or release it"
    if kind in ("fault", "timeout", "poison"):
        return f"fix the step's plugin or the configuration, then esb held release {uid}"
    return f"esb held edit {uid} FILE, or fix the configuration; then esb held release {uid}"
