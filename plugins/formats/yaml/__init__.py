"""The codec `yaml`: YAML 1.2 as plain data.

`no` and `2026-03-01` are texts, tags are refused, and the number of values that aliases stand for is limited. `reader`
reads, `writer` writes. Begin with `YamlCodec` here.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from itertools import repeat
from typing import Any, Final, Literal

from esb_plugins.formats.limits import check_range, check_size
from esb_plugins.formats.many_documents import list_documents
from msgspec import Struct
lazy from esb_plugins.formats.yaml import reader, writer
lazy from esb_plugins.formats.yaml.reader import Reader

from esb import (
    Component,
    Context,
    Decoded,
    Part,
    Reach,
    Sample,
    Size,
    WrittenSize,
    file_of,
    hook,
    spell_tree,
)

MAX_DEPTH: Final = 200


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the codec `yaml`."""

    format: Literal["yaml"] = "yaml"
    many: bool = False
    """Whether the body has several documents, each after `---`: `{"rows": [...]}`."""
    depth: int = 100
    """The most nested levels."""
    max_size: Size = Size(16_000_000)
    """The largest body that is read as a whole."""


class YamlCodec:
    """Reads and writes YAML."""

    wants_types = True
    written_size = WrittenSize(names="fields")
    media_type = "application/yaml"

    def __init__(self, options: Options, is_text: Callable[[list[str]], bool] | None = None) -> None:
        self._options = options
        self._is_text = is_text
        self._open_reader = reader.Reader
        self._format_leaf = writer.format_leaf
        self._write_documents = writer.write_documents

    def with_texts(self, is_text: Callable[[list[str]], bool], /) -> YamlCodec:
        """Returns a codec that reads the values at the paths of `is_text` as strings, exactly as they are written. The
        bytes of a part have them in quotes.
        """
        return YamlCodec(self._options, is_text)

    def decode(self, body: bytes, /) -> Decoded:
        """Reads a document, or with `many` several as `{"rows": [...]}`.

        Raises DecodeError with line and field path.
        """
        check_size(body, self._options.max_size, line=1)
        reader = self._open_reader(body, self._options.depth, self._is_text)
        documents = list(self._read_documents(reader, 10**9 if self._options.many else 2))
        if self._options.many:
            return Decoded({"rows": [tree for _, tree in documents]})
        if len(documents) != 1:
            reader.line = documents[1][0] if documents else 1
            reader.refuse(
                "there are several documents, which need many = true" if documents else "there is no document"
            )
        return Decoded(documents[0][1])

    def decode_part(self, raw: bytes, /) -> Decoded:
        """The tree of one part, which is a document."""
        reader = self._open_reader(raw, self._options.depth)
        reader.start_document()
        return Decoded(reader.read_document())

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes UTF-8 with keys in the order of the tree. Texts that a reader could misread are in quotes."""
        trees = list_documents(tree) if self._options.many else [tree]
        return (
            self._write_documents([spell_tree(item, self._format_leaf, self._options.depth) for item in trees])
            if trees
            else b""
        )

    def keeps(self, codec: object) -> bool:
        """Whether this codec writes the format that `codec` reads, so that unchanged bytes can be sent as they are."""
        return isinstance(codec, YamlCodec) and codec._options.many == self._options.many

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part]:
        """Yields the items of the list at `path`; the documents for `rows` with the option `many`. An error ends
        them."""
        reader = self._open_reader(file_of(chunks), self._options.depth, self._is_text)
        outer: dict[str, Any] = {}
        if self._options.many and path == "rows":
            outer["rows"] = []
            trees = self._read_documents(reader, 10**9)
        else:
            trees = self._read_items(reader, path.split(".") if path else [], outer)
        for line, tree in trees:
            raw = self._write_documents([spell_tree(tree, self._format_leaf, MAX_DEPTH)])
            yield Part(tree=tree, raw=raw, line=line, outer=outer)

    def outers(self, content: Callable[[], Iterable[bytes]], path: str, fields: object, /) -> Iterable[Any] | None:
        """Returns for each item of a split the rest of the document, without the list that is split.

        The rest is the same for all items. Returns None with the option `many`.
        """
        if self._options.many:
            return None
        outer: dict[str, Any] = {}
        reader = self._open_reader(file_of(content()), self._options.depth, self._is_text)
        deque(self._read_items(reader, path.split("."), outer, keeps_rest=True), maxlen=0)
        return repeat(outer)

    def _read_documents(self, reader: Reader, limit: int) -> Iterator[tuple[int, Any]]:
        """Yields (line, tree) of each document, at most `limit`."""
        while limit and reader.start_document():
            yield reader.line, reader.read_document()
            limit -= 1

    def _read_items(
        self, reader: Reader, keys: list[str], before: dict[str, Any], *, keeps_rest: bool = False
    ) -> Iterator[tuple[int, Any]]:
        """Yields (line, tree) of the items of the list under these names. Adds the fields before the list to
        `before`, and with `keeps_rest` those after it."""
        depth = self._options.depth
        place = "body"
        owners: list[dict[str, Any]] = []
        event = reader.next_event() if reader.start_document() else None
        for level, wanted in enumerate(keys, 1):
            if type(event).__name__ != "MappingStartEvent":
                reader.refuse(f"there are no fields at {place}", "M219", place)
            while (key := reader.read_key(place)) != wanted:
                if key is None:
                    if level < len(keys):
                        reader.refuse(f"there is no {wanted} at {place}", "M219", f"{place}.{wanted}")
                    self._check_rest(reader, owners, keys)
                    return
                before[key] = reader.read_value(reader.next_event(), f"{place}.{key}", depth)
            owners.append(before if keeps_rest else {**before, wanted: {}})
            before[wanted] = before = {}
            event, place = reader.next_event(), f"{place}.{wanted}"
        if type(event).__name__ == "SequenceStartEvent":
            yield from reader.read_items(event, place, depth)
        elif type(event).__name__ != "ScalarEvent" or reader.read_value(event, place, depth) is not None:
            reader.refuse(f"the value at {place} is not a list", "M219", place)
        self._check_rest(reader, owners, keys)

    def _check_rest(self, reader: Reader, owners: list[dict[str, Any]], keys: list[str]) -> None:
        """Adds the content after the list to the objects around it. Raises DecodeError for a key that comes again, or a
        second document."""
        for level, owner in reversed(list(enumerate(owners))):
            place = ".".join(["body", *keys[:level]])
            while (key := reader.read_key("body")) is not None:
                if key in owner:
                    reader.refuse(f'the key "{key[:40]}" occurs twice', "M211")
                owner[key] = reader.read_value(reader.next_event(), f"{place}.{key}", self._options.depth)
        reader.next_event()
        if reader.start_document():
            reader.refuse('there are several documents. Write many = true and split = "rows"')


def read_file(content: bytes) -> Any:
    """Parses a YAML file of the configuration, such as a contract."""
    return YamlCodec(Options()).decode(content).tree


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[YamlCodec]:
    check_range("depth", options.depth, 1, MAX_DEPTH)
    return nullcontext(YamlCodec(options))


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="yaml",
            about="YAML 1.2 as plain data: no tags, no automatic dates, limited aliases",
            options=Options,
            main="format",
            reach=Reach.nothing,
            traits=lambda options: ["pure", "rows"] if options.many else ["pure"],
            needs={"yaml": "yaml"},
            reading=frozenset({"max_size"}),
            open=open_codec,
            sample=Sample(body=b"id: A-1\nlines:\n- qty: 2\n  price: 1.50\n"),
            example='do = [{ read = "yaml" }, { write = "json" }]',
        )
    ]
