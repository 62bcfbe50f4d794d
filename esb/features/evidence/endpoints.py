"""The endpoint that gives the evidence of a message."""

import asyncio
from base64 import b64encode
from typing import Final, NotRequired, TypedDict

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.request_parsing import BadRequest
from esb.admin.request_types import ActingUser
from esb.admin.store import message_queries
from esb.engine.store.evidence import BATCH_FIELD, EVIDENCE_KEY, NAME_FIELD
from esb.engine.store.journeys import read_journey
from esb.remedies import RemedyKind

_UNMASK: Final = RemedyKind("Give a reason", "evidence {id} FOLDER --unmask --why REASON", "/ui/messages/{id}#evidence")


class EvidenceRequest(ActingUser):
    """A request for the evidence of a message. `unmask` is the reason, and `key` a key of `[bus] unmask`."""

    id: str
    unmask: NotRequired[str | None]
    key: NotRequired[str]


class EvidenceFile(TypedDict):
    """A signed document or receipt. `content` is packed with gzip, in base64.

    `batch` is the id of the batch in which the message was sent, or "". A late receipt is found only by that id.
    """

    id: str
    name: str
    batch: str
    content: str


class EvidenceFiles(TypedDict):
    """The evidence of a message, as far as it is not pruned or erased."""

    files: list[EvidenceFile]


@get("/evidence/{id}", payloads="always", is_slow=True)
async def read_evidence(control: ControlBus, request: EvidenceRequest) -> EvidenceFiles:
    """The signed documents and receipts of a message. Raises BadRequest if it would show hidden values."""
    pieces = await control.query(message_queries.messages, key=f"{EVIDENCE_KEY}={request['id']}", limit=-1)
    if pieces and control.config.hidden_fields:
        redactor = await control.redactor(request, f"message {request['id']}")  # type: ignore[arg-type]
        if not redactor.unmasked:
            reason = "signed bytes cannot be masked, and may have hidden values. Give a reason to see them"
            raise BadRequest(reason).with_remedies(_UNMASK.of(id=request["id"]))
    files: list[EvidenceFile] = []
    for piece in reversed(pieces):
        journey = await control.access.query(read_journey, piece.uid)
        if journey is None or NAME_FIELD not in journey.source:
            continue
        packed = await control.access.read_body(journey.body, journey.body_file)
        if packed:
            content = await asyncio.to_thread(b64encode, packed)
            name = journey.source[NAME_FIELD]
            batch = journey.source.get(BATCH_FIELD, "")
            files.append({"id": piece.uid, "name": name, "batch": batch, "content": content.decode()})
    return {"files": files}
