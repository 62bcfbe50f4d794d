"""A received message on its way to the worker or node that must accept it, and the result on its way back."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from esb.engine.ingress.forwarding import KnownOutcome
from esb.engine.store.sqlite.body_file import BodyFile, StoredBody
from esb.errors import Busy, Closing, Conflict, EsbError, Invalid, MessageError, Problem, StoreError, describe
from esb.message.passed_headers import HeaderType
from esb.plugin.sightings import Sighting
from esb.plugin.sources import Accepted, Incoming, PlanResult, Position, Version
from esb.plugin.targets import Reply

RETRY_AFTER_S: Final = 2.0


class ForwardedMessage(Struct, frozen=True, kw_only=True):
    """A message for another process. Between workers a large body stays in its `file`, which the owner copies."""

    body: bytes = b""
    file: str = ""
    is_stored: bool = False
    """Whether `file` is a body of a store, and not the file of a source."""
    headers: Mapping[str, str] = {}
    header_types: Mapping[str, HeaderType] = {}
    properties: Mapping[str, str] = {}
    notes: Sequence[str] = ()
    about: Mapping[str, Any] = {}
    once: str | None = None
    claim: str | None = None
    caller: str = ""
    media_type: str = ""
    can_reject: bool = True
    problem: Problem | None = None
    position: Position | None = None
    in_order: bool = False
    only_repeat: bool = False
    may_differ: bool = False
    urgent: bool = False
    id_seed: str = ""
    twins: Sequence[str] = ()
    as_of: float | None = None
    sighting: Sighting | None = None
    exact_once: str | None = None


class AcceptResult(Struct, frozen=True, kw_only=True):
    """The result for one message: accepted, with its `outcome` if that is known already; or refused, with the `kind` of
    the error."""

    id: str = ""
    duplicate: bool = False
    reply: Reply | None = None
    outcome: PlanResult | None = None
    version: Version | None = None
    kind: str = ""
    code: str = ""
    text: str = ""
    errors: Sequence[Problem] = ()
    status: int = 422
    retry_after: float = RETRY_AFTER_S
    worker: int | None = None
    """The worker that has the message, if it is not the one that replies."""


def to_forwarded(message: Incoming, body: bytes, file: str = "") -> ForwardedMessage:
    return ForwardedMessage(
        body=body,
        file=file,
        is_stored=bool(file) and not isinstance(message.body, Path),
        headers=dict(message.headers),
        header_types=message.header_types,
        properties=message.properties,
        notes=message.notes,
        about=message.about,
        once=message.once,
        exact_once=message.exact_once,
        claim=message.source_id,
        caller=message.caller,
        media_type=message.media_type,
        can_reject=message.can_reject,
        problem=message.problem,
        position=message.position,
        in_order=message.in_order,
        only_repeat=message.only_repeat,
        may_differ=message.may_differ,
        urgent=message.urgent,
        id_seed=message.id_seed,
        twins=message.twins,
        as_of=message.as_of,
        sighting=message.sighting,
    )


def to_incoming(item: ForwardedMessage) -> Incoming:
    """Turns a forwarded message back into the `Incoming` that the other process received."""
    file = Path(item.file)
    return Incoming(
        body=StoredBody(BodyFile(file.parent, file.name)) if item.is_stored else file if item.file else item.body,
        headers=item.headers,
        header_types=item.header_types,
        properties=item.properties,
        notes=item.notes,
        about=item.about,
        once=item.once,
        exact_once=item.exact_once,
        source_id=item.claim,
        caller=item.caller,
        media_type=item.media_type,
        can_reject=item.can_reject,
        problem=item.problem,
        position=item.position,
        in_order=item.in_order,
        only_repeat=item.only_repeat,
        may_differ=item.may_differ,
        urgent=item.urgent,
        id_seed=item.id_seed,
        twins=item.twins,
        as_of=item.as_of,
        sighting=item.sighting,
    )


_ERROR_KINDS = (Busy, Closing, Conflict, Invalid, MessageError)


def to_result(result: Accepted | Exception) -> AcceptResult:
    """Converts an accepted message or an error into the result for the process that forwarded the message."""
    if isinstance(result, Exception):
        return AcceptResult(
            kind=next((kind.__name__ for kind in _ERROR_KINDS if isinstance(result, kind)), "StoreError"),
            code=result.code if isinstance(result, EsbError) else "",
            text=describe(result),
            errors=getattr(result, "errors", ()),
            status=getattr(result, "status", 422),
            retry_after=getattr(result, "retry_after", RETRY_AFTER_S),
        )
    outcome = result.planned.outcome if isinstance(result.planned, KnownOutcome) else None
    return AcceptResult(
        id=result.id, duplicate=result.duplicate, reply=result.reply, outcome=outcome, version=result.version
    )


def to_error(result: AcceptResult) -> EsbError:
    """The owner's refusal as an exception of this process."""
    match result.kind:
        case "Busy":
            return Busy(result.text, retry_after=result.retry_after)
        case "Closing":
            return Busy(f"the worker that has this message is stopping: {result.text}", retry_after=RETRY_AFTER_S)
        case "Conflict":
            return Conflict(result.text, code=result.code, errors=result.errors)
        case "Invalid":
            return Invalid(result.text, code=result.code, errors=result.errors, status=result.status)
        case "MessageError":
            return MessageError(result.text, code=result.code, errors=result.errors)
        case _:
            return StoreError(result.text, code=result.code or None)
