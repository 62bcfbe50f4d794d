"""Words the title of a held item for an operator, who may never have seen the configuration. Pure functions.

A title says what is wrong in one sentence. It is made when the item is shown, so it changes no stored reason and no
group. The reason, with its keys, expressions and advice, stays whole beside it.

A title quotes only a text that the redacted reason has too, or a value that a redacted body shows.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from esb.admin.held.actions import name_hold
from esb.admin.held.troubles import CAUSE_TITLES
from esb.errors import capitalize
from esb.message.causes import Cause
from esb.message.guesses import GuessExample
from esb.plugin.remote_steps import NO_ROW

_DOUBT_CODE: Final = "W481"
_FAULT_CODE: Final = "M290"
_REQUEST_CODE: Final = "M354"
_DECODE_CODES: Final = "M21"
_STATEMENT: Final = re.compile(r"""(?>"(?>[^"\\]|\\.)*+"|\([^()]*+\)|; it is |\.(?! [A-Z])|[^;.])*+""")
_FIELD_PREFIX: Final = re.compile(r"body\.|map\.[^.]+\.")
_LACK: Final = re.compile(
    r"(?:(?P<option>\w+): )?\{?body\.(?P<field>[^\s{}]+)\}? (?P<fault>has no value|is missing.*|is empty)"
)
_EFFECTS_OF_LACK: Final = frozendict(
    once=", so a repeat of the message could not be recognised",
    order_by=", so the place of the message in the order is not known",
)
_VERBS: Final = ("is ", "has ", "does ", "must ")


class HeldFault(Struct, frozen=True, kw_only=True):
    """The stored facts from which the title of a held item is made."""

    cause: Cause = ""
    delivery_hold: str = ""
    """The hold of a delivery, as `name_hold` gives it; "" for a message."""
    code: str = ""
    place: str = ""
    message: str = ""
    """`code`, `place` and `message` are those of the first error of a message."""
    doubts: tuple[str, ...] = ()
    """The meanings of the doubtful guesses."""
    missing: tuple[str, ...] = ()
    """The fields that a case needs, and that have no value."""

    @classmethod
    def of_delivery(cls, cause: Cause, state: str, error_class: str, *, maybe_sent: bool) -> HeldFault:
        """Sums up the facts of a delivery. `error_class` is that of its last attempt."""
        hold = name_hold(cause, state, error_class, maybe_sent=maybe_sent)
        return cls(cause=cause, delivery_hold=hold)

    @classmethod
    def of_message(cls, cause: Cause, decisions: Mapping[str, Any]) -> HeldFault:
        """Picks the facts from the stored decision log of a message."""
        error: Mapping[str, Any] = next(iter(decisions.get("errors", ())), {})
        return cls(
            cause=cause,
            code=error.get("code", ""),
            place=error.get("place", ""),
            message=error.get("message", ""),
            doubts=tuple(doubt["meaning"] for doubt in decisions.get("doubts", ())),
            missing=() if decisions.get("cases") else tuple(decisions.get("missing", {}).values()),
        )


def make_title(fault: HeldFault, stored_reason: str, redact: Callable[[str], str]) -> str:
    """Returns the title of a held item. `redact` hides the values that the reader may not see."""
    reason = redact(stored_reason)
    if fault.cause in CAUSE_TITLES:
        return CAUSE_TITLES[fault.cause]
    if fault.cause == "doubted" or fault.code == _DOUBT_CODE:
        return capitalize(_describe_doubt(fault.doubts, reason))
    if fault.delivery_hold:
        return _describe_delivery(fault.delivery_hold, _first_statement(reason))
    if fault.code == _FAULT_CODE:
        return "The code of a plugin has failed on this message"
    message = redact(fault.message)
    if message and message in reason:
        return describe_error(fault.code, redact(fault.place), message)
    if fault.missing and fault.missing[0] in reason:
        return f"The field {_name_field(fault.missing[0])} has no value, so the route cannot choose a target"
    return capitalize(_first_statement(reason) if fault.code else reason) or "It is held without a reason"


def find_example(examples: Sequence[GuessExample], reason: str, bodies: Sequence[tuple[bytes, str]]) -> str:
    """Returns a title that quotes the item's own value, if it is held because esb would have had to guess about that
    value. Returns "" if there is none.

    `bodies` has each stored body with the text that the reader gets of it. The value must be visible at each place
    where it occurs, so that no title gives away a hidden one.
    """
    for example in examples:
        word = re.compile(rf"(?<!\w){re.escape(example.value)}(?!\w)")
        stored = [len(word.findall(data.decode(errors="replace"))) for data, _ in bodies]
        shown = [len(word.findall(text)) for _, text in bodies]
        if example.meaning in reason and any(shown) and shown == stored:
            return capitalize(example.text)
    return ""


def _describe_doubt(meanings: Sequence[str], reason: str) -> str:
    known = next((meaning for meaning in meanings if meaning in reason), "")
    return known or _first_statement(reason.partition(f"{_DOUBT_CODE} ")[2]) or "the result is probably wrong"


def _describe_delivery(hold: str, statement: str) -> str:
    if hold == "unknown-outcome":
        return "The target may have received it, but has not confirmed that"
    if hold == "rejected":
        return f"The target has refused it: {statement}"
    if hold in ("failed", "invalid"):
        return f"The delivery has failed: {statement}"
    return _describe_lack(statement) or capitalize(statement)


def describe_error(code: str, place: str, message: str) -> str:
    """Words an error in planning. It names the field of the message, and not the path of an expression."""
    statement = _first_statement(message.removeprefix(f"{place}: "))
    if code.startswith(_DECODE_CODES):
        return f"The content cannot be read: {_first_statement(message)}"
    if lack := _describe_lack(statement):
        return lack
    if code == _REQUEST_CODE and statement == NO_ROW:
        return f"No row was found in {place}"
    if code == _REQUEST_CODE and place:
        return f"The request to {place} has failed: {statement}"
    if not _FIELD_PREFIX.match(place):
        return capitalize(_first_statement(message))
    statement = statement.removeprefix(f"{place} ")
    if statement.startswith(_VERBS):
        return f"The field {_name_field(place)} {statement}"
    return f"Field {_name_field(place)}: {statement}"


def _describe_lack(statement: str) -> str:
    """Words an error about a field without a value; "" for any other error."""
    lack = _LACK.fullmatch(statement)
    if lack is None:
        return ""
    return f"The field {lack['field']} {lack['fault']}{_EFFECTS_OF_LACK.get(lack['option'], '')}"


def _name_field(path: str) -> str:
    prefix = _FIELD_PREFIX.match(path)
    return path[prefix.end() :] if prefix else path


def _first_statement(text: str) -> str:
    """Returns the beginning of a text of esb, which says what is wrong. Its effect and the advice follow it."""
    found = _STATEMENT.match(text)
    return (found[0] if found else "") or text
