"""The function `ediAck`: the result of a CONTRL, 997, 999 or TA1, in one shape."""

from collections.abc import Mapping
from typing import Any, Final

from esb_plugins.formats.edi.separators import Segment, component_at
from esb_plugins.formats.edi.standards import ACKNOWLEDGEMENTS

from esb import ExpressionError, shown

_STATES: Final = {
    "1": "accepted", "7": "accepted", "4": "rejected", "8": "received",
    "A": "accepted", "E": "accepted", "P": "partial",
    "R": "rejected", "M": "rejected", "W": "rejected", "X": "rejected",
}  # fmt: skip
"""The state for each action code (EDIFACT 0083) and acknowledgement code (X12 715, 717 and I17)."""
_CONTRL_ERRORS: Final = {
    "2": "syntax version not supported", "7": "wrong recipient", "12": "invalid value", "13": "missing",
    "14": "value not supported here", "15": "not supported here", "16": "too many constituents",
    "18": "unspecified error", "21": "invalid character", "23": "unknown sender", "26": "duplicate",
    "28": "references differ", "29": "wrong count", "35": "too many repetitions",
    "37": "invalid type of characters", "39": "too long", "40": "too short",
}  # fmt: skip
_MESSAGE_ERRORS: Final = {
    "1": "type not supported",
    "2": "foot missing",
    "3": "references differ",
    "4": "wrong count",
    "5": "segments in error",
    "23": "duplicate",
}
_SEGMENT_ERRORS: Final = {
    "1": "unknown segment",
    "2": "unexpected segment",
    "3": "missing",
    "4": "too many loops",
    "5": "too many repetitions",
    "7": "out of order",
    "8": "elements in error",
    "I8": "too few repetitions",
}
_ELEMENT_ERRORS: Final = {
    "1": "missing",
    "2": "missing",
    "3": "too many elements",
    "4": "too short",
    "5": "too long",
    "6": "invalid character",
    "7": "invalid code",
    "8": "invalid date",
    "9": "invalid time",
    "12": "too many repetitions",
    "13": "too many components",
    "I10": "not allowed",
    "I11": "too few repetitions",
    "I12": "does not match the pattern",
}
_GROUP_ERRORS: Final = {
    "1": "type not supported",
    "2": "version not supported",
    "3": "foot missing",
    "4": "references differ",
    "5": "wrong count",
}
_INTERCHANGE_ERRORS: Final = {
    "001": "references differ",
    "021": "wrong count",
    "023": "ends too early",
    "024": "invalid content",
    "025": "duplicate",
}


def ack_result(message: Any) -> dict[str, Any]:
    """The function `ediAck`: summarizes a CONTRL, 997, 999 or TA1.

    Returns the overall `state` and `errors`, the references of the answered `interchange` and `group`, and an entry in
    `messages` for each message that the acknowledgement names.
    """
    if isinstance(message, Mapping) and isinstance(message.get("messages"), list) and len(message["messages"]) == 1:
        message = message["messages"][0]
    if not isinstance(message, Mapping) or message.get("type") not in ACKNOWLEDGEMENTS:
        raise ExpressionError(
            "ediAck takes one message of the type CONTRL, 997, 999 or TA1. "
            "If the body has several messages, split it first"
        )
    result: dict[str, Any] = {"state": "", "interchange": "", "group": "", "errors": [], "messages": []}
    refuses_part = False
    for segment in message["segments"]:
        (_read_contrl if message["type"] == "CONTRL" else _read_x12)(segment, result)
        refuses_part = refuses_part or (segment[0] == "UCF" and component_at(segment, 4) == "4")
    if not all(item["state"] for item in (result, *result["messages"])):
        raise ExpressionError(f"this {message['type']} does not say whether it accepts or rejects")
    if result["state"] == "accepted" and (
        refuses_part or any(item["state"] == "rejected" for item in result["messages"])
    ):
        result["state"] = "partial"
    return result


def _state(segment: Segment, element: int) -> str:
    code = component_at(segment, element)
    if code not in _STATES:
        raise ExpressionError(f"{segment[0]} has the unknown verdict {shown(code[:10])}")
    return _STATES[code]


def _errors(segment: Segment, elements: range, words: Mapping[str, str], where: str = "") -> list[str]:
    """Returns a readable text for each error code in these elements of a segment."""
    stated = [component_at(segment, element) for element in elements]
    codes = [code for code in stated if code.strip("0")]
    return [f"{where}{': ' if where else ''}{words.get(code, 'error')} (code {code})" for code in codes]


def _add_message(result: dict[str, Any], reference: str, kind: str) -> None:
    result["messages"].append({"reference": reference, "type": kind, "state": "", "errors": []})


def _read_contrl(segment: Segment, result: dict[str, Any]) -> None:
    tag = segment[0]
    first = component_at(segment, 1)
    if tag == "UCM":
        _add_message(result, first, component_at(segment, 2))
    last = result["messages"][-1] if result["messages"] else result
    match tag:
        case "UCI":
            result |= {"interchange": first, "state": _state(segment, 4)}
            result["errors"] += _errors(segment, range(5, 6), _CONTRL_ERRORS, component_at(segment, 6))
        case "UCF":
            result["group"] = result["group"] or first
            rejected = [f"group {first}: rejected"] if _state(segment, 4) == "rejected" else []
            result["errors"] += _errors(segment, range(5, 6), _CONTRL_ERRORS, f"group {first}") or rejected
        case "UCM":
            last["state"] = _state(segment, 3)
            last["errors"] += _errors(segment, range(4, 5), _CONTRL_ERRORS, component_at(segment, 5))
        case "UCS":
            last["errors"] += _errors(segment, range(2, 3), _CONTRL_ERRORS, f"segment {first}") or [f"segment {first}"]
        case "UCD":
            last["errors"] += _errors(segment, range(1, 2), _CONTRL_ERRORS, f"element {component_at(segment, 2)}")


def _read_x12(segment: Segment, result: dict[str, Any]) -> None:
    first = component_at(segment, 1)
    second = component_at(segment, 2)
    last = result["messages"][-1] if result["messages"] else result
    match segment[0]:
        case "TA1":
            result |= {"interchange": first, "state": _state(segment, 4)}
            result["errors"] += _errors(segment, range(5, 6), _INTERCHANGE_ERRORS)
        case "AK1":
            result["group"] = second
        case "AK2":
            _add_message(result, second, first)
        case "AK3" | "IK3":
            where = f"segment {second} ({first})"
            last["errors"] += _errors(segment, range(4, 5), _SEGMENT_ERRORS, where) or [where]
        case "AK4" | "IK4":
            last["errors"] += _errors(segment, range(3, 4), _ELEMENT_ERRORS, f"element {first}")
        case "AK5" | "IK5":
            last["state"] = _state(segment, 1)
            last["errors"] += _errors(segment, range(2, 7), _MESSAGE_ERRORS)
        case "AK9":
            result["state"] = _state(segment, 1)
            result["errors"] += _errors(segment, range(5, 10), _GROUP_ERRORS)
