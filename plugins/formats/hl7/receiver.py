"""The receiving side of HL7: decides which messages are stored and which acknowledgements are sent. No I/O."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from hashlib import sha256
from typing import Final, Literal

import msgspec
from esb_plugins.formats.hl7 import Hl7Codec, Options
from esb_plugins.formats.hl7.acknowledgements import Hl7Acknowledgement, acknowledge
from esb_plugins.formats.hl7.headers import Header, without_send_time

from esb import (
    Accepted,
    BrokenFrame,
    Context,
    DecodeError,
    Incoming,
    MessageError,
    PortOptions,
    Problem,
    Refusal,
    Reply,
    StoreError,
)

_QUESTIONS: Final = ("Q", "NM", "VXQ")
"""The beginnings of the types of queries and of network checks. An equal one needs a new response."""


class ReceiverOptions(PortOptions, frozen=True, kw_only=True):
    """The options of a source that receives HL7 messages and acknowledges them."""

    mode: Literal["as asked", "original"] = "as asked"
    """Whether MSH-15 and MSH-16 choose the acknowledgements, or each message gets exactly one."""
    repeats: Literal["recognise", "accept"] = "recognise"
    """The handling of a message that comes again with the same MSH-10 and the same content."""


class _Failure(msgspec.Struct):
    """The JSON body of a reply in which the bus reports a failed or still open message."""

    id: str = ""
    state: str = ""
    code: str = "D460"
    detail: str = ""


class Receiver:
    """Handles one received HL7 message: builds it for the bus, and acknowledges it. `send` is called with each
    acknowledgement.
    """

    def __init__(
        self, message: bytes, options: ReceiverOptions, context: Context, send: Callable[[bytes], None]
    ) -> None:
        self._message = message
        self._options = options
        self._clock = context.clock
        self._relays = (context.reply or "").startswith("from:")
        self._has_own_reply = (context.reply or "").startswith("from:route:")
        self._send = send
        self._header = Header()
        self._is_enhanced = self._is_stored = self._owes_commit = False

    def incoming(self, peer: str, *, as_new: bool = False) -> Incoming:
        """Builds the `Incoming` that the source passes to `accept`. With `as_new` it never counts as a duplicate.
        Raises DecodeError when the message has no MSH.
        """
        header = self._read_header()
        fields = header.fields
        component = header.separators.component
        readable = header.readable
        kind, event = header.components(9)[:2]
        about = {
            "type": readable(kind[:200]),
            "event": readable(event[:200]),
            "control_id": readable(fields[10][:200]),
            "application": readable(fields[3].partition(component)[0][:200]),
            "facility": readable(fields[4].partition(component)[0][:200]),
            "peer": peer,
        }
        # Control ids restart, and several senders use the same ones: only equal content is the same message.
        content = self._message if kind.startswith(_QUESTIONS) else without_send_time(self._message)
        has_id = fields[10] and self._options.repeats == "recognise" and not as_new
        return Incoming(
            body=self._message,
            about=about,
            once=_name_content(about["control_id"], content) if has_id else None,
            exact_once=_name_content(about["control_id"], self._message) if has_id else None,
            media_type=Header.MEDIA_TYPE,
            can_reject=self._accepts_error_acks,
            on_stored=self._on_stored,
        )

    def _read_header(self) -> Header:
        self._header = Header.read(self._message)
        self._is_enhanced = self._header.is_enhanced and self._options.mode == "as asked"
        return self._header

    @property
    def _accepts_error_acks(self) -> bool:
        return self._asks_for(15, success=False) or self._asks_for(16, success=False)

    def _asks_for(self, number: int, *, success: bool) -> bool:
        """Whether the sender wants the acknowledgement of MSH-`number` (15 or 16) after a success, or after a failure.
        The original mode has only the acknowledgement of the application, MSH-16.
        """
        return self._header.asks_for(number, success=success) if self._is_enhanced else number == 16

    def _on_stored(self) -> None:
        if self._asks_for(15, success=True) and not self._is_stored:
            # A sender that gets only this answer may get the route's own.
            self._owes_commit = self._has_own_reply and not self._asks_for(16, success=True)
            if not self._owes_commit:
                self._acknowledge("CA")
        self._is_stored = True

    def has_expired(self, accepted: Accepted) -> bool:
        """Whether the delivery expired when its sender stopped waiting. The message is then delivered only if it is
        sent again."""
        failure = _failure(accepted.reply or Reply()) if self._relays else _Failure()
        return (failure.id, failure.state) == (accepted.id, "expired")

    def confirm(self, accepted: Accepted) -> str:
        """Answers a stored message with the result that its route has waited for. Returns why the route's own reply
        was not sent, or ""."""
        reply = accepted.reply
        if reply is None:
            self._send_result("AA")
            return ""
        try:
            answer = Hl7Acknowledgement.read(_as_hl7(reply.body) if self._has_own_reply else reply.body)
        except MessageError as error:
            code, problems = _result(reply, accepted.id)
            self._send_result("AR" if self.has_expired(accepted) and not accepted.duplicate else code, problems)
            is_own = self._has_own_reply and reply.status < 400 and _failure(reply).id != accepted.id
            return f"is no acknowledgement ({error}), so the sender gets the usual one" if is_own else ""
        return self._pass_on(answer, reply.status, accepted.duplicate)

    def _send_result(self, code: str, problems: Sequence[Problem] = ()) -> None:
        if self._owes_commit:
            self._acknowledge("CA")
        if self._asks_for(16, success=code == "AA"):
            self._acknowledge(code, problems)

    def _pass_on(self, answer: Hl7Acknowledgement, status: int, is_duplicate: bool) -> str:
        """Forwards an HL7 acknowledgement from the route or from a target to the sender of the message.

        The route's own answer is sent as it is. A target's answer gets the code and the control id for this sender.
        Returns why the route's negative answer was not sent, or "".
        """
        is_own = self._has_own_reply and (status < 400 or (status != 502 and not answer.is_positive))
        code = "AE" if status >= 400 and answer.code in ("AA", "CA", "CE", "CR") else "A" + answer.code[1]
        is_commit = is_own and self._owes_commit and answer.code.startswith("C")
        if self._owes_commit and not is_commit:
            self._acknowledge("CA")
        if not is_commit and not self._asks_for(16, success=code == "AA"):
            is_lost = is_own and not answer.is_positive
            return f'is {answer.code}, but MSH-16 does not ask for it. Write mode = "original"' if is_lost else ""
        if is_own and (is_commit or not self._is_enhanced):
            code = answer.code
        keeps_id = is_own and answer.control_id and not is_duplicate
        self._send(answer.with_code(code) if keeps_id else answer.for_sender(self._header, code))
        return ""

    def refuse(self, error: MessageError | Refusal | StoreError) -> None:
        """Sends a negative acknowledgement for a message that was not stored, or may not have been.

        Raises the error instead when the sender has asked for no such answer. Also raises a StoreError, unless the
        sender would take silence for a success.
        """
        awaits_success = self._asks_for(15, success=True) or self._asks_for(16, success=True)
        if not self._accepts_error_acks or (isinstance(error, StoreError) and awaits_success):
            raise error
        is_final = isinstance(error, MessageError)
        problems = error.errors if isinstance(error, MessageError) else [Problem(error.code, str(error))]
        if self._asks_for(15, success=False) and not self._is_stored:
            self._acknowledge("CR" if is_final else "CE", problems)
        else:
            self._acknowledge("AE" if is_final and self._header.field(9) else "AR", problems)

    def refuse_frame(self, error: BrokenFrame) -> None:
        """Answers a message of which only the beginning was kept."""
        with suppress(DecodeError):
            self._read_header()
        self.refuse(error)

    def _acknowledge(self, code: str, problems: Sequence[Problem] = ()) -> None:
        self._send(acknowledge(self._header, code, self._clock.now(), problems))


def _name_content(control_id: str, content: bytes) -> str:
    return f"{control_id}:{sha256(content).hexdigest()[:32]}"


def _as_hl7(reply: bytes) -> bytes:
    """Converts a route's reply to HL7, since the step `reply` writes a tree of segments or a text as JSON. Other bytes
    stay as they are. Raises EncodeError for a tree with MSA that is no valid message.
    """
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        value = msgspec.json.Decoder(float_hook=Decimal).decode(reply)
        if isinstance(value, str):
            return value.encode()
        if isinstance(value, dict) and "MSA" in value:
            return Hl7Codec(Options()).encode(value)
    return reply


def _failure(reply: Reply) -> _Failure:
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        return msgspec.json.decode(reply.body, type=_Failure)
    return _Failure()


def _result(reply: Reply, uid: str) -> tuple[str, list[Problem]]:
    """Returns the acknowledgement code and the problems for a reply that is not HL7. An outcome that is not known yet
    is no success.
    """
    failure = _failure(reply)
    if reply.status == 202 and (failure.id, failure.state) == (uid, "open"):
        return "AR", [Problem("D450", f"not delivered in time. The message is {uid}")]
    if reply.status < 400:
        return "AA", []
    return "AE", [Problem("D460", failure.detail or f"not delivered: {failure.state or f'status {reply.status}'}")]
