"""Writes a tree that was read from XML: edits the original document, or writes a new one with the same namespaces.

Begin with `Editor.write`. `ParsedDocument` is the memory of the original that it gets.
"""

import re
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final

from esb_plugins.formats.xml.jsonml import JsonmlReader
from esb_plugins.formats.xml.large_document import LARGE_BYTES, NeedsWholeDocument, read_in_chunks
from esb_plugins.formats.xml.options import Loss
from esb_plugins.formats.xml.parser import (
    SHARED_PARSER_MAX_BYTES,
    WHITESPACE,
    Element,
    Parser,
    detect_encoding,
    parser_options,
    prolog_end,
    to_utf8,
)
from esb_plugins.formats.xml.patch import CannotPatch, Patch, exact_form, is_same
from esb_plugins.formats.xml.read_names import LOSSES, ReadNames, detect_losses
from esb_plugins.formats.xml.reader import TEXT_KEY, TYPE_TAG, Reader, restore_types
from esb_plugins.formats.xml.simple_reader import NotSimple, SimpleReader
from esb_plugins.formats.xml.splice import Splice
from esb_plugins.formats.xml.tree_keys import TreeKeys
from esb_plugins.formats.xml.writer import Writer, encode_text
from esb_plugins.formats.xml.written_names import encoding_label
from lxml import etree
from msgspec import Struct
from msgspec.structs import replace

from esb import Arrays, EncodeError, XmlDocument, note_guess, split_doctype

_SPACED_ELEMENTS: Final = (
    "//*[node()[1][self::*]][text()[. = ' '][following-sibling::*]][not(text()[normalize-space()])]"
)
"""Elements with a space between children. A space that only lays out a document stands before the first child too."""
NAMESPACE_LOSSES: Final = ("attribute namespaces", "element namespaces")
MAX_TAGS: Final = 200_000
"""A document with more tags keeps the spelling of lxml: the comparison would take seconds."""
_PIECE: Final = re.compile(
    r"""<!--.*?-->|(?><!\[CDATA\[.*?\]\]>)++|<\?.*?\?>|</[^>]*+>"""
    r"""|<(?>[^>"']++|"[^"]*+"|'[^']*+')*+(?:(?<=/)>|>(?:</[^>]*+>)?)|[^<]++""",
    re.DOTALL,
)
"""Matches one tag, text, comment or other section. An element without content is one piece, even with an end tag."""
_ATTRIBUTE: Final = re.compile(r"""(?<=\s)([^\s=]++)\s*+=\s*+(?:"[^"]*+"|'[^']*+')""")

_STANDALONE: Final = re.compile(rb"""<\?xml [^>]*?(\sstandalone\s*=\s*["'](?:yes|no)["'])""")


def _pieces(text: str) -> Iterator[tuple[str, str]]:
    """Yields each piece of a document as a pair: the beginning of the latest tag, such as `<Line`, and the piece
    itself."""
    name = ""
    for match in _PIECE.finditer(text):
        piece = match[0]
        if piece[0] == "<":
            name = piece[:80].partition(" ")[0].removesuffix(">")
        yield name, piece


def respell(edited: str, unedited: str, original: str) -> str:
    """Gives the tags and texts of an edited document the spelling that they had in its original. lxml writes `&#228;`
    as `ä`, `<a></a>` as `<a/>`, and all quotes and line ends in one way. Each piece is only replaced by one that lxml
    has written in the same way, so the content of the document cannot change. `edited` and `unedited` are the root
    element as lxml has written it after and before the changes. `original` begins with the root element as it came."""
    if "<![CDATA[]]>" in original:  # lxml may drop it, and then the pieces would not pair
        return edited
    spellings: dict[tuple[str, str], deque[str]] = defaultdict(deque)
    attributes: dict[tuple[str, str], str] = {}
    for (name, normalized), match in zip(_pieces(unedited), _PIECE.finditer(original), strict=False):
        written = match[0]
        if (normalized[0] == "<") != (written[0] == "<") or (normalized[0] == "<" and not written.startswith(name[:2])):
            return edited
        spellings[name, normalized].append(written)
        if normalized != written and _is_start_tag(normalized):
            original_attributes = {attribute[1]: attribute[0] for attribute in _ATTRIBUTE.finditer(written)}
            attributes |= {
                (name, item[0]): original_attributes.get(item[1], item[0]) for item in _ATTRIBUTE.finditer(normalized)
            }

    def spell(name: str, piece: str) -> str:
        if candidates := spellings.get((name, piece)):
            return candidates.popleft() if len(candidates) > 1 else candidates[0]
        if attributes and _is_start_tag(piece):
            return _ATTRIBUTE.sub(lambda item: attributes.get((name, item[0]), item[0]), piece)
        return piece.replace("\n", "\r\n") if piece.isspace() and has_crlf else piece

    has_crlf = "\r\n" in original
    return "".join(spell(name, piece) for name, piece in _pieces(edited))


