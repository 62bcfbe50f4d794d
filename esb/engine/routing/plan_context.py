"""The state of planning one message: its results so far, the decisions that are stored with it, and its listener."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.waivers import Waiver
from esb.engine.routing.compiled_route import CompiledChoice, CompiledRoute, CompiledStep
from esb.engine.routing.content_router import RoutingDecision
from esb.engine.routing.guesses.doubts import Doubt, add_doubt
from esb.engine.routing.planning_outcome import PlanningOutcome
from esb.engine.store.records import BusinessKeys, MessageState, NewBody, NewDelivery, NewMessage, Turn
from esb.errors import Problem
from esb.message.csv.joined_rows import PartRows
from esb.message.guesses import Guess
from esb.message.lookup_log import LookupTimes, UsedRow
from esb.message.message import Message, MessageScope
from esb.message.xml.xml_losses import Losses
from esb.plugin.remote_steps import Answer
from esb.plugin.sources import Version

CASE_STEP = "case "
"""Followed by the name of a case, it is the `step` of a message for which the condition of that case has failed."""


class DecisionLog(Struct, omit_defaults=True):
    """The decisions of planning, as they are stored with a message."""

    cases: tuple[str, ...] = ()
    """The names of the true cases."""
    missing: Mapping[str, str] = {}
    """The cases that were false because of a missing field, with that field."""
    notes: tuple[str, ...] = ()
    """Findings that did not end the message."""
    errors: tuple[Problem, ...] = ()
    step: str = ""
    """The step where planning ended."""
    own_reason: str = ""
    """The reason that the configuration gives for that end, such as the `drop` of a case."""
    part: tuple[int, int | None, bool, int | None] | None = None
    """The position of a part in its split message: index, count, last, line."""
    carry: bytes = b""
    """The values that a part carries from its split message."""
    carries: tuple[bytes, ...] = ()
    """In a part of many rows whose `carry` differs: that of each row, or b"" if it is that of the row before."""
    raw_json: bool = False
    """The part is stored as JSON, and `format` is the format that the split message was read as."""
    format: str = ""
    leaves: bytes = b""
    """A bit for each part of a condition, set when it was true, the lowest first."""
    after: str = ""
    """The step that made an aggregated message."""
    copy_for: str = ""
    """The target of a tapped copy that has failed. `format` is that of its tree, if it had one."""
    copied_part: tuple[int, int | None, bool, int | None] | None = None
    """The `part` of the message of which that copy was made."""
    marks: tuple[str, str] = ("", "")
    """The decimal marks of the file that a body in JSON was made of."""
    types: tuple[bytes, bytes] = (b"", b"")
    """The encoded types of a body in JSON, and those of `carry`."""
    rows: PartRows | None = None
    """The rows of a part that has several. `part` is the position of the first."""
    keys_of_parts: tuple[str, ...] = ()
    """The route's business keys for which the whole message has no value. Each of its parts computes them."""
    known_to: tuple[str, ...] = ()
    """The steps that remember this message, as `resequence` does its number. After a release it is no duplicate
    there."""
    held_in: str | None = None
    """For a message of an older esb, whose `known_to` may lack a step: the `step` that it had at the upgrade."""
    doubts: tuple[Doubt, ...] = ()
    """The guesses that may hold the message."""
    may_be_right: bool = False
    """It is parked because esb cannot tell whether to send it, so only a person may discard it."""
    xml_losses: Losses = ()
    """The possible losses of its trees that were XML, and are stored as JSON."""
    lookups: LookupTimes = {}
    """The times of the rows that it has used from each SQL lookup."""
    lookup_rows: dict[str, UsedRow] = {}
    """These rows, by step, lookup and key. They are stored only for a message whose steps will run again."""

    def with_same_lookups(self) -> DecisionLog:
        """Returns an empty log that shares the record of SQL lookups with this log."""
        return DecisionLog(lookups=self.lookups, lookup_rows=self.lookup_rows)

    def keep_doubt(self, guess: Guess) -> None:
        """Records a guess that may hold the message. Call it while the guess is made."""
        if guess.is_notice:
            self.doubts = add_doubt(self.doubts, Doubt.of(guess))


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(DecisionLog).decode


def encode_decisions(decisions: DecisionLog) -> bytes:
    """Encodes the decisions of a message for the store."""
    return _encode(decisions)


def decode_decisions(trace: bytes) -> DecisionLog:
    """Decodes the stored decisions of a message, which may have none."""
    return _decode(trace) if trace else DecisionLog()


def decisions_to_show(trace: bytes) -> DecisionLog:
    """Decodes the stored decisions of a message for display. Damaged ones count as none.

    A message is held because of such damage, and an operator must still be able to see it.
    """
    try:
        return decode_decisions(trace)
    except msgspec.DecodeError:
        return DecisionLog()


def with_first_notes(trace: bytes, notes: Sequence[str]) -> bytes:
    """Adds notes to encoded decisions, before the notes that they have."""
    decisions = decode_decisions(trace)
    decisions.notes = (*notes, *decisions.notes)
    return _encode(decisions)


def with_lookups_of(trace: bytes, later: DecisionLog) -> bytes:
    """Replaces the record of SQL lookups in an encoded decision log with that of a later log."""
    return _encode(replace(decode_decisions(trace), lookups=later.lookups, lookup_rows=later.lookup_rows))


