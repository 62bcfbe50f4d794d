"""A document that is cut off at any byte gives no unfinished part, in every codec that is split as a stream."""

import gzip
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import pytest
from lxml import etree
from support.open_codecs import cut, opened
from support.registry_schemas import write_files
from support.small_configs import registry

from esb import DecodeError, Part
from esb.message.bodies.compression import Decompressor
from esb.message.guesses import noting_guesses
from esb.testing.plugin_checks.examples import Example

NEVER_STREAMED: Final = {"form", "json_schema", "protobuf"}


class Document(NamedTuple):
    """`body` is the codec's own sample unless it is given. `is_hidden` tells by the bytes before a cut whether the
    format cannot show it: they are a right document too, whose last part must arrive."""

    codec: str
    path: str
    body: bytes | None = None
    options: dict[str, Any] = {}
    is_hidden: Callable[[bytes], bool] = lambda start: False


def last_line(start: bytes) -> bytes:
    return start.replace(b"\r", b"\n").rpartition(b"\n")[2]


def has_all_cells(start: bytes) -> bool:
    """A last row without a line break is valid and usual."""
    return last_line(start).count(b",") == 2 and start.count(b'"') % 2 == 0


MESSAGE: Final = b"MSH|^~\\&|A|B|C|D|20260301||ORU^R01|%d|P|2.5.1\rPID|1||7\rOBX|1|NM|GLU||3500\r"
BATCH: Final = b"BHS|^~\\&|A\r" + MESSAGE % 1 + MESSAGE % 2 + b"BTS|2\r"
ORDER: Final = (
    '<Order><Line n="1"><Qty>10</Qty></Line><Line/>\n<Line><Sku>Ä&amp;<![CDATA[B]]></Sku><Qty>3500</Qty></Line></Order>'
)
LINES: Final = [{"qty": 10}, 3500, "Größe", [1, 22], True, -1.25]
CSV: Final = 'sku,note,qty\r\nÄ-1,"a ""b""\nc",10\r\nA-2,x,3500\r\nA-3,y,"12"\r\n'.encode()
DOCUMENTS: Final = {
    # All values have come when the last record L has begun.
    "astm": Document("astm", "messages", is_hidden=lambda start: last_line(start).startswith(b"L")),
    "avro": Document("avro", "rows", options={"framing": "file"}),
    "copybook": Document("copybook", "rows", b"\xc1`\xf1\x01,\xc1`\xf25\x0c"),
    "copybook rdw": Document("copybook", "rows", b"\0\x09\0\0\xc1`\xf1\x01," * 2, {"ends": "rdw"}),
    "csv": Document(
        "csv",
        "rows",
        CSV,
        {"delimiter": ",", "encoding": "utf-8"},
        lambda start: has_all_cells(start.replace(b"\nc", b"c")),
    ),
    "csv padded": Document("csv", "rows", b"a,b,c\n1,22\n3,44,55\n", {"delimiter": ",", "short": "pad"}, has_all_cells),
    "csv with a foot": Document("csv", "rows", b"a,b\n1,22\n3,44\nend\n", {"delimiter": ",", "foot": 1}),
    "edifact": Document("edifact", "messages"),
    "fixed": Document("fixed", "rows"),
    "fixed without lines": Document("fixed", "rows", b"A-1 002A-2 350", {"lines": False}),
    # Only a cut within a number shows: before the number, its blanks may have been removed.
    "fixed padded": Document(
        "fixed", "rows", b"A-1  12\nA-2 350\n", {"short": "pad"}, lambda start: len(last_line(start).rstrip()) <= 4
    ),
    "hl7": Document("hl7", "messages", is_hidden=lambda start: True),  # a message has no last segment
    # The first batch needs no BTS, so a cut between its segments is hidden.
    "hl7 batches": Document(
        "hl7", "messages", BATCH * 2, is_hidden=lambda start: start.endswith(b"\r") and b"BTS" not in start
    ),
    "json": Document("json", "lines", msgspec.json.encode({"lines": LINES, "id": 7})),
    "json list": Document("json", "", msgspec.json.encode(LINES).decode().encode("utf-16"), {"encoding": "utf-16"}),
    "json single item": Document("json", "qty", b'{"qty": 3500}', {"arrays": ["qty"]}),
    # A line that is only a number has no end.
    "jsonl": Document(
        "jsonl",
        "rows",
        b'{"qty":10}\n[1,22]\n"text"\n3500\n',
        {},
        lambda start: start[-1:].isdigit() and b"text" in start,
    ),
    "msgpack": Document("msgpack", "lines", msgspec.msgpack.encode({"lines": LINES})),
    "msgpack many": Document("msgpack", "rows", b"".join(map(msgspec.msgpack.encode, LINES)), {"many": True}),
    "text": Document("text", "rows", is_hidden=lambda start: bool(last_line(start))),
    "x12": Document("x12", "messages"),
    "xlsx": Document("xlsx", "rows"),
    "xml": Document("xml", "Order.Line", ORDER.encode()),
    "xml in UTF-16": Document("xml", "Order.Line", ORDER.encode("utf-16")),
    # Without brackets nothing marks the end of an item.
    "yaml": Document("yaml", "lines", b"lines:\n- qty: 10\n  sku: A\n- qty: 3500\n", is_hidden=lambda start: True),
    "yaml with brackets": Document("yaml", "lines", b'lines: [{qty: 10}, 3500, "a b", plain text, [1, 22]]\n'),
}


