"""The types of the fields that a user without the right to payloads gets in another form than a `Reason`. Pure."""

import re
from collections.abc import Mapping
from typing import Annotated, Any, Final

from esb.admin.api.payload_fields import NO_RIGHT, Entry, PayloadMark
from esb.admin.held.troubles import describe_code, name_rule
from esb.config.contracts.waivers import RULE_PREFIX
from esb.config.sections.waivers import GUESS_WARNING
from esb.config.tools.error_pages import code_title

_BUS_COMPONENTS: Final = frozenset({
    "acks", "approval", "auth", "backup", "broker", "bus", "canary", "certificate", "clock", "control", "counters",
    "deployment", "draft", "drafts", "encryption", "home", "homes", "inbox", "keys", "names", "node", "notices",
    "notify", "planners", "policy", "queue", "restore", "retain", "store", "subscription", "table", "topics", "upkeep",
})  # fmt: skip
"""The kinds of components whose problems esb words itself, and that are not about the content of a message."""
_PLAIN_DECISIONS: Final = ("holds", "step", "part", "rows", "format", "after", "copy_for", "lookups")
"""The decisions of planning that tell no value of the message, as its cases would."""
_ERROR_FACTS: Final = ("code", "place", "line", "column", "severity", "rule")


def _name_code(_: object, entry: Entry) -> str:
    return describe_code(entry["code"]) if entry.get("code") else NO_RIGHT


def _show_status_text(text: str, entry: Entry) -> str:
    kind = re.split(r"[. ]", entry["component"])[0]
    is_paused = entry.get("paused") and entry["state"] == "down"
    if kind in _BUS_COMPONENTS or is_paused:
        return text
    return entry.get("trouble") or _name_code(text, entry)


def _show_action_text(text: str, action: Entry) -> str:
    is_pause_by_bus = (action["actor"], action["what"]) == ("bus", "pause")
    return NO_RIGHT if is_pause_by_bus else text


def _show_attempt(said: Mapping[str, str], attempt: Entry) -> dict[str, str]:
    return {name: code_title(attempt["code"]) if name == "text" else text and NO_RIGHT for name, text in said.items()}


def _show_error(error: Entry) -> dict[str, Any]:
    shown = {name: fact for name, fact in error.items() if name in _ERROR_FACTS}
    if error["code"] == GUESS_WARNING:  # its hint has only the settings that decide
        return {**shown, "message": code_title(GUESS_WARNING), "hint": error.get("hint", "")}
    rule = name_rule(error["code"], error["message"])
    return {**shown, "message": RULE_PREFIX + rule if rule else code_title(error["code"])}


def _show_decisions(decisions: Entry, _: Entry) -> dict[str, Any]:
    shown = {name: decisions[name] for name in _PLAIN_DECISIONS if name in decisions}
    return {**shown, "errors": list(map(_show_error, decisions["errors"]))} if "errors" in decisions else shown


ErrorText = Annotated[str, PayloadMark(_name_code)]
"""The text of an error. The meaning of the `code` in the same entry takes its place."""
AttemptText = Annotated[str, PayloadMark(lambda _, attempt: code_title(attempt["code"]))]
"""The same for a text that is always shown beside its code."""
AttemptTexts = Annotated[dict[str, str], PayloadMark(_show_attempt)]
StatusText = Annotated[str, PayloadMark(_show_status_text)]
"""A text about the `component` of the same entry. Those of sources, steps and targets may be about a message."""
ActionText = Annotated[str, PayloadMark(_show_action_text)]
"""A text of a record in the audit log. When the bus pauses a target, it records the error of that target."""
Errors = Annotated[list[dict[str, object]], PayloadMark(lambda errors, _: list(map(_show_error, errors)))]
Decisions = Annotated[dict[str, object], PayloadMark(_show_decisions)]