def with_known_to(trace: bytes, steps: Sequence[str], held_in: str | None = None) -> bytes:
    """Records in an encoded decision log that these stateful steps have already seen the message (`known_to`), so that
    they do not take it for its own duplicate after a release. It also sets `held_in` if that is given.
    """
    decisions = decode_decisions(trace)
    decisions.known_to = tuple(dict.fromkeys((*decisions.known_to, *steps)))
    if held_in is not None:
        decisions.held_in = held_in
    return _encode(decisions)


def as_maybe_right(trace: bytes) -> bytes:
    """Marks in an encoded decision log that only a person may discard the parked message (`may_be_right`)."""
    return _encode(replace(decode_decisions(trace), may_be_right=True))


class DecisionEncoder:
    """Encodes the decision logs of one route. Frequent ones are encoded once and cached."""

    def __init__(self) -> None:
        self._usual: dict[RoutingDecision | None, bytes] = {None: _encode(DecisionLog())}

    def encode(self, context: PlanContext, state: MessageState, stage: str) -> bytes:
        """The encoded decisions of a message that ended planning in this state, or waits at this stage."""
        decisions = context.decisions
        routed = context.routed
        is_special = decisions.notes or decisions.part or decisions.after or decisions.errors or decisions.doubts
        if state == "open" and not is_special and not decisions.lookups and not decisions.keys_of_parts:
            cached = self._usual.get(routed)
            if cached is not None:
                return cached
            if routed is not None and routed.usual:
                encoded = _encode(DecisionLog(cases=decisions.cases, leaves=decisions.leaves))
                self._usual[routed] = encoded
                return encoded
        if state in ("open", "done"):
            decisions.step = ""
        if decisions.lookup_rows and not stage and context.turn is None:
            return _encode(replace(decisions, lookup_rows={}))
        return _encode(decisions)


class PlanListener:
    """Receives the events of planning one message. The default ignores them; `esb explain` writes them down."""

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        """Called after each step. `after` is its result or error, or None if its `if` was false."""

    def on_waived(self, step: CompiledStep, waivers: Sequence[Waiver]) -> None:
        """Called when the message has broken only contract rules that an operator has waived for it."""

    def on_stopped(self, step: CompiledStep, message: Message) -> None:
        """Called when planning has stopped in front of a staged step, which runs after the commit."""

    def on_turn(self, message: Message, text: str, key: str) -> None:
        """Called when the route's `order_by`, which has this text, has given the message a key."""

    def on_cases(self, route: CompiledRoute, scope: MessageScope, taken: Sequence[int]) -> None:
        """Called after the cases were evaluated. `taken` are the indexes of the true ones."""

    def on_case_failed(self, route: CompiledRoute, scope: MessageScope, failed: int) -> None:
        """Called when a case could not be evaluated, which has ended the message."""

    def on_choice(self, choice: CompiledChoice, scope: MessageScope, names: Sequence[str]) -> None:
        """Called when the message has chosen these of its allowed targets."""

    def on_delivery(self, message: Message, delivery: NewDelivery) -> None:
        """Called after a delivery was planned."""


PartPosition = tuple[str | None, int | None, bool]
"""The id of the split message, the index of the part, and whether it is the last one."""
NO_POSITION: PartPosition = (None, None, False)


class RecipientFailure(Struct, frozen=True):
    """The reason why one of several recipients gets nothing."""

    ending: PlanningOutcome
    is_plain: bool
    """Whether the item of `to` is a single name without steps."""


class PlanContext(Struct):
    """The state of planning one message."""

    decisions: DecisionLog
    original: bytes
    """The body as stored."""
    headers: Mapping[str, str]
    """The headers as stored."""
    listener: PlanListener | None = None
    first_step: int = 0
    """The step where planning began; later than 0 for a message that continues after a staged step."""
    can_reject: bool = False
    """The sender waits and gets an error; otherwise a rejected message is quarantined."""
    position: PartPosition = NO_POSITION
    """The position of a part in its split message."""
    deliveries: list[NewDelivery] = []
    handed_over: list[NewMessage] = []
    """Messages made for other routes and topics."""
    copies: list[Message] = []
    """Messages that steps send aside."""
    reply: Answer | None = None
    """The reply of the first step that gives one."""
    encoded_bodies: dict[int, tuple[Any, NewBody | None, str]] = {}
    """A cache, by the id of the body."""
    counters: dict[str, int] = {}
    """The number of deliveries so far, by recipient."""
    routed: RoutingDecision | None = None
    """The result of the cases, once they are evaluated."""
    failed_recipients: dict[str, RecipientFailure] = {}
    """Recipients that get nothing, by name."""
    keys: BusinessKeys = {}
    """The business keys, as far as they are known."""
    failed_message: Message | None = None
    """The input of the step or the case that has failed last."""
    version: Version | None = None
    """The version that the first check of several versions has found."""
    turn: Turn | None = None
    """The turn for which the message waits, in a route with `order_by`."""

    def note_version(self, version: Version) -> None:
        """Records the version of a contract that a check has found, unless an earlier check has found one."""
        self.version = self.version or version
