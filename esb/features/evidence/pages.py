"""The download of evidence on the page of a message."""

import asyncio
import io
import zipfile
from collections.abc import Iterable
from typing import Final

from aiohttp import web

from esb.admin.messages.message_trace import trace_message
from esb.admin.messages.message_view import MessageDetails, list_messages
from esb.admin.request_parsing import NotFound
from esb.admin.request_types import MessagesRequest, TraceRequest
from esb.engine.store.evidence import EVIDENCE_KEY
from esb.features.evidence.endpoints import EvidenceFile, EvidenceRequest, read_evidence
from esb.features.evidence.files import name_file, unpack
from esb.features.page.page_part import Page, PagePart
from esb.features.page.page_request import PageRequest, RenderedSection


async def _offer_download(page_request: PageRequest, message: MessageDetails) -> RenderedSection:
    if page_request.refusal("GET", "/evidence/{id}"):
        return RenderedSection("")
    pieces = await page_request.get(list_messages, MessagesRequest(key=f"{EVIDENCE_KEY}={message['id']}", limit=1))
    if not pieces["messages"]:
        return RenderedSection("")
    return page_request.render_section("evidence/download.html", message=message)


async def download(page_request: PageRequest) -> web.Response:
    """Returns the signed documents and receipts of all messages in the trace of one, as a ZIP file."""
    trace = await page_request.get(trace_message, TraceRequest(id=page_request.request.match_info["id"]))
    pieces = await _read_pieces(page_request, [journey["id"] for journey in trace["journeys"]])
    pieces |= await _read_pieces(page_request, {piece["batch"] for piece in pieces.values() if piece["batch"]})
    if not pieces:
        raise NotFound("the message has no evidence any more, because its bodies are pruned")
    archive = await asyncio.to_thread(_pack, pieces.values())
    headers = {"Content-Disposition": 'attachment; filename="evidence.zip"'}
    return web.Response(body=archive, content_type="application/zip", headers=headers)


async def _read_pieces(page_request: PageRequest, ids: Iterable[str]) -> dict[str, EvidenceFile]:
    form = await page_request.form()
    pieces: dict[str, EvidenceFile] = {}
    for uid in ids:
        request = EvidenceRequest(id=uid, unmask=form.get("reason"), key=form.get("key", ""))
        pieces |= {piece["id"]: piece for piece in (await page_request.get(read_evidence, request))["files"]}
    return pieces


def _pack(pieces: Iterable[EvidenceFile]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for piece in pieces:
            archive.writestr(name_file(piece), unpack(piece))
    return buffer.getvalue()


PAGE_PART: Final = PagePart(
    pages=[Page("POST", "/ui/messages/{id}/evidence", download)], message_actions=_offer_download
)
