"""The one check for the losses of copied XML. It runs where bytes leave a route, since a later step may restore a
namespace, or write another format."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from esb.errors import DecodeError
from esb.message.guesses import WORK, call_with, note_guess
from esb.message.message import Message
from esb.message.time_limit import EXTRA_S_PER_BYTE, extra_time
from esb.message.xml_document import XmlDocument
from esb.message.xml_losses import Loss, Markup, find_losses

NAMESPACE_LOSSES: Final = ("attribute namespaces", "element namespaces")
_ALL_LOSSES: Final = frozenset(("order", *NAMESPACE_LOSSES))
_Copy = tuple[XmlDocument, set[str], set[str]]


def with_documents(message: Message) -> Message:
    """The message with the XML documents that the running work has read and written."""
    noted = WORK.get().documents
    if not noted:
        return message
    documents = message.documents or _documents_of_part(message)
    if not documents and all(document.is_written for document in noted):
        return message
    return replace(message, documents=(*documents, *noted))


def _documents_of_part(message: Message) -> tuple[XmlDocument, ...]:
    """A part is read by its split, outside of any step."""
    origin = message.origin
    if message.part is None or origin is None or not hasattr(origin.memory, "as_source"):
        return ()
    source = origin.memory.as_source(origin.tree)
    return () if source is None else (source,)


def note_xml_losses(
    message: Message,
    sent: bytes,
    values: Mapping[str, str] = {},
    *,
    lossy: Collection[str] = (),
    is_final: bool = True,
) -> None:
    """Reports the losses in the `sent` body of a message, and in the `values` of its target. They hold the message only
    with `strict`, and only if the body `is_final`: otherwise it may still be repaired or converted."""
    documents = with_documents(message).documents
    if len(documents) < 2:
        return
    sources = [document for document in documents if not document.is_written]
    size = sum(len(document.raw) for document in documents)
    with extra_time(size * EXTRA_S_PER_BYTE):  # a small part may have to parse its whole document
        for written in documents:
            copies = list(_list_copies(written, sources, lossy)) if written.is_written else []
            result = _find_result(written, message, sent, values) if copies else None
            if result is None:
                continue
            work = replace(WORK.get(), place=written.place, is_strict=is_final and WORK.get().is_strict)
            for loss in _first_losses(copies, result, sources):
                call_with(WORK, work, _note_loss, loss)


def _first_losses(copies: Sequence[_Copy], result: Markup, sources: Sequence[XmlDocument]) -> Collection[Loss]:
    """The first loss of each kind that is not meant."""
    inherited = {""}.union(*(source.markup.uris for source in sources))
    losses: dict[str, Loss] = {}
    for source, names, meant in copies:
        for loss in find_losses(source.markup, result, names, inherited):
            if loss.kind not in meant:
                losses.setdefault(loss.kind, loss)
    return losses.values()


def _list_copies(written: XmlDocument, sources: Sequence[XmlDocument], lossy: Collection[str]) -> Iterator[_Copy]:
    """Each source that a document has copied from, with the copied names and the kinds of losses that are meant."""
    if len(sources) == 1 and written.has_one_namespace() and sources[0].has_one_namespace():
        lossy = (*lossy, "element namespaces")
    meant = [{*lossy, *written.lossy, *source.lossy} for source in sources]
    if all(kinds >= _ALL_LOSSES for kinds in meant):
        return
    for source, names, kinds in zip(sources, written.copied_names(sources), meant, strict=True):
        if names:
            yield source, names, kinds


def _find_result(written: XmlDocument, message: Message, sent: bytes, values: Mapping[str, str]) -> Markup | None:
    """The XML that the receiver gets of a written document; None if it gets none."""
    tree = message.body if message.tree is None else message.tree
    with suppress(DecodeError):
        if sent is written.raw or written.is_text_in([tree, values]):
            return written.markup
    with suppress(DecodeError):
        return Markup([written.parse(sent)])
    with suppress(DecodeError):
        if written.tree is tree:  # a step has packed or encrypted the document
            return written.markup
    return None


def _note_loss(loss: Loss) -> None:
    if loss.kind == "order":
        meaning = "copied elements lose their order among those of other names"
        remedy = f'read and write with mode = "jsonml" to keep the order of {loss.name:.60}, or add lossy = ["order"]'
        note_guess(meaning, remedy, is_information="unless strict")
    elif loss.kind == "attribute namespaces":
        meaning = "an attribute has no namespace at its new place"
        remedy = f"write prefixes = true at the read to keep the namespace of {loss.name:.61}"
        note_guess(meaning, remedy, is_information="unless strict")
    else:
        meaning = "a copied element loses its namespace"
        remedy = f'read with prefixes = true to keep the namespace of {loss.name:.60}, or add lossy = ["namespaces"]'
        note_guess(meaning, remedy, is_information="unless strict")