def _is_start_tag(piece: str) -> bool:
    return piece[0] == "<" and piece[1] not in "/!?"


def keep_attributes(old: Any, new: Any, place: str, *, keep_null: bool = True) -> Any:
    """Gives an element its old attributes back where a step has replaced it by a single value.

    Returns the new tree with these attributes. `keep_null` says that null is written as an element, and so keeps
    attributes too. Raises EncodeError for a list of single values when it is not known which value belongs to which
    element.
    """
    if old is new:
        return new
    if isinstance(old, list) or isinstance(new, (list, tuple)):
        return _keep_attributes_in_list(_as_list(old), new, place, keep_null)
    if not isinstance(old, Mapping):
        return new
    if not isinstance(new, Mapping):
        attributes = _attributes_of(old)
        if not attributes or (new is None and not keep_null):
            return new
        return attributes if new == "" else {**attributes, TEXT_KEY: new}
    changed = {}
    for key, value in new.items():
        if key in old and not key.startswith(("@", "#")):
            restored = keep_attributes(old[key], value, f"{place}.{key}", keep_null=keep_null)
            if restored is not value:
                changed[key] = restored
    return {**new, **changed} if changed else new


def _keep_attributes_in_list(old: list[Any], new: Any, place: str, keep_null: bool) -> Any:
    """Does `keep_attributes` for a repeated element.

    Only a single item can be matched with its old element. With several items it raises EncodeError if attributes would
    be lost.
    """
    items = _as_list(new)
    if len(old) == len(items) == 1:
        restored = keep_attributes(old[0], items[0], place, keep_null=keep_null)
        return new if restored is items[0] else [restored]
    single_values = {repr(item) for item in items if not isinstance(item, Mapping)}
    if not single_values or not any(map(_attributes_of, old)):
        return new
    if [bool(_attributes_of(item)) for item in old] == [bool(_attributes_of(item)) for item in items]:
        return new  # each element with attributes has some again
    old_reprs = {repr(item) for item in old}
    new_reprs = {repr(item) for item in items}
    if not single_values <= old_reprs and any(_attributes_of(item) and repr(item) not in new_reprs for item in old):
        message = (
            f"{place} had several elements with attributes, and single values are in their place. Write the values as "
            f'objects with their attributes, for example {{"{TEXT_KEY}": ..., "@id": ...}}'
        )
        raise EncodeError(message, code="M222", place=place)
    return new


def _as_list(value: Any) -> list[Any]:
    return list(value) if isinstance(value, (list, tuple)) else [value]


def _attributes_of(value: Any) -> dict[str, Any]:
    return {key: item for key, item in value.items() if key.startswith("@")} if isinstance(value, Mapping) else {}


