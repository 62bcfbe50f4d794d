"""The step `acknowledge`: answers an interchange with CONTRL, or with TA1 and 997 or 999.

The acknowledgement matches a split of the same bytes: a message that is faulty or breaks its contract is rejected
alone, and a faulty group or interchange rejects the whole body. The codes are from data elements 0085 (EDIFACT) and
716, 718 and I18 (X12).
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from functools import partial
from typing import Any, Final

from esb_plugins.formats.edi.codec import message_tree
from esb_plugins.formats.edi.options import AcknowledgeOptions, CodecOptions
from esb_plugins.formats.edi.paths import make_reference
from esb_plugins.formats.edi.reader import Unit, read_units
from esb_plugins.formats.edi.rejections import contrl_code_without_place, describe_findings
from esb_plugins.formats.edi.scanner import Fault
from esb_plugins.formats.edi.separators import Segment
from esb_plugins.formats.edi.standards import ACKNOWLEDGEMENTS, EDIFACT, UNCOUNTED, X12
from esb_plugins.formats.edi.writer import write_tree
from esb_plugins.formats.marked_text import narrowed

from esb import Dropped, Invalid, Message, Problem, Text, shown, with_charset

_CONTRL_CODES: Final = {"count": "29", "reference": "28", "end": "13", "cut": "13", "letter": "21", "syntax": "18"}
_MESSAGE_CODES: Final = frozendict({"cut": "2", "reference": "3", "count": "4", "letter": "5", "syntax": "5"})
_SEGMENTS_IN_ERROR: Final = "5"
_GROUP_CODES: Final = frozendict({"end": "3", "reference": "4", "count": "5"})
_INTERCHANGE_CODES: Final = frozendict({"reference": "001", "count": "021", "end": "023", "cut": "023"})
_COPIED: Final = ("syntax", "version", "standard", "test", "usage", "decimal_mark", "1.3", "1.4", "1.5")
_VERSION_999: Final = "005010X231A1"


class Acknowledge:
    """The step `acknowledge`: replaces an EDI interchange by its acknowledgement.

    Raises DecodeError for a body without a head to answer to, Invalid for an interchange of another than the `sender`,
    and Dropped for a body that is an acknowledgement. `contracts` are those of the types of messages.
    """

    def __init__(
        self,
        options: AcknowledgeOptions,
        zone: tzinfo = UTC,
        contracts: Mapping[str, Any] | None = None,
        sender: Text | None = None,
    ) -> None:
        self._contracts = contracts or {}
        self._sender = sender
        self._options = options
        self._zone = zone
        self._standard = EDIFACT if options.kind == "contrl" else X12

    def apply(self, message: Message) -> Sequence[Message]:
        body = message.body if type(message.body) is bytes and message.tree is None else message.raw
        findings = _Findings(body, self._options, partial(self._find_breaches, message))
        self._require_sender(message, findings.inner[None])
        now = datetime.fromtimestamp(message.accepted_at, UTC)
        answers = []
        for number, interchange in enumerate(findings.inner[None]):
            hashed = make_reference(f"{message.uid} {number}", self._standard.reference_digits)
            reference = UNCOUNTED if self._options.counter else hashed
            head = {**_answer_head(interchange.fields), "date": now, "reference": reference}
            made = _contrl(interchange, findings) if self._standard is EDIFACT else _x12(interchange, findings)
            if items := [{**item, "interchange": head} for item in made]:
                options = CodecOptions(encoding=self._options.encoding)
                answers.append(
                    write_tree({"messages": items}, self._standard, options, interchange.head.style, self._zone)
                )
        if not answers:
            raise Dropped("an acknowledgement is not acknowledged")
        fields = {"format": "", "codec": None, "memory": None, "tree": None, "changed": True}
        media_type = with_charset(self._standard.media_type, self._options.encoding)
        return (message.with_(body=b"".join(answers), media_type=media_type, **fields),)

    def _find_breaches(self, message: Message, unit: Unit) -> list[Problem]:
        """Returns the findings of its contract that stop an EDI message, as the step `check` has them after a split."""
        contract = self._contracts.get(unit.fields["type"])
        if contract is None:
            return []
        part = message.with_(body=message_tree(unit), format=self._standard.name, codec=None, tree=None, types=None)
        return [item for item in contract.check(part, False) if item.severity not in ("note", "warn")]

    def _require_sender(self, message: Message, interchanges: Sequence[Unit]) -> None:
        """Refuses another sender's ID, because the answer would use up a control number of that partner."""
        if self._sender is None:
            return
        expected = str(self._sender.fill(message))
        for interchange in interchanges:
            found = interchange.fields["sender"]
            if found != expected:
                text = f"{interchange.title} names the sender {shown(found)}, not {shown(expected)}"
                raise Invalid(text, code="M731", place="body.interchange.sender")


