"""The sending side of HL7: prepares the message and interprets the acknowledgements. No I/O."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Literal

from esb_plugins.formats.hl7.acknowledgements import Hl7Acknowledgement, split_answers
from esb_plugins.formats.hl7.blocks import read_blocks
from esb_plugins.formats.hl7.headers import Header, control_id_of, is_usual_message, with_carriage_returns

from esb import (
    DecodeError,
    Duration,
    MaybeSent,
    PoolOptions,
    Receipt,
    Rejected,
    Reply,
    Unavailable,
    quoted,
)

MAX_FOREIGN_ANSWERS: Final = 100
MAX_HISTORY: Final = 1000
"""The messages of a connection whose late answers are recognised."""
RESULT_WAIT_S: Final = 2.0
MIN_RESULT_WAIT_S: Final = 0.01
_MSA: Final = re.compile(r"MSA([^\w\s])([AC][AER])\b\1?((?:(?!\1)[^\r\n]){0,200})")
"""The field separator, MSA-1 and MSA-2."""


class SenderOptions(PoolOptions, frozen=True, kw_only=True):
    """The options of a target that sends HL7 messages and waits for their acknowledgements."""

    control_id: Literal["message", "delivery"] = "message"
    """Whether MSH-10 stays as it is, or is made of the delivery id."""
    later: tuple[Literal["AE", "AR", "CE", "CR"], ...] = ("AR", "CE")
    """The codes after which the delivery is tried again."""
    result_wait: Duration | None = None
    """How long the acknowledgement of the application may take after a CA; see `ResultWait` for the default."""
    match_id: bool = True
    """Whether MSA-2 must be the MSH-10 of the message. Otherwise a connection may carry only one message."""


class History:
    """Remembers the messages that one connection has sent, to recognise late acknowledgements. `on_result` is called
    for each late result: with the description of a refusal, or with "".
    """

    def __init__(self, on_result: Callable[[str], None]) -> None:
        self.may_get_result = False
        self._on_result = on_result
        self._sent: dict[str, tuple[str, str]] = {}

    def __contains__(self, control_id: str) -> bool:
        return control_id in self._sent

    def add(self, control_id: str, delivery_id: str, code: str) -> None:
        """Adds a message with the code of its last answer."""
        self._sent[control_id] = delivery_id, code
        self.may_get_result |= code == "CA"
        if len(self._sent) > MAX_HISTORY:
            del self._sent[next(iter(self._sent))]

    def read(self, answer: bytes) -> None:
        """Processes the acknowledgements that arrived while no message was in flight."""
        if not answer:
            return
        for piece in split_answers(answer):
            with suppress(DecodeError):
                self.take(Hl7Acknowledgement.read(piece))

    def take(self, found: Hl7Acknowledgement) -> None:
        """Processes an acknowledgement of an earlier message, and reports it if it is that message's late result."""
        delivery_id, code = self._sent.get(found.control_id, ("an earlier delivery", "CA" if self._sent else ""))
        if not found.is_positive and code in ("AA", "CA"):
            refusal = Rejected(f"{delivery_id} counts as delivered, but the receiver now answers {found.code}")
            self._on_result(str(refusal.quoting(found.words, is_cause=False)))
        elif (code, found.code) == ("CA", "AA"):
            self._on_result("")