class ParsedDocument(Struct, frozen=True):
    """The document that a tree was read from, with its parser and reader. The codec returns it as `Decoded.memory`."""

    raw: bytes
    parser: Parser
    reader: Reader | JsonmlReader
    is_part: bool = False
    """Whether the tree is the content of the root, without its name."""
    root: Element | None = None
    """The parsed root of a small document, which the check of a contract in XSD uses. It must not be changed."""
    interleaved: str = ""
    """The name of an element that comes again after another one, so that the tree lacks their order."""
    simple_reader: SimpleReader | None = None
    arrays: Arrays = Arrays()
    """The paths that are always lists in the tree."""
    tree: Any = None
    """The tree that was read, where reading it again would be slow."""
    fingerprint: int = 0
    """The hash of `tree` when it was read. It shows whether a plugin has changed that tree in place since."""
    lossy: Sequence[Loss] = ()

    @property
    def has_layout(self) -> bool:
        """Whether a write in another format may lose an order of elements, or a space between two."""
        return bool(self.interleaved) or b"> <" in self.raw

    def with_tree(self, tree: Any) -> ParsedDocument:
        """Caches the tree that was just read from this XML document, so that a later edit need not read it again.

        Returns the document with the tree. A small document does without it until an editor has used this reader for
        the first time.
        """
        if self.root is not None and isinstance(self.reader, Reader) and not self.reader.has_editor:
            return self
        form = exact_form(tree)
        return self if form is None else replace(self, tree=tree, fingerprint=hash(form))

    def utf8(self) -> bytes:
        """Returns the original document in UTF-8, without its DOCTYPE."""
        return split_doctype(to_utf8(self.raw, self.parser.encoding))[1]

    def root_text(self) -> str:
        """Returns the original document from its root element on."""
        document = self.utf8()
        return document[prolog_end(document) :].decode()

    def read_tree(self) -> Any:
        """Returns the original tree, without any changes."""
        if self.tree is not None and hash(exact_form(self.tree)) == self.fingerprint:
            return self.tree
        return self.arrays.apply(self._read_again())

    def as_source(self, tree: Any) -> XmlDocument | None:
        """Describes the document for the check that finds namespaces or an element order lost in copies of its tree.

        Returns None if a copy can lose nothing.
        """
        raw = self.raw
        lossy = [] if self.interleaved else ["order"]
        is_wide = b"\0" in raw[:4]
        has_namespaces = is_wide or b"xmlns" in raw or b"xml:" in raw
        if not has_namespaces or self.reader.prefixes is not None or "namespaces" in self.lossy:
            if not self.interleaved:
                return None
            lossy += NAMESPACE_LOSSES
        elif not is_wide and b"xmlns:" not in raw and b"xml:" not in raw:
            lossy.append("attribute namespaces")
        is_jsonml = isinstance(self.reader, JsonmlReader)
        return XmlDocument(raw=raw, tree=tree, parse=self.parser.parse, lossy=lossy, is_jsonml=is_jsonml)

    def note_lost_spaces(self, written: Any) -> None:
        """Notes a doubt if a new document loses a space between two elements, as in `<p><b>Do</b> <i>not</i></p>`.

        `written` is the tree of the new document.
        """
        if (
            "mixed" not in self.lossy
            and b"> <" in self.raw
            and len(self.raw) <= LARGE_BYTES
            and isinstance(self.reader, Reader)
        ):
            spaced = (self.parser.parse(self.raw) if self.root is None else self.root).xpath(_SPACED_ELEMENTS)
            names = {frozenset(self.reader.elements[child.tag] for child in element) for element in spaced}
            if names and _has_children(written, names):
                remedy = 'at the read write mode = "jsonml" to keep it, or lossy = ["mixed"] if it does not matter'
                note_guess("a space between two elements is left out", remedy, is_notice=True)

    def _read_again(self) -> Any:
        """Reads the tree from the original bytes or the parsed root, in the cheapest way that suits them."""
        is_small = len(self.raw) <= SHARED_PARSER_MAX_BYTES
        if self.simple_reader is not None and self.root is None and is_small and not self.is_part:
            with suppress(NotSimple):
                return self.simple_reader.document(self.raw)
        if len(self.raw) > LARGE_BYTES and isinstance(self.reader, Reader) and not self.is_part:
            with suppress(NeedsWholeDocument):
                return read_in_chunks(self.parser.checked_utf8(self.raw), self.reader)
        root = self.parser.parse(self.raw) if self.root is None else self.root
        return self.reader.content(root) if self.is_part else self.reader.document(root)


def _has_children(tree: Any, names: set[frozenset[str]]) -> bool:
    """Returns whether some element of a tree has exactly the children of one of these sets of names."""
    if isinstance(tree, dict):
        return frozenset(key for key in tree if str(key)[:1] != "@") in names or _has_children([*tree.values()], names)
    return isinstance(tree, list) and any(_has_children(item, names) for item in tree)


def read_read_names(memory: ParsedDocument, root: Element | None) -> ReadNames:
    """Collects the namespaces of the original document. Most changes add no names, and do not need them."""
    prefixes = memory.reader.prefixes
    root = memory.parser.parse_whole(memory.raw) if root is None else root
    return ReadNames(root, elements=TreeKeys("", prefixes), attributes=TreeKeys("@", prefixes))