class _Findings:
    """The interchanges, groups and messages of a body with their faults, but without their segments.

    `inner` has them by the unit that they are in. `breaches` has the findings of contracts, for messages with valid
    syntax.
    """

    def __init__(self, body: bytes, options: AcknowledgeOptions, check: Callable[[Unit], list[Problem]]) -> None:
        standard = EDIFACT if options.kind == "contrl" else X12
        self.options = options
        self.inner: defaultdict[Unit | None, list[Unit]] = defaultdict(list)
        self.is_refused = False
        self.breaches: dict[Unit, list[Problem]] = {}
        for unit in read_units([narrowed(body)], standard, options):
            if unit.level is standard.message and not self.faults(unit):
                self.breaches[unit] = check(unit)
            unit.segments = []
            unit.raw = []
            self.inner[unit.parent].append(unit)
            self.is_refused = self.is_refused or (unit.level is not standard.message and bool(self.faults(unit)))

    def faults(self, unit: Unit) -> list[Fault]:
        return unit.refusals(self.options)

    def is_answer(self, unit: Unit) -> bool:
        """Whether an interchange, a group or a message consists only of acknowledgements.

        They get no answer, or two partners would answer each other endlessly.
        """
        if unit.level.name == "message":
            return unit.fields["type"] in ACKNOWLEDGEMENTS
        return bool(self.inner[unit]) and all(map(self.is_answer, self.inner[unit]))


def _answer_head(head: Mapping[str, str]) -> dict[str, str]:
    """Returns the fields of an EDI envelope header for its acknowledgement, with sender and recipient exchanged."""
    pairs = [("sender", "recipient"), ("sender_qualifier", "recipient_qualifier"), ("2.3", "3.3"), ("2.4", "3.4")]
    swapped = {to: head[of] for pair in pairs for of, to in (pair, pair[::-1]) if of in head}
    return {name: head[name] for name in _COPIED if name in head} | swapped


def _contrl(interchange: Unit, findings: _Findings) -> Iterator[dict[str, Any]]:
    if not findings.is_answer(interchange):
        version, release = ("4", "1") if interchange.fields["version"] >= "4" else ("D", "3")
        segments = list(_contrl_segments(interchange, findings))
        yield {"type": "CONTRL", "version": version, "release": release, "segments": segments}


def _contrl_segments(unit: Unit, findings: _Findings) -> Iterator[Segment]:
    """Yields the UCI, UCF or UCM that accepts or rejects a unit, and then those of its inner units.

    A rejection covers everything in the unit, so nothing follows it.
    """
    faults = findings.faults(unit)
    head = unit.head.segment
    tag, subject = ("UCM", head[2:3]) if unit.level is EDIFACT.message else ("UCF" if unit.parent else "UCI", head[2:4])
    named = [tag, unit.fields["reference"], *subject, *[""] * ((1 if tag == "UCM" else 2) - len(subject))]
    if faults or findings.is_refused:
        faults = faults or [fault for item in findings.inner[unit] if item.inner for fault in findings.faults(item)]
        where = faults[0].tag if faults and faults[0].tag in (unit.level.head, unit.level.foot) else ""
        yield [*named, "4", _CONTRL_CODES[faults[0].kind] if faults else "18", where]
        return
    if breaches := findings.breaches.get(unit):
        notes = list(describe_findings(breaches, "contrl"))
        yield [*named, "4", "" if notes else contrl_code_without_place(breaches)]
        yield from notes
        return
    yield [*named, "7"]
    for item in findings.inner[unit]:
        yield from _contrl_segments(item, findings)


def _x12(interchange: Unit, findings: _Findings) -> Iterator[dict[str, Any]]:
    """Yields the acknowledgements of an X12 interchange: a TA1 for a faulty one or on request, and a 997 or 999 for
    each group of a valid one.
    """
    head = interchange.fields
    faults = findings.faults(interchange)
    groups = [unit for unit in findings.inner[interchange] if not findings.is_answer(unit)]
    if findings.is_answer(interchange):
        return
    if faults or head["ack_requested"] == "1" or not groups:
        verdict = ["R", _INTERCHANGE_CODES.get(faults[0].kind, "024")] if faults else ["A", "000"]
        yield {"type": "TA1", "segments": [["TA1", head["reference"], head["date"], head["time"], *verdict]]}
    if faults:
        return
    kind = findings.options.kind
    for group in groups:
        version = _VERSION_999 if kind == "999" else group.fields["version"][:6]
        answer = {"sender": group.fields["recipient"], "recipient": group.fields["sender"], "version": version}
        segments = list(_group_segments(group, findings))
        yield {"type": kind, "version": version if kind == "999" else "", "group": answer, "segments": segments}


def _group_segments(group: Unit, findings: _Findings) -> Iterator[Segment]:
    is_999 = findings.options.kind == "999"
    messages = findings.inner[group]
    yield ["AK1", group.fields["type"], group.fields["reference"], group.fields["version"] if is_999 else ""]
    accepted = 0
    answered = () if findings.is_refused else messages
    for message in answered:
        breaches = findings.breaches.get(message, [])
        codes = sorted({_MESSAGE_CODES[fault.kind] for fault in findings.faults(message)})
        codes += [_SEGMENTS_IN_ERROR] if breaches else []
        accepted += not codes
        yield ["AK2", message.fields["type"], message.fields["reference"], message.fields["version"] if is_999 else ""]
        yield from describe_findings(breaches, findings.options.kind)
        yield ["IK5" if is_999 else "AK5", "R" if codes else "A", *codes]
    verdict = "A" if accepted == len(messages) and not findings.is_refused else "P" if accepted else "R"
    codes = sorted({_GROUP_CODES[fault.kind] for fault in findings.faults(group) if fault.kind in _GROUP_CODES})
    yield ["AK9", verdict, group.stated if group.stated.isdigit() else len(messages), len(messages), accepted, *codes]