def open_document(document: Document, folder: Path) -> tuple[Any, bytes]:
    component = registry().get("codec", document.codec)
    sample = component.sample
    write_files(folder, sample.files)
    given = Example(component).change(sample.options).options
    options = {key: value for key, value in given.items() if key not in ("read", "write", "bad")}
    codec = opened(component, folder, **options | document.options)
    if document.codec == "avro":
        return codec, codec.encode({"rows": [{"id": "A-1"}, {"id": "A-22"}]})
    return codec, document.body or sample.body


def good_parts(codec: Any, chunks: Iterable[bytes], path: str) -> list[Any]:
    """The trees of the parts that would be delivered, up to an error."""
    trees: list[Any] = []
    with suppress(DecodeError):
        trees.extend(part.tree for part in codec.parts(chunks, path) if isinstance(part, Part))
    return trees


def unpacked(packed: bytes) -> Iterator[bytes]:
    decompressor = Decompressor("gzip")
    try:
        for chunk in cut(packed, 16):
            yield from decompressor.feed(chunk)
        decompressor.end()
    except ValueError as error:
        raise DecodeError(str(error)) from None


@pytest.mark.parametrize("name", registry().names("codec"))
def test_each_codec_that_streams_has_a_document(name: str, tmp_path: Path) -> None:
    if name == "zip":
        assert "record" in registry().get("codec", name).traits(None)
    elif name in NEVER_STREAMED:
        codec, body = open_document(Document(name, ""), tmp_path)
        with pytest.raises(DecodeError, match="as a whole"):
            codec.parts([body], "rows")
    else:
        assert DOCUMENTS[name].codec == name


@pytest.mark.parametrize("name", DOCUMENTS)
def test_each_part_of_a_cut_document_is_a_part_of_the_whole_document(name: str, tmp_path: Path) -> None:
    document = DOCUMENTS[name]
    codec, body = open_document(document, tmp_path)
    whole = [part.tree for part in codec.parts([body], document.path)]
    assert whole and whole == good_parts(codec, [body], document.path)
    for size in range(len(body)):
        found = good_parts(codec, [body[:size]], document.path)
        if found != whole[: len(found)]:
            assert document.is_hidden(body[:size]), (body[:size], found[-1])
            assert found[:-1] == whole[: len(found) - 1]


@pytest.mark.parametrize("name", DOCUMENTS)
def test_no_format_hides_a_cut_in_gzip(name: str, tmp_path: Path) -> None:
    document = DOCUMENTS[name]
    codec, body = open_document(document, tmp_path)
    packed = gzip.compress(body)
    whole = good_parts(codec, unpacked(packed), document.path)
    assert whole
    for size in range(len(packed)):
        found = good_parts(codec, unpacked(packed[:size]), document.path)
        assert found == whole[: len(found)], size


@pytest.mark.parametrize("rest", [b"", b"\0" * 9, b"</Order>", b"<Order><Line>1</Line></Order>"])
def test_the_finished_elements_before_a_cut_arrive(rest: bytes, tmp_path: Path) -> None:
    codec, _ = open_document(DOCUMENTS["xml"], tmp_path)
    start = b"<Order><Line>10</Line>"
    assert good_parts(codec, [start], "Order.Line") == ["10"]
    assert good_parts(codec, [start + b"<Line>35" + rest], "Order.Line") == ["10"]


def test_the_ends_that_lxml_invents_for_open_elements_make_no_part(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    class ClosingParser(etree.XMLPullParser):
        """Behaves as lxml 6.2 does, whichever version is installed."""

        def close(self) -> Any:
            self.feed(b"</Line>")
            return super().close()

    codec, _ = open_document(DOCUMENTS["xml"], tmp_path)
    monkeypatch.setattr(etree, "XMLPullParser", ClosingParser)
    assert good_parts(codec, [b"<Order><Line>10</Line><Line>35"], "Order.Line") == ["10"]


@pytest.mark.parametrize(
    ("name", "body", "options", "notices"),
    [
        ("csv", b"a,b\n1,2\n3,4", {"delimiter": ","}, 0),
        ("fixed", b"A-1 002\nA-2 010", {"short": "pad"}, 0),
        ("fixed", b"A-1 002\nA-2\n", {"short": "pad"}, 0),
        ("fixed", b"A-1 002\nA-2", {"short": "pad"}, 1),
        ("hl7", (MESSAGE % 1 + MESSAGE % 2).rstrip(), {}, 0),
        ("hl7", BATCH.rstrip(), {}, 0),
        ("hl7", BATCH.removesuffix(b"BTS|2\r"), {}, 1),
        ("hl7", BATCH.removesuffix(b"\rBTS|2\r"), {"tolerate": ["count"]}, 0),
        ("jsonl", b"1\n2", {}, 0),
        ("text", b"a\nb", {}, 0),
        ("yaml", b"a: 1\n---\na: 2", {"many": True}, 0),
    ],
)
def test_a_last_part_without_an_end_arrives_and_has_a_notice_only_with_a_second_sign_of_a_cut(
    name: str, body: bytes, options: dict[str, Any], notices: int, tmp_path: Path
) -> None:
    codec, _ = open_document(Document(name, "rows", options=options), tmp_path)
    found: list[Any] = []
    with noting_guesses(found.append):
        assert len(good_parts(codec, [body], "rows")) == 2
    assert sum(guess.is_notice for guess in found) == notices