def _serialize_node(node: Element) -> str:
    return etree.tostring(node, encoding="unicode", with_tail=False)


def _lines_before(root: Element) -> list[str]:
    """Returns the comments and processing instructions before the root, in their order."""
    return [_serialize_node(item) for item in root.itersiblings(preceding=True)][::-1]


class OutputForm(Struct, frozen=True, kw_only=True):
    """The form of the output, from the options of the step. None and 0 keep the form of the original document."""

    encoding: str | None = None
    declaration: bool | None = None
    indent: int = 0
    lossy: Sequence[Loss] = ()
    has_root_name: bool = False
    changes_markup: bool = False
    writes_null: bool = True

    def needs_rewrite(self, encoding: str) -> bool:
        """Returns whether a document in this encoding must be written again although its content is unchanged."""
        has_own_form = self.declaration is not None or self.indent > 0 or self.changes_markup
        return has_own_form or self.encoding not in (None, encoding)


class Editor:
    """Writes trees that were read from XML. `writer` writes new elements and new documents."""

    def __init__(self, writer: Writer, form: OutputForm) -> None:
        self._writer = writer
        self._form = form

    def write(self, tree: Any, memory: ParsedDocument) -> bytes:
        """Writes the tree by editing its original, or as a new document if the changes do not fit.

        Raises EncodeError when a new one would lose content of the original.
        """
        if isinstance(memory.reader, Reader):
            memory.reader.has_editor = True
        old_tree = memory.read_tree()
        with suppress(CannotPatch):
            return self._splice(old_tree, tree, memory)
        return self._write_parsed(old_tree, tree, memory)

    def _splice(self, old_tree: Any, tree: Any, memory: ParsedDocument) -> bytes:
        """Replaces texts and attribute values in the original, without parsing it.

        Raises CannotPatch for any other change.
        """
        reader = memory.reader
        if not isinstance(reader, Reader) or TYPE_TAG in reader.attributes or memory.is_part or self._form.indent:
            raise CannotPatch
        tree = keep_attributes(old_tree, tree, "body", keep_null=self._form.writes_null)
        key, content = self._writer.split_root(tree)
        original = memory.utf8()
        start = prolog_end(original)
        text = original[start:].decode().rstrip(WHITESPACE)
        if key not in old_tree or text.endswith(("-->", "?>")) or is_same(old_tree[key], content):
            raise CannotPatch
        edited = Splice(text, self._writer).apply(old_tree[key], content, f"body.{key}")
        prolog = []
        if original.count(b"<", 0, start) > original.startswith(b"<?xml "):
            parser = etree.XMLParser(**parser_options(content_only=False, long_texts=True))
            prolog = _lines_before(etree.fromstring(original[:start] + b"<root/>", parser))
        return self._assemble_document(before=prolog, root=edited, after=[], memory=memory, original=original)

    def _write_parsed(self, old_tree: Any, tree: Any, memory: ParsedDocument) -> bytes:
        """Parses the original and patches its elements, or writes a new document if that fails.

        First the tree gets back the `xsi:type` that the reader hides, and the attributes of replaced elements.
        """
        root = memory.parser.parse_whole(memory.raw)
        reader = memory.reader
        is_large = len(memory.raw) > LARGE_BYTES
        read_names = cache(partial(read_read_names, memory, root if is_large else None))
        if is_large:
            read_names()  # before the root is changed: parsing it again would double the memory
        tree_with_root = self._with_part_name(tree, reader.elements[root.tag], memory)
        if isinstance(reader, Reader):
            if memory.is_part:
                old_tree = {reader.elements[root.tag]: old_tree}
            if TYPE_TAG in reader.attributes:
                typed = replace(memory, reader=reader.with_types(), simple_reader=None, tree=None).read_tree()
                typed = {reader.elements[root.tag]: typed} if memory.is_part else typed
                old_tree, tree_with_root = typed, restore_types(old_tree, typed, tree_with_root)
            if not is_same(old_tree, tree_with_root):
                tree_with_root = keep_attributes(old_tree, tree_with_root, "body", keep_null=self._form.writes_null)
        edited = self._patch_document(old_tree, tree_with_root, memory=memory, root=root, read_names=read_names)
        if edited is not None:
            return edited
        self._refuse_losses(memory, read_names())
        memory.note_lost_spaces(tree_with_root)
        return self._writer.write(
            tree_with_root,
            read_names=read_names(),
            doctype=memory.parser.doctype(memory.raw),
            original=memory.root_text,
        )

    def _with_part_name(self, tree: Any, name: str, memory: ParsedDocument) -> Any:
        """Wraps the tree of a split XML element in that element's name, unless the option `root` names another."""
        if memory.is_part and isinstance(memory.reader, Reader) and not self._form.has_root_name:
            return {name: tree}
        return tree

    def _patch_document(
        self, old_tree: Any, tree: Any, memory: ParsedDocument, root: Element, read_names: Callable[[], ReadNames]
    ) -> bytes | None:
        """Applies the changes to the parsed original and returns its bytes, or None if they do not fit into it."""
        if not isinstance(memory.reader, Reader):
            return self._serialize(root, memory, is_unchanged=True) if is_same(old_tree, tree) else None
        key, content = self._writer.split_root(tree)
        if key != memory.reader.elements[root.tag]:
            return None
        old_content = old_tree[key]
        is_unchanged = is_same(old_content, content)
        keeps_spelling = not self._form.indent and memory.raw.count(b"<") <= MAX_TAGS
        unedited = _serialize_node(root) if keeps_spelling else ""
        if not is_unchanged:
            try:
                Patch(root, memory.reader, self._writer, read_names).apply(old_content, content)
            except CannotPatch:
                return None
        return self._serialize(root, memory, unedited, is_unchanged=is_unchanged)

    def _refuse_losses(self, memory: ParsedDocument, read_names: ReadNames) -> None:
        """Raises EncodeError if a new document would lose content that the option `lossy` does not name."""
        lost = detect_losses(memory.parser.parse_whole(memory.raw), ordered=isinstance(memory.reader, JsonmlReader))
        if read_names.ambiguous:
            lost.add("namespaces")
        if refused := sorted(lost.difference(self._form.lossy)):
            names = ", ".join(LOSSES[loss] for loss in refused)
            options = ", ".join(f'"{loss}"' for loss in refused)
            message = f"the document came with {names}, which would be lost. Write lossy = [{options}] to allow that"
            raise EncodeError(message, code="M222", place="body")

    def _serialize(self, root: Element, memory: ParsedDocument, unedited: str = "", *, is_unchanged: bool) -> bytes:
        """Returns the bytes of the document, with its original encoding and declaration unless the options change them.

        With `unedited`, the root before the changes, all that is unchanged keeps its spelling.
        """
        form = self._form
        if is_unchanged and not form.needs_rewrite(detect_encoding(memory.raw, memory.parser.encoding)):
            return memory.raw
        original = memory.utf8()
        if form.indent:
            etree.indent(root.getroottree(), space=" " * form.indent)
        edited = _serialize_node(root)
        if unedited:
            original_root = original[prolog_end(original) :].decode()
            if not original_root.startswith(unedited):
                edited = respell(edited, unedited, original_root)
        before = _lines_before(root)
        after = list(map(_serialize_node, root.itersiblings()))
        return self._assemble_document(before=before, root=edited, after=after, memory=memory, original=original)

    def _assemble_document(
        self, before: list[str], root: str, after: list[str], memory: ParsedDocument, original: bytes
    ) -> bytes:
        """Joins the declaration, the DOCTYPE, the root and the lines before and after it, and encodes them."""
        form = self._form
        doctype = memory.parser.doctype(memory.raw)
        encoding = form.encoding or detect_encoding(memory.raw, memory.parser.encoding)
        root = self._writer.with_value_prefixes(root, memory.root_text)
        if form.changes_markup:
            root = self._writer.with_markup(root)
        lines = [*before, *filter(None, [doctype]), root, *after]
        has_declaration = form.declaration
        if has_declaration is None:  # only UTF-8 and UTF-16 are known without one
            has_declaration = original.startswith(b"<?xml ") or not encoding.startswith(("utf-8", "utf-16"))
        if has_declaration:
            standalone = _STANDALONE.match(original)
            standalone_text = standalone[1].decode() if standalone is not None else ""
            lines.insert(0, f'<?xml version="1.0" encoding="{encoding_label(encoding)}"{standalone_text}?>')
        return encode_text("\n".join(lines) + ("\n" if original.endswith(b"\n") else ""), encoding)