class Sender:
    """Prepares one HL7 message for sending, and interprets its acknowledgements.

    `message` has the bytes to send. `receipt` is set when the peer has accepted it. `code` is that of its last answer,
    and `skipped` describes the last answer to another message. Raises Rejected for a body that is not one HL7 message.
    """

    def __init__(self, body: bytes, delivery_id: str, options: SenderOptions) -> None:
        self.receipt: Receipt | None = None
        self.code = self.skipped = ""
        self._options = options
        self._foreign = 0
        try:
            header = given = Header.read(body)
        except DecodeError as error:
            raise Rejected(f'it cannot be sent: {error}. Add write = "hl7"') from None
        if options.control_id == "delivery" or not header.fields[10].strip():
            header = header.with_field(10, control_id_of(delivery_id))
        if header.is_enhanced and not (header.asks_for(15, success=True) or header.asks_for(16, success=True)):
            # without an acknowledgement the arrival of the message would be unknown
            header = header.with_field(15, "AL")
        self.header = header
        self.control_id = header.separators.unescape(header.fields[10]).strip()
        self.message = body if is_usual_message(body) else _one_message(body)
        if header is not given:
            self.message = bytes(header) + self.message[self.message.index(b"\r") :]

    def read(self, answer: bytes, history: History) -> None:
        """Processes the acknowledgements in an answer. One for another message goes to `history`. Raises Rejected,
        Unavailable or MaybeSent.
        """
        for piece in split_answers(answer):
            try:
                found = Hl7Acknowledgement.read(piece)
            except DecodeError as error:
                if self.receipt is None:
                    came = quoted(piece[:400].decode("utf-8", "backslashreplace"))
                    text = f"the answer is no acknowledgement: {error}: {came}"
                    raise MaybeSent(text, evidence=piece, is_answered=self._reports_success(piece)) from None
                self.code = "AA"  # the peer has stored the message, and its result cannot be read
            else:
                self._read_one(found, piece, history)

    def _reports_success(self, answer: bytes) -> bool:
        """Whether an answer that cannot be read has only positive MSA, and one that names no other message."""
        found = _MSA.findall(answer.decode("latin-1"))
        is_ours = any(name.strip() in ("", self.control_id) or not self._options.match_id for _, _, name in found)
        return is_ours and all(code in ("AA", "CA") for _, code, _ in found)

    def _read_one(self, found: Hl7Acknowledgement, answer: bytes, history: History) -> None:
        # A peer that could not read the message refuses it without a control id.
        is_unread = not (found.control_id or found.is_positive or history.may_get_result)
        if found.control_id != self.control_id and self._options.match_id and not is_unread:
            self._skip(found, answer, history)
            return
        self.code = found.code
        if found.is_positive:
            self.receipt = Receipt(note=found.reason, reply=Reply(body=answer, media_type=Header.MEDIA_TYPE))
        elif found.code in self._options.later and not found.blames_message:
            raise Unavailable(found.code, evidence=answer).quoting(found.words, is_cause=False)
        else:
            refusal = Rejected(found.code, evidence=answer, answer_type=Header.MEDIA_TYPE)
            raise refusal.quoting(found.words, is_cause=False)

    def _skip(self, found: Hl7Acknowledgement, answer: bytes, history: History) -> None:
        history.take(found)
        if found.control_id not in history:
            other = f"another MSA-2, {quoted(found.control_id, 40)}" if found.control_id else "an empty MSA-2"
            self.skipped = f"skipped {found.code} with {other}. For such a receiver write match_id = false"
            self._foreign += 1
        if self._foreign >= MAX_FOREIGN_ANSWERS:
            raise MaybeSent(f"the peer answers other messages only: {self.skipped}", evidence=answer)


def _one_message(body: bytes) -> bytes:
    block, *others = read_blocks([body], len(body))
    if others:
        raise Rejected(
            "it cannot be sent: the body has several messages, "
            'but one acknowledgement is for one message. Add split = "body.messages"'
        )
    return with_carriage_returns(block)


class ResultWait:
    """Decides how long to wait for the application's acknowledgement (the result) after a commit accept (CA).

    `sends_results` says whether the last wait has brought one. A receiver that is silent after a success would limit a
    feed to one message for each wait. So without `result_wait` the time that a message has spent in esb counts as
    waited, unless the receiver has just sent a result.
    """

    def __init__(self, options: SenderOptions, timeout: float) -> None:
        self.sends_results: bool | None = None
        self._options = options
        self._seconds = min(RESULT_WAIT_S if options.result_wait is None else options.result_wait, timeout / 2)

    def seconds(self, sender: Sender, age: float) -> float:
        """The wait for a message that was accepted `age` seconds ago; 0 when no result is expected."""
        asks = sender.header.field(16)
        may_come = asks != "NE" and (self.sends_results or not self._options.match_id)
        if asks not in ("AL", "ER", "SU") and not may_come:
            return 0.0
        is_likely = asks != "ER" if self.sends_results is None else self.sends_results
        if is_likely or self._options.result_wait is not None:
            return self._seconds
        return min(self._seconds, max(self._seconds - age, MIN_RESULT_WAIT_S))
