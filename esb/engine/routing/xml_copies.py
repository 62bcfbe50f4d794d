"""Reports what XML loses when a route copies it into another document: namespaces, or the order of elements.

The check runs where bytes leave a route, since a later step may restore a namespace, or write another format.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from esb.errors import DecodeError
from esb.message.guesses import WORK, call_with, is_noting_guesses, note_guess
from esb.message.message import Message
from esb.message.time_limit import EXTRA_S_PER_BYTE, extra_time
from esb.message.xml.stored_xml import StoredTree, join_losses
from esb.message.xml.xml_document import XmlDocument
from esb.message.xml.xml_losses import Losses, Markup, XmlLoss

NAMESPACE_LOSSES: Final = ("attribute namespaces", "element namespaces")
_ALL_LOSSES: Final = frozenset(("order", *NAMESPACE_LOSSES))
_BUILT_IN_PREFIXES: Final = {
    "http://www.w3.org/XML/1998/namespace": "xml:",
    "http://www.w3.org/2001/XMLSchema-instance": "xsi:",
}
_Copy = tuple[XmlDocument, set[str], set[str]]


def with_documents(message: Message) -> Message:
    """Returns the message with the XML documents added that the running step has read or written."""
    noted = WORK.get().documents
    if not noted:
        return message
    documents = message.documents or _documents_of_part(message)
    if not documents and all(document.is_written for document in noted):
        return message
    return replace(message, documents=(*documents, *noted))


def _documents_of_part(message: Message) -> tuple[XmlDocument, ...]:
    """Returns the XML document that a part was split from, if any. The split has read it outside of any step."""
    origin = message.origin
    if message.part is None or origin is None or not hasattr(origin.memory, "as_source"):
        return ()
    source = origin.memory.as_source(origin.tree)
    return () if source is None else (source,)


def list_possible_losses(message: Message, tree: Any, more: Sequence[XmlDocument] = ()) -> Losses:
    """Lists the namespaces and element order that `tree` may have lost from the XML documents of a message, and from
    `more`. They are stored with the tree.
    """
    documents = message.documents or _documents_of_part(message)
    if not documents and not more:
        return ()
    sources = [document for document in (*documents, *more) if not document.is_written]
    stored = StoredTree.of(tree)
    losses: list[XmlLoss] = []
    with extra_time(sum(len(source.raw) for source in sources) * EXTRA_S_PER_BYTE):
        for source, names, meant in _list_copies(stored, sources, ()):
            if isinstance(source, StoredTree):
                losses += source.losses
                continue
            copy = stored.copy_plainly(is_jsonml=source.is_jsonml)
            losses += [loss for loss in source.find_losses(copy, names, {""}) if loss.kind not in meant]
    return join_losses(losses)


def list_written_losses(message: Message) -> Losses:
    """Lists the namespaces and element order that were lost in the XML which earlier steps have written. A stored tree
    may have been read from that XML.
    """
    documents = message.documents
    if len(documents) < 2:
        return ()
    sources = [document for document in documents if not document.is_written]
    losses: list[XmlLoss] = []
    with extra_time(sum(len(document.raw) for document in documents) * EXTRA_S_PER_BYTE):
        for written in documents:
            copies = list(_list_copies(written, sources, ())) if written.is_written else []
            if not copies:
                continue
            is_in_text = written.is_text_in([_tree_of(message), dict(message.local)])
            with suppress(DecodeError):
                found = _list_losses(copies, written.markup, sources)
                losses += [loss._replace(is_in_text=is_in_text) for loss in found]
    return join_losses(losses)


def with_possible_losses(message: Message, losses: Losses, *, has_stored_body: bool = True) -> Message:
    """Attaches the stored result of `list_possible_losses` to a restored message, so that these losses of XML are
    reported when it is sent.
    """
    if not losses:
        return message
    trees = [message.body if has_stored_body else None, message.parent, dict(message.local)]
    documents = message.documents or _documents_of_part(message)
    return replace(message, documents=(*documents, StoredTree.of(trees, losses)))


def note_xml_losses(
    message: Message,
    sent: bytes,
    values: Mapping[str, str] = {},
    *,
    lossy: Collection[str] = (),
    is_final: bool = True,
) -> None:
    """Reports the namespaces and element order that copied XML has lost in the `sent` body of a message, or in the
    `values` of its target.

    The losses hold the message only if the body `is_final`. Otherwise it may still be repaired or converted, and only
    `esb explain` shows them.
    """
    if not (is_final or is_noting_guesses()):
        return
    documents = with_documents(message).documents
    for stored in documents:
        if isinstance(stored, StoredTree):
            losses = stored.find_losses_in_texts([_tree_of(message), values], lossy)
            _note_losses(losses, WORK.get().place, is_final=is_final)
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
            _note_losses(_list_losses(copies, result, sources), written.place, is_final=is_final)


def _note_losses(losses: Iterator[XmlLoss], place: tuple[str | int, ...], *, is_final: bool) -> None:
    work = replace(WORK.get(), place=place)
    for loss in _first_of_each_kind(losses):
        call_with(WORK, work, _note_loss, loss, is_final)


def _tree_of(message: Message) -> Any:
    """The body, or the tree that it was written from."""
    return message.body if message.tree is None else message.tree


def _list_losses(copies: Sequence[_Copy], result: Markup, sources: Sequence[XmlDocument]) -> Iterator[XmlLoss]:
    """Yields the losses of copied XML in `result`, except those that the configuration has declared as intended."""
    inherited = {uri for uri in result.uris if not uri or any(source.has_namespace(uri) for source in sources)}
    for source, names, meant in copies:
        yield from (loss for loss in source.find_losses(result, names, inherited) if loss.kind not in meant)


def _first_of_each_kind(losses: Iterator[XmlLoss]) -> Collection[XmlLoss]:
    first: dict[str, XmlLoss] = {}
    for loss in losses:
        first.setdefault(loss.kind, loss)
    return first.values()


def _list_copies(written: XmlDocument, sources: Sequence[XmlDocument], lossy: Collection[str]) -> Iterator[_Copy]:
    """Yields each source document that `written` has copied from, with the copied names and the kinds of losses that
    are intended.
    """
    if len(sources) == 1 and written.has_one_namespace() and sources[0].has_one_namespace():
        lossy = (*lossy, "element namespaces")
    meant = [{*lossy, *written.lossy, *source.lossy} for source in sources]
    if all(kinds >= _ALL_LOSSES for kinds in meant):
        return
    for source, names, kinds in zip(sources, written.copied_names(sources), meant, strict=True):
        if names and source.can_lose(names):
            yield source, names, kinds


def _find_result(written: XmlDocument, message: Message, sent: bytes, values: Mapping[str, str]) -> Markup | None:
    """Returns an XML document that a step has written, in the form in which it reaches the receiver: in the `sent` body
    or in the target's `values`. Returns None if it does not reach the receiver.
    """
    tree = _tree_of(message)
    with suppress(DecodeError):
        if sent is written.raw or written.is_text_in([tree, values]):
            return written.markup
    with suppress(DecodeError):
        return Markup([written.parse(sent)])
    with suppress(DecodeError):
        if written.tree is tree:  # a step has packed or encrypted the document
            return written.markup
    return None


def _note_loss(loss: XmlLoss, is_final: bool) -> None:
    name = loss.names[0][:60]
    if loss.kind == "order":
        meaning = "copied elements lose their order among those of other names"
        cure = f'read and write with mode = "jsonml" to keep the order of {name}, and use positions in paths (body[2])'
        remedy = f"{cure}. {_advise_lossy('order')}"
    elif loss.kind == "attribute namespaces":
        meaning = "an attribute has no namespace at its new place"
        remedy = _advise_prefixes(f"@{_BUILT_IN_PREFIXES.get(loss.uri, '')}{name}", loss.uri)
    else:
        meaning = "a copied element loses its namespace"
        remedy = _advise_prefixes(name, loss.uri)
    note_guess(meaning, remedy, is_notice=is_final)


def _advise_lossy(kind: str) -> str:
    return f'If the loss does no harm, add lossy = ["{kind}"] to the write (without one, to the read)'


def _advise_prefixes(name: str, uri: str) -> str:
    is_built_in = uri in _BUILT_IN_PREFIXES
    entries = "any other namespaces" if is_built_in else f'p = "{uri:.200}" and any others'
    return (
        f"write prefixes = true at the read to keep the namespace of {name}, list {entries} in [namespaces], "
        f'and use the prefixes in paths (body["p:Name"]). {_advise_lossy("namespaces")}'
    )
