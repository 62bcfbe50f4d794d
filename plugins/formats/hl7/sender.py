"""The sending side of HL7: prepares the message and interprets the acknowledgements. No I/O."""

from __future__ import annotations

from typing import Final, Literal

from esb_plugins.formats.hl7.acknowledgements import Acknowledgement
from esb_plugins.formats.hl7.blocks import read_blocks
from esb_plugins.formats.hl7.headers import Header, control_id_of, with_carriage_returns

from esb import DecodeError, Duration, MaybeSent, PoolOptions, Receipt, Rejected, Reply, Unavailable

MAX_FOREIGN_ANSWERS: Final = 100


class SenderOptions(PoolOptions, frozen=True, kw_only=True):
    """The options of a sender."""

    control_id: Literal["message", "delivery"] = "message"
    """Whether MSH-10 stays as it is, or is made of the delivery id."""
    later: tuple[Literal["AE", "AR", "CE", "CR"], ...] = ("AR", "CE")
    """The codes after which the delivery is tried again."""
    result_wait: Duration = Duration(2)
    """How long the acknowledgement of the application may take after a CA."""


class Sender:
    """Follows the answers to one `message`. `receipt` is set when the peer has accepted it, and `awaits_answer` while
    another answer is due. Raises Rejected for a body that is not one HL7 message."""

    def __init__(self, body: bytes, delivery_id: str, options: SenderOptions) -> None:
        self.receipt: Receipt | None = None
        self.awaits_answer = True
        self._options = options
        self._foreign = 0
        try:
            header = Header.read(body)
        except DecodeError as error:
            raise Rejected(f'it cannot be sent: {error}; add write = "hl7"') from None
        block, *others = read_blocks([body], len(body))
        if others:
            raise Rejected('it cannot be sent: one acknowledgement is for one message; add split = "body.messages"')
        if options.control_id == "delivery" or not header.field(10).strip():
            header = header.with_field(10, control_id_of(delivery_id))
        if header.is_enhanced and not (header.asks_for(15, success=True) or header.asks_for(16, success=True)):
            # without an acknowledgement the arrival of the message would be unknown
            header = header.with_field(15, "AL")
        self._header = header
        self._control_id = header.separators.unescape(header.field(10)).strip()
        self.message = bytes(header) + b"\r" + with_carriage_returns(block).partition(b"\r")[2]

    def read(self, answer: bytes) -> None:
        """Takes an answer. One for another message is skipped. Raises Rejected, Unavailable or MaybeSent."""
        try:
            found = Acknowledgement.read(answer)
        except DecodeError as error:
            raise MaybeSent(f"the answer is no acknowledgement: {error}", evidence=answer) from None
        # A peer that could not read the message refuses it without a control id.
        if found.control_id != self._control_id and (found.control_id or found.is_positive):
            self._foreign += 1
            if self._foreign >= MAX_FOREIGN_ANSWERS:
                raise MaybeSent("the peer answers other messages only", evidence=answer)
        elif found.is_positive:
            self.receipt = Receipt(note=found.reason, reply=Reply(body=answer, media_type=Header.MEDIA_TYPE))
            self.awaits_answer = found.code == "CA" and self._header.field(16) in ("AL", "ER", "SU")
        elif found.code in self._options.later and not found.blames_message:
            raise Unavailable(found.reason, evidence=answer)
        else:
            raise Rejected(found.reason, evidence=answer, answer_type=Header.MEDIA_TYPE)
