"""Matches sent interchanges with their CONTRL, 997, 999 or TA1: the keys of both sides, and the target `reconcile`."""

import asyncio
from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import Any, Final, Literal

from esb_plugins.formats.edi.ack_results import ack_result
from esb_plugins.formats.edi.control_numbers import party
from esb_plugins.formats.edi.options import ReadOptions
from esb_plugins.formats.edi.reader import Unit, read_units
from esb_plugins.formats.edi.separators import component_at
from esb_plugins.formats.edi.standards import ACKNOWLEDGEMENTS, X12, Standard
from esb_plugins.formats.marked_text import narrowed

from esb import (
    Acknowledgement,
    Awaited,
    Context,
    DecodeError,
    Delivery,
    Encoding,
    MessageError,
    Receipt,
    Rejected,
    Size,
)

_GAP: Final = b" \t\r\n\0\x1a\xef\xbb\xbf"
_MAX_NAMED: Final = 5
"""Refused messages, or unknown numbers, that a reason names."""
_MAX_VALUE_CHARS: Final = 40


def list_awaited(standard: Standard, body: bytes) -> list[Awaited]:
    """Lists what a partner must acknowledge in a sent body: each group of X12, and each interchange of EDIFACT.

    An acknowledgement needs no answer.
    """
    if not body[:512].lstrip(_GAP).startswith(tuple(tag.encode() for tag in standard.openers)):
        return []
    units = _read(standard, body)
    due = {outer for unit in units if _is_content(unit) for outer in unit.envelopes}
    with_groups = {unit.parent for unit in units if unit.level is X12.group}
    found = []
    for unit in units:
        head = (unit.parent or unit).fields
        if unit.level is X12.group or (unit.parent is None and unit not in with_groups):
            pair = party(standard, head, "sender"), party(standard, head, "recipient")
            whole = _key(*pair, "interchange", head["reference"])
            title = f"interchange {_number(head['reference'])}"
            key = whole
            if unit.parent is not None:
                key = _key(*pair, f"group {unit.fields['type']}", unit.fields["reference"])
                title += f" (group {_number(unit.fields['reference'])})"
            title += f" to {pair[1][:_MAX_VALUE_CHARS]}"
            found.append(Awaited(key=key, envelope="" if key == whole else whole, title=title, is_due=unit in due))
    return found


def _is_content(unit: Unit) -> bool:
    return unit.level.name == "message" and unit.fields["type"] not in ACKNOWLEDGEMENTS


def _read(standard: Standard, body: bytes) -> list[Unit]:
    """Parses an EDI body whose character set and line breaks are unknown into its interchanges, groups and messages.

    Only acknowledgements keep their segments.
    """
    try:
        units = _read_with(standard, body, "keep")
        if not any(fault.kind in ("syntax", "cut") for unit in units for fault in unit.faults):
            return units
    except DecodeError:
        return _read_with(standard, body, "remove")
    is_wrapped = units[-1].head.style.separators.terminator not in "\r\n"
    return _read_with(standard, body, "remove") if is_wrapped else units


def _read_with(standard: Standard, body: bytes, line_breaks: Literal["keep", "remove"]) -> list[Unit]:
    options = ReadOptions(encoding=Encoding("latin-1"), line_breaks=line_breaks, max_size=Size(len(body)))
    units = []
    for unit in read_units([narrowed(body)], standard, options):
        unit.segments, unit.raw = [] if _is_content(unit) else unit.segments, []
        units.append(unit)
    return units


def _number(reference: str) -> str:
    """Normalizes a control number for matching, since partners add and drop leading zeros."""
    text = reference.strip(" ")[:_MAX_VALUE_CHARS]
    return text.lstrip("0") or "0" if text.isdigit() else text


def _key(sender: str, recipient: str, unit: str, reference: str) -> str:
    return repr((sender[:_MAX_VALUE_CHARS], recipient[:_MAX_VALUE_CHARS], unit[:_MAX_VALUE_CHARS], _number(reference)))


def read_acknowledgements(standard: Standard, body: bytes) -> Iterator[Acknowledgement]:
    """Yields the acknowledgements in a body, and skips its other messages. Raises MessageError for one that is
    incomplete."""
    for unit in _read(standard, body):
        if unit.level is standard.message and not _is_content(unit):
            for fault in (fault for fault in unit.faults if fault.kind == "cut"):
                raise fault.error()
            yield _acknowledgement(standard, unit)


def _acknowledgement(standard: Standard, unit: Unit) -> Acknowledgement:
    kind = unit.fields["type"]
    head = unit.envelopes[0].fields
    result = ack_result({"type": kind, "segments": unit.segments})
    we = party(standard, head, "recipient")
    partner = party(standard, head, "sender")
    first = next((segment for segment in unit.segments if segment[0] in ("AK1", "UCI")), [""])
    level = "group" if kind in ("997", "999") else "interchange"
    name = f"group {component_at(first, 1)}" if level == "group" else level
    title = f"{kind} of {partner[:_MAX_VALUE_CHARS]} for {level} {_number(result[level])}"
    if first[0] == "UCI" and not {component_at(first, 2), component_at(first, 3)} <= {we, partner, ""}:
        name, title = "other parties", f"{title} between other parties"
    identity = [*(item.fields for item in (*unit.envelopes, unit)), unit.segments]
    return Acknowledgement(
        id=sha256(repr(identity).encode()).hexdigest()[:16],
        key=_key(we, partner, name, result[level]),
        title=title,
        refusal=_refusal(kind, result),
    )


def _refusal(kind: str, result: Mapping[str, Any]) -> str:
    """The reason of a refusal, also of a partial one; "" when nothing is refused."""
    refused = [item for item in result["messages"] if item["state"] == "rejected"]
    if result["state"] in ("accepted", "received") and not refused:
        return ""
    named = [f"message {item['reference']}: {', '.join(item['errors']) or 'rejected'}" for item in refused[:_MAX_NAMED]]
    verdict = "rejects it" if result["state"] == "rejected" else "rejects a part"
    return "; ".join([f"the {kind} {verdict}", *result["errors"], *named])


class Reconcile:
    """The target `reconcile`: records a partner's acknowledgements against the interchanges that were sent.

    Rejects a body with an acknowledgement for nothing that was sent, after recording the others.
    """

    def __init__(self, standard: Standard, context: Context) -> None:
        self._standard = standard
        self._context = context

    async def deliver(self, delivery: Delivery) -> Receipt | None:
        body = await delivery.body()
        try:
            answers = await asyncio.to_thread(lambda: list(read_acknowledgements(self._standard, body)))
        except MessageError as error:
            raise Rejected(f"the acknowledgements cannot be read: {error}", code="D801") from error
        if not answers or delivery.probe:
            return Receipt(note="no acknowledgement")
        if unknown := await self._context.record_acknowledgements(answers):
            text = (
                f"the partner answers {', '.join(unknown[:_MAX_NAMED])}, "
                "but no target with acknowledged_within has sent that"
            )
            raise Rejected(text, code="D802")
        return Receipt(note=", ".join(item.title for item in answers[:_MAX_NAMED]))
