"""Writes a tree that was read from XML: edits the original document, or writes a new one with the same namespaces."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final

from esb_plugins.formats.xml.jsonml import JsonmlReader
from esb_plugins.formats.xml.kept_attributes import keep_attributes
from esb_plugins.formats.xml.large_document import LARGE_BYTES, NeedsWholeDocument, read_in_chunks
from esb_plugins.formats.xml.options import Loss
from esb_plugins.formats.xml.origin import LOSSES, Origin, detect_losses
from esb_plugins.formats.xml.parser import Element, Parser, detect_encoding, prolog_end
from esb_plugins.formats.xml.patch import CannotPatch, Patch, is_same
from esb_plugins.formats.xml.reader import Reader
from esb_plugins.formats.xml.spelling import MAX_TAGS, respell
from esb_plugins.formats.xml.tree_keys import TreeKeys
from esb_plugins.formats.xml.value_types import TYPE_TAG, restore_types
from esb_plugins.formats.xml.writer import Writer, encode_text
from esb_plugins.formats.xml.written_names import encoding_label
from lxml import etree
from msgspec import Struct
from msgspec.structs import replace

from esb import EncodeError

_STANDALONE: Final = re.compile(rb"""<\?xml [^>]*?(\sstandalone\s*=\s*["'](?:yes|no)["'])""")


class ParsedDocument(Struct, frozen=True):
    """The document that a tree was read from, and its parser and reader. The codec returns it as `Decoded.memory`.

    `is_part`: the tree is the content of the root without its name. `root` is the parsed root of a small document,
    which the check of a contract in XSD uses. It must not be changed. `interleaved` names an element that comes again
    after another, so that the tree lacks their order.
    """

    raw: bytes
    parser: Parser
    reader: Reader | JsonmlReader
    is_part: bool = False
    root: Element | None = None
    interleaved: str = ""

    def root_text(self) -> str:
        """The original document from its root element on."""
        document = self.parser.checked_utf8(self.raw)
        return document[prolog_end(document) :].decode()

    def read_tree(self) -> Any:
        """The original tree, without any changes."""
        if len(self.raw) > LARGE_BYTES and isinstance(self.reader, Reader) and not self.is_part:
            with suppress(NeedsWholeDocument):
                return read_in_chunks(self.parser.checked_utf8(self.raw), self.reader)
        root = self.parser.parse(self.raw) if self.root is None else self.root
        return self.reader.content(root) if self.is_part else self.reader.document(root)


def read_origin(memory: ParsedDocument, root: Element | None) -> Origin:
    """The namespaces of the original document. Computed only when needed: most changes add no names."""
    prefixes = memory.reader.prefixes
    root = memory.parser.parse_whole(memory.raw) if root is None else root
    return Origin(root, TreeKeys("", prefixes), TreeKeys("@", prefixes))


def _text_of(node: Element) -> str:
    return etree.tostring(node, encoding="unicode", with_tail=False)


class OutputForm(Struct, frozen=True, kw_only=True):
    """The form of the output, from the options of the step. None and 0 keep the form of the original document."""

    encoding: str | None = None
    declaration: bool | None = None
    indent: int = 0
    lossy: Sequence[Loss] = ()
    has_root_name: bool = False
    writes_null: bool = True

    def needs_rewrite(self, encoding: str) -> bool:
        """Whether a document in this encoding must be written again although its content is unchanged."""
        return self.declaration is not None or self.indent > 0 or self.encoding not in (None, encoding)


class Editor:
    """Writes trees that were read from XML. `writer` writes new elements and new documents."""

    def __init__(self, writer: Writer, form: OutputForm) -> None:
        self._writer = writer
        self._form = form

    def write(self, tree: Any, memory: ParsedDocument) -> bytes:
        """The edited document, or a new one. Raises EncodeError when a new one would lose content of the original."""
        root = memory.parser.parse_whole(memory.raw)
        reader = memory.reader
        is_large = len(memory.raw) > LARGE_BYTES
        origin = cache(partial(read_origin, memory, root if is_large else None))
        if is_large:
            origin()  # before the root is changed: parsing it again would double the memory
        tree_with_root = self._with_part_name(tree, reader.elements[root.tag], memory)
        old_tree = memory.read_tree()
        if isinstance(reader, Reader):
            if memory.is_part:
                old_tree = {reader.elements[root.tag]: old_tree}
            if TYPE_TAG in reader.attributes:
                typed = replace(memory, reader=reader.with_types()).read_tree()
                typed = {reader.elements[root.tag]: typed} if memory.is_part else typed
                old_tree, tree_with_root = typed, restore_types(old_tree, typed, tree_with_root)
            if not is_same(old_tree, tree_with_root):
                tree_with_root = keep_attributes(old_tree, tree_with_root, "body", keep_null=self._form.writes_null)
        edited = self._edit(old_tree, tree_with_root, memory, root, origin)
        if edited is not None:
            return edited
        self._refuse_losses(memory, origin())
        return self._writer.write(tree_with_root, origin(), memory.parser.doctype(memory.raw), memory.root_text)

    def _with_part_name(self, tree: Any, name: str, memory: ParsedDocument) -> Any:
        """The tree with its root element. The tree of a part lacks it."""
        if memory.is_part and isinstance(memory.reader, Reader) and not self._form.has_root_name:
            return {name: tree}
        return tree

    def _edit(
        self, old_tree: Any, tree: Any, memory: ParsedDocument, root: Element, origin: Callable[[], Origin]
    ) -> bytes | None:
        """The original document with the changes; None when they do not fit into it."""
        if not isinstance(memory.reader, Reader):
            return self._serialize(root, memory, is_unchanged=True) if is_same(old_tree, tree) else None
        key, content = self._writer.split_root(tree)
        if key != memory.reader.elements[root.tag]:
            return None
        old_content = old_tree[key]
        is_unchanged = is_same(old_content, content)
        keeps_spelling = not self._form.indent and memory.raw.count(b"<") <= MAX_TAGS
        unedited = _text_of(root) if keeps_spelling else ""
        if not is_unchanged:
            try:
                Patch(root, memory.reader, self._writer, origin).apply(old_content, content)
            except CannotPatch:
                return None
        return self._serialize(root, memory, unedited, is_unchanged=is_unchanged)

    def _refuse_losses(self, memory: ParsedDocument, origin: Origin) -> None:
        ordered = isinstance(memory.reader, JsonmlReader)
        lost = detect_losses(memory.parser.parse_whole(memory.raw), ordered=ordered)
        if origin.ambiguous:
            lost.add("namespaces")
        refused = sorted(lost.difference(self._form.lossy))
        if refused:
            names = ", ".join(LOSSES[loss] for loss in refused)
            options = ", ".join(f'"{loss}"' for loss in refused)
            message = f"the document came with {names}, which would be lost; write lossy = [{options}] to allow that"
            raise EncodeError(message, code="M222", place="body")

    def _serialize(self, root: Element, memory: ParsedDocument, unedited: str = "", *, is_unchanged: bool) -> bytes:
        """The bytes of the document, with its original encoding and declaration unless the options change them.
        With `unedited`, the root before the changes, all that is unchanged keeps its spelling."""
        form = self._form
        source_encoding = detect_encoding(memory.raw, memory.parser.encoding)
        if is_unchanged and not form.needs_rewrite(source_encoding):
            return memory.raw
        encoding = form.encoding or source_encoding
        original = memory.parser.checked_utf8(memory.raw)
        if form.indent:
            etree.indent(root.getroottree(), space=" " * form.indent)
        nodes = [*reversed(list(root.itersiblings(preceding=True))), root, *root.itersiblings()]
        lines = [_text_of(item) for item in nodes]
        if unedited and not (written := original[prolog_end(original) :].decode()).startswith(unedited):
            lines[nodes.index(root)] = respell(lines[nodes.index(root)], unedited, written)
        lines[nodes.index(root)] = self._writer.with_value_prefixes(lines[nodes.index(root)], memory.root_text)
        if doctype := memory.parser.doctype(memory.raw):
            lines.insert(nodes.index(root), doctype)
        has_declaration = form.declaration
        if has_declaration is None:  # only UTF-8 and UTF-16 are known without one
            has_declaration = original.startswith(b"<?xml ") or not encoding.startswith(("utf-8", "utf-16"))
        if has_declaration:
            standalone = _STANDALONE.match(original)
            standalone_text = standalone[1].decode() if standalone is not None else ""
            lines.insert(0, f'<?xml version="1.0" encoding="{encoding_label(encoding)}"{standalone_text}?>')
        return encode_text("\n".join(lines) + ("\n" if original.endswith(b"\n") else ""), encoding)
