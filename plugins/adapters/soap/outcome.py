"""Interprets a SOAP fault as the outcome of a delivery. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import MAX_EVIDENCE_BYTES, OutcomeClass, classify, retry_after
from esb_plugins.adapters.soap.envelope import NO_RESPONSE, NOT_DELIVERED, WSSE, Fault, local_name

from esb import DeliveryError, MaybeSent, Rejected, Throttled, Unauthorized, Unavailable, one_line

_CODE_NAMES: Final = {"Sender": ("Sender", "Client"), "Receiver": ("Receiver", "Server")}
_KNOWN_TAGS: Final[Mapping[str, OutcomeClass]] = {
    NOT_DELIVERED: "permanent",
    NO_RESPONSE: "unknown",
    f"{{{WSSE}}}MessageExpired": "transient",
}


def _tags(fault: Fault) -> list[str]:
    """The details and subcodes, the most specific first."""
    return [*(detail.tag for detail in fault.details), *reversed(fault.subcodes)]


def classify_fault(
    fault: Fault, status: int, declared: Collection[str], configured: Mapping[str, OutcomeClass]
) -> OutcomeClass:
    """Classifies a fault by the option `faults`, then by a specific HTTP status, then by the fault itself. `declared`
    are the details that the WSDL has for the operation: they are answers of the application, and final."""
    tags = _tags(fault)
    for name in (*map(local_name, tags), *_CODE_NAMES.get(fault.code, (fault.code,))):
        if name in configured:
            return configured[name]
    if (by_status := classify(status)) in ("throttled", "auth", "unknown"):
        return by_status
    for tag in tags:
        if tag in _KNOWN_TAGS:
            return _KNOWN_TAGS[tag]
        if tag.startswith(f"{{{WSSE}}}"):
            return "auth"
    return "transient" if fault.code == "Receiver" and not any(tag in declared for tag in tags) else "permanent"


def describe_fault(fault: Fault) -> str:
    names = " ".join(filter(None, [fault.code, *map(local_name, reversed(_tags(fault)))]))
    return f"answered the fault {one_line(names, 120)}: {one_line(fault.reason, 300)}"


def fault_error(fault: Fault, outcome: OutcomeClass, response: Response, now: float) -> DeliveryError:
    """The error for a fault. A final one has the whole answer, for a sender that waits."""
    reason, evidence = describe_fault(fault), response.body[:MAX_EVIDENCE_BYTES]
    match outcome:
        case "throttled":
            return Throttled(reason, after=retry_after(response.headers.get("retry-after", ""), now), evidence=evidence)
        case "auth":
            return Unauthorized(reason, evidence=evidence)
        case "transient":
            return Unavailable(reason, evidence=evidence)
        case "unknown" | "delivered":
            return MaybeSent(reason, evidence=evidence)
        case "permanent":
            return Rejected(
                reason, evidence=response.body, answer_type=response.headers.get("content-type", "text/xml")
            )
