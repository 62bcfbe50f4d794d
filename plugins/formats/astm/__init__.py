"""The codec `astm`: the records of laboratory analysers, ASTM E1394 (CLSI LIS2).

Begin with `AstmCodec` here. `reader` builds the tree, `writer` the text, and `delimiters` converts one field.
"""

import codecs
from collections.abc import Iterable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Final, Literal

import msgspec
from esb_plugins.formats.astm.reader import MESSAGES, read_lines, read_messages
from esb_plugins.formats.astm.writer import Writer
from esb_plugins.formats.hl7.charsets import Charsets
from esb_plugins.formats.limits import check_size
from esb_plugins.formats.marked_text import narrowed

from esb import (
    Component,
    Context,
    Decoded,
    DecodeError,
    EncodeError,
    Encoding,
    HeaderRule,
    OptionError,
    Part,
    Reach,
    Sample,
    Size,
    TreePath,
    TreeRules,
    hook,
    refuse_other_format,
)

DEFAULT_ENCODING: Final = "iso8859-1"
RESULT: Final = b"H|\\^&|||Analyser\rP|1||7\rO|1|S1||^^^GLU\rR|1|^^^GLU|5.4|mmol/L\rL|1|N\r"


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the codec `astm`."""

    format: Literal["astm"] = "astm"
    encoding: Encoding | None = None
    many: bool = False
    """Whether the tree has `messages` also for a single message."""
    newline: Literal["\r", "\r\n", "\n"] | None = None
    max_size: Size = Size(64_000_000)


class Original(msgspec.Struct, frozen=True):
    """The text that a tree was read from."""

    text: str
    encoding: str


class AstmCodec:
    """Reads and writes the messages of laboratory analysers in ASTM E1394."""

    wants_types = True
    media_type = "text/x-astm"
    personal = ("P", "C.4", "O.17", "O.18", "R.11", "Q.3")

    def __init__(self, options: Options) -> None:
        self._options = options
        self._encoding = str(options.encoding or DEFAULT_ENCODING).removesuffix("-sig")

    def decode(self, body: bytes, /) -> Decoded:
        """The tree of one message, or `{"messages": [...]}`."""
        return self._decode(body, many=self._options.many)

    def _decode(self, body: bytes, *, many: bool) -> Decoded:
        check_size(body, self._options.max_size, line=1)
        if body.lstrip()[:1] not in (b"H", b"h"):
            body = narrowed(body)
            refuse_other_format(body[:64])
        declared = "utf-8" if body.startswith(codecs.BOM_UTF8) else self._encoding
        text, encoding = Charsets(declared, use_msh_18=False).decode(body, [], 1)
        messages = read_messages(read_lines(text), encoding)
        tree = {MESSAGES: messages} if many or len(messages) > 1 else messages[0]
        return Decoded(tree, memory=Original(text, encoding), plain=True)

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Reads a part that `parts` has stored: one message, or a record with all that belongs to it."""
        return Decoded(msgspec.json.decode(raw)) if raw.startswith(b"{") else self._decode(raw, many=False)

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes a message or several. Unchanged fields keep their text."""
        old = memory if isinstance(memory, Original) else Original("", self._encoding)
        encoding = self._encoding_to_write(old)
        text = Writer(old.text, old.encoding, encoding, self._options.newline).write(tree)
        try:
            return text.encode(encoding)
        except UnicodeEncodeError as error:
            message = (
                f"U+{ord(text[error.start]):04X} is not in {encoding}. Set the option encoding to that of the receiver"
            )
            raise EncodeError(message, code="M225") from None

    def _encoding_to_write(self, memory: Any) -> str:
        is_inherited = self._options.encoding is None and isinstance(memory, Original)
        return memory.encoding if is_inherited else self._encoding

    def encoding_of(self, data: bytes, memory: Any, /) -> str:
        """Returns the encoding of bytes that this codec has read or written."""
        return HeaderRule.find_encoding(data) or self._encoding_to_write(memory)

    def keeps(self, codec: object) -> bool:
        """Whether this codec writes the form that `codec` reads, so that unchanged bytes can be sent as they are."""
        return isinstance(codec, AstmCodec)

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part]:
        """Yields each message, or the patients or queries of a single message."""
        is_whole = path in (MESSAGES, "rows", "")
        decoded = self._decode(b"".join(chunks), many=is_whole)
        if is_whole:
            lines = read_lines(decoded.memory.text)
            for message in decoded.tree[MESSAGES]:
                first = message["H"]["at"]
                last = message["L"]["at"]
                text = "".join(line.text + line.end for line in lines[first - 1 : last])
                raw = text.encode(self._encoding if decoded.memory.encoding == self._encoding else "utf-8-sig")
                part = self._decode(raw, many=False)
                yield Part(part.tree, raw, first, {}, memory=part.memory)
        elif isinstance(decoded.tree.get(path), list):
            outer = {"H": decoded.tree["H"]}
            yield from (Part(item, msgspec.json.encode(item), item["at"] or None, outer) for item in decoded.tree[path])
        else:
            message = f'"{path}" cannot be split. Split "{MESSAGES}", or "P" or "Q" of a single message'
            raise DecodeError(message, code="M219", place=f"body.{path}")


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[AstmCodec]:
    if options.encoding and not "H|\r".encode(options.encoding).endswith(b"H|\r"):
        raise OptionError("encoding", f"{options.encoding} is not possible for ASTM", "use one that extends ASCII")
    return nullcontext(AstmCodec(options))


def _is_record(name: str) -> bool:
    return len(name) == 1 and name.isupper()


def _line_fault(path: TreePath) -> str:
    """Says why a line of a field list begins with a name that no message and no record has; else ""."""
    name = path.keys[0]
    if _is_record(name) or name in (MESSAGES, "at") or name.isdecimal():
        return ""
    return f'no record is named "{name}"; write a path such as "R.4"'


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="astm",
            about="The records of laboratory analysers, ASTM E1394",
            options=Options,
            main="format",
            reach=Reach.nothing,
            reading=frozenset({"many", "max_size"}),
            writing=frozenset({"newline"}),
            tree=TreeRules(
                numbered=True,
                messages=MESSAGES,
                of_message=_is_record,
                line_fault=_line_fault,
                calendar_times=True,
            ),
            traits=lambda options: ["pure"],
            open=open_codec,
            sample=Sample(body=RESULT * 2, media_type=AstmCodec.media_type, parts=MESSAGES),
            example='do = [{ read = "astm" }, { write = "json" }]',
        )
    ]
