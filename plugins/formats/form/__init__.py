"""The codec `form`: the fields of an HTML form. `reader` reads both kinds of forms, `writer` writes them."""

from collections.abc import Iterable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Final, Literal

from esb_plugins.formats.form import reader
from esb_plugins.formats.form.writer import MULTIPART, URLENCODED, fields_of, write_multipart, write_pairs
from esb_plugins.formats.limits import check_size
from esb_plugins.formats.marked_text import narrowed
from msgspec import Struct

from esb import (
    Component,
    Context,
    Decoded,
    DecodeError,
    Encoding,
    OptionError,
    Part,
    Reach,
    Sample,
    Size,
    TreeRules,
    WrittenSize,
    hook,
    with_charset,
)

BOUNDARY: Final = "esb-form-7c1f5d0a93e64b28b6d4"
"""A codec has one media type for all its bodies. A value that has this text in it is refused."""


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`multipart`: writes `multipart/form-data`, which can have files. `nested`: with `"brackets"` an object within the
    body is written as `outer[inner]`."""

    format: Literal["form"] = "form"
    encoding: Encoding = Encoding("utf-8")
    multipart: bool = False
    nested: Literal["refuse", "brackets"] = "refuse"
    max_size: Size = Size(64_000_000)


class FormCodec:
    """Reads and writes the fields of an HTML form, URL-encoded or multipart."""

    wants_types = True
    written_size = WrittenSize(names="items")

    def __init__(self, options: Options) -> None:
        self._options = options
        media_type = f"{MULTIPART}; boundary={BOUNDARY}" if options.multipart else URLENCODED
        self.media_type = with_charset(media_type, options.encoding)

    def decode(self, body: bytes, /) -> Decoded:
        check_size(body, self._options.max_size, "form", offset=0)
        return Decoded(reader.read_untyped(narrowed(body), self._options.encoding), plain=True)

    def decode_part(self, raw: bytes, /) -> Decoded:
        return self.decode(raw)

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part]:
        raise DecodeError(
            "a form is read as a whole, and cannot be split while it is read. Make a list of its fields with a map",
            code="M219",
            place="body",
        )

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        options = self._options
        fields = fields_of(tree, options.encoding, brackets=options.nested == "brackets")
        return (
            write_multipart(fields, BOUNDARY, options.encoding)
            if options.multipart
            else write_pairs(fields, options.encoding)
        )

    def keeps(self, codec: object) -> bool:
        """Returns False: a body is never sent with its original bytes, because they may be the other kind of form."""
        return False


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[FormCodec]:
    if "a=".encode(options.encoding) != b"a=":
        raise OptionError("encoding", f"a form cannot be in {options.encoding}", 'write for example "windows-1252"')
    return nullcontext(FormCodec(options))


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="form",
            about="The fields of an HTML form, URL-encoded or multipart with files",
            options=Options,
            main="format",
            tree=TreeRules(flat=True),
            escapes=lambda field: r"^urlEncode\(\)|%[0-9A-F]{2}",
            reach=Reach.nothing,
            reading=frozenset({"max_size"}),
            writing=frozenset({"multipart", "nested"}),
            traits=lambda options: ["pure", "record"],
            open=open_codec,
            sample=Sample(body=b"name=J%C3%B6rg+Lee&tag=a&tag=b"),
            example='do = [{ read = "form" }, { write = "json" }]',
        )
    ]
