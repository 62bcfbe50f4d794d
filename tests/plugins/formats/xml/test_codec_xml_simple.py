"""The short way for simple XML gives the tree of the whole parser, or leaves the document to it."""

import json
import random
from typing import Any

import pytest
from esb_plugins.formats.xml.parser import Parser
from esb_plugins.formats.xml.reader import Reader
from esb_plugins.formats.xml.shape_pattern import OtherShape
from esb_plugins.formats.xml.simple_reader import CHECK_EVERY, CHECKED_FIRST, LEARNING_CHARS, NotSimple, SimpleReader
from support.open_codecs import xml_codec

from esb import DecodeError

SIMPLE = [
    b"<a/>",
    b"<a></a>",
    b'<a id="1"/>',
    b"<a> </a>",
    b"<a id='1' nr=\"2\" >text</a>\n",
    b'<?xml version="1.0" encoding="UTF-8" standalone="yes"?>\r\n<a>\r\n  <b>x\r\ny</b>\r\n  <c><b/></c>\r\n</a>\r\n',
    b'<a xmlns="urn:x" xmlns:xsd="http://www.w3.org/2001/XMLSchema"><d>1</d><e/><d k="v"><f>2</f></d><d/></a>',
    "<a><b>Müller &amp; Söhne &amp;lt; 3 > 2 &quot;</b><b>😀</b></a>".encode(),
    b'<?xml version="1.0" encoding="windows-1252"?><a>Koeln</a>',
    b'\xef\xbb\xbf<?xml version="1.0"?><!DOCTYPE a><a>1</a>',
    b'<a id="1" xmlns="urn:x" nr="2"><b/></a>',
    b"<a><a><a>1</a></a><a>2</a></a>",
    b'<p:a xmlns:p="urn:p" id="1"><p:b>p:1</p:b><p:c><p:b/></p:c></p:a>',
    b'<p:a xmlns:p="urn:p" xmlns="urn:x"><b>1</b><a>2</a></p:a>',
    b'<p:a xmlns:p="urn:p"/>',
]
PIECES = [
    *"<>/&;\"'= \t\r\n:!?-[]a1é\0\x0b\x7f\x85\u2028\ufffe",
    *("<b>", "</b>", "<b/>", "</a>", "<a>", "<c>", "</c>", "]]>", "<![CDATA[x]]>", "<!-- x -->", "<?x y?>", "&#10;"),
    *(
        "&lt;",
        "&nbsp;",
        ' id="1"',
        ' xmlns="urn:y"',
        ' xmlns=""',
        ' xmlns:p=""',
        ' xmlnsx="1"',
        ' xml:lang="de"',
        "xmlns",
        "p:",
        "<p:b>",
        "</p:b>",
    ),
]


def simple_reader(depth: int = 100, max_attributes: int = 256) -> SimpleReader:
    return SimpleReader(Parser(max_attributes=max_attributes), depth, max_attributes)


def outcomes(
    body: bytes, depth: int = 100, max_attributes: int = 256, short: SimpleReader | None = None
) -> tuple[str | None, str]:
    """The trees of the fast path (None: it declines) and of the full parser. Keys keep their order."""
    parser = Parser(max_attributes=max_attributes)
    try:
        reader = Reader(depth=depth, max_attributes=max_attributes)
        whole = json.dumps(reader.document(parser.parse(body)))
    except DecodeError as error:
        whole = f"refused: {error}"
    try:
        return json.dumps((short or simple_reader(depth, max_attributes)).document(body)), whole
    except NotSimple:
        return None, whole
    except DecodeError as error:
        return f"refused: {error}", whole


def changed(text: str, dice: random.Random) -> str:
    for _ in range(dice.randint(1, 3)):
        at = dice.randint(0, len(text))
        text = text[:at] + dice.choice([*PIECES, "", "", ""]) + text[at + dice.choice([0, 0, 0, 1, 3]) :]
    return text


def random_model(dice: random.Random, levels: int = 3) -> dict[str, Any]:
    """Describes elements: the chance of each attribute, and the possible counts and the model of each child."""
    counts = [[1], [1], [0, 1], [1, 2, 3], [0, 1, 2]]
    names = dice.sample(["a", "b", "c", "bb", "b.c", "d"], dice.choice([0, 1, 2, 3]) if levels else 0)
    return {
        "attributes": {
            name: dice.choice([1, 0.5]) for name in dice.sample(["id", "i", "b"], dice.choice([0, 0, 1, 2]))
        },
        "children": {name: (dice.choice(counts), random_model(dice, levels - 1)) for name in names},
    }


def random_element(name: str, model: dict[str, Any], dice: random.Random, gap: str, quote: str) -> str:
    head = name + "".join(
        f" {key}={quote}{dice.choice(['', '1', 'é /'])}{quote}"
        for key, chance in model["attributes"].items()
        if dice.random() < chance
    )
    children = "".join(
        random_element(key, below, dice, gap, quote) + gap
        for key, (counts, below) in model["children"].items()
        for _ in range(dice.choice(counts))
    )
    content = gap + children if children else dice.choice(["", " ", "1", "x &amp;lt; '/>", "&lt;b/&gt;"])
    return f"<{head}>{content}</{name}>" if content or dice.random() < 0.5 else f"<{head}{dice.choice(['', ' '])}/>"


def is_read_by_pattern(reader: SimpleReader, text: str) -> bool:
    try:
        reader.patterns["a"].document(text)
    except OtherShape, KeyError:
        return False
    return True


@pytest.mark.parametrize("body", SIMPLE)
def test_the_fast_path_reads_a_simple_document_as_the_same_tree(body: bytes) -> None:
    short, whole = outcomes(body)
    assert short == whole


@pytest.mark.parametrize(
    "text",
    [
        "<p:a{}><p:b>1</b></p:a>",
        "<p:a{}><p:b>1<p:/b></p:a>",
        "<p:a{}><b>1</p:b></a>",
        "<p:a{}><p:b/><b/></p:a>",
        "<q:a{}/>",
        "<p:a><p:b{}/></p:a>",
    ],
)
def test_a_prefix_that_hides_a_fault_is_left_to_the_parser(text: str) -> None:
    short, whole = outcomes(text.format(' xmlns:p="urn:p"').encode())
    assert short is None and whole.startswith("refused")


@pytest.mark.slow
def test_no_changed_document_is_read_differently_or_passes_although_it_is_broken() -> None:
    dice, taken = random.Random(19), 0
    for _ in range(10_000):
        text = changed(dice.choice(SIMPLE).decode(), dice)
        short, whole = outcomes(text.encode(), dice.choice([1, 2, 100, 100]), dice.choice([1, 256, 256]))
        assert short in (None, whole), text
        taken += short is not None and short[0] == "{"
    assert taken > 300


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_a_learned_pattern_gives_the_tree_of_the_parser_and_passes_no_broken_document(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The comparison would hide a difference.
    monkeypatch.setattr(SimpleReader, "_compare_with_lxml", lambda self, root, tree, body: tree)
    dice, taken = random.Random(seed), 0
    for _ in range(15):
        model, spelling = random_model(dice), (dice.choice(["", "\n  "]), dice.choice("\"'"))
        texts = [random_element("a", model, dice, *spelling) for _ in range(20)]
        limits = dice.choice([2, 100, 100]), dice.choice([1, 256, 256])
        reader = simple_reader(*limits)
        for text in texts[:3]:
            if outcomes(text.encode(), *limits, reader)[0] is not None:
                reader.learn(reader.document(text.encode()), text)
        taken += sum(is_read_by_pattern(reader, text) for text in texts)
        for text in [*texts, texts[0] * 2, *(changed(text, dice) for text in texts[:3] * 30)]:
            short, whole = outcomes(text.encode(), *limits, reader)
            assert short in (None, whole), text
    assert taken > 50


def order(lines: int, note: str = "") -> str:
    line = f'\n  <b nr="1">\n    <sku>A</sku>{note}\n    <price currency="EUR">1.50</price>\n  </b>'
    return f'<a id="{lines}">\n  <c><name>N &amp; M</name></c>{line * lines}\n</a>'


def test_the_pattern_is_learned_from_the_traffic_for_any_number_of_lines_and_optional_fields() -> None:
    reader, rare = simple_reader(), order(2, "<note/>")
    for _ in range(LEARNING_CHARS // len(order(3)) + 1):
        reader.document(order(3).encode())
    assert [is_read_by_pattern(reader, text) for text in (order(1), order(500), rare)] == [True, True, False]
    for _ in range(2000):
        reader.document(rare.encode())
    for text in (order(1), order(500), rare):
        assert is_read_by_pattern(reader, text)
        short, whole = outcomes(text.replace("<a ", '<a xmlns="urn:x" ').encode(), short=reader)
        assert short == whole


def test_invented_names_do_not_fill_the_memory() -> None:
    reader = simple_reader()
    wide = f"<a>{''.join(f'<n{number}/>' for number in range(400))}</a>"
    long = f"<a>{''.join(f'<n{number:0200}/>' for number in range(100))}</a>"
    for text in [*(f"<r{number}/>" for number in range(40)), wide, long, "<a>" * 50 + "</a>" * 50]:
        reader.learn(reader.document(text.encode()), text)
    assert 0 < len(reader.patterns) <= 16
    assert "a" not in reader.patterns


@pytest.mark.parametrize("body", [b"<b/>", b"<b>1</b>", b"<b><c>1</c></b>"])
def test_a_root_that_is_named_in_arrays_is_no_list(body: bytes) -> None:
    short, whole = outcomes(body)
    assert short == whole


def test_the_trees_of_two_documents_share_nothing() -> None:
    codec, body = xml_codec(), b'<a><b k="v"/><c k="v"><d/></c></a>'
    first = [codec.decode(body).tree for _ in range(1000)][-1]
    first["a"]["b"]["@k"] = first["a"]["c"]["@k"] = "changed"
    assert codec.decode(body).tree == {"a": {"b": {"@k": "v"}, "c": {"@k": "v", "d": ""}}}


def with_wrong_shape(monkeypatch: pytest.MonkeyPatch, wrong_from: int, tree: Any) -> tuple[SimpleReader, list[str]]:
    """A reader whose pattern for `a` gives `tree` from its use of that number on, and the texts that it has read."""
    reader, texts = simple_reader(), []
    for text in (order(3), "<z>1</z>"):
        reader.learn(reader.document(text.encode()), text)
    right = reader.patterns["a"].document
    monkeypatch.setattr(
        reader.patterns["a"],
        "document",
        lambda text: texts.append(text) or (tree if len(texts) >= wrong_from else right(text)),
    )
    return reader, texts


@pytest.mark.slow
@pytest.mark.parametrize("wrong_from", [1, CHECKED_FIRST, CHECK_EVERY, 2 * CHECK_EVERY])
def test_a_wrong_shape_is_switched_off_and_logged_and_its_document_gets_the_tree_of_the_parser(
    wrong_from: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    reader, texts = with_wrong_shape(monkeypatch, wrong_from, {"a": "wrong"})
    body = order(1).replace("N &amp; M", "Meier").encode()
    _, whole = outcomes(body)
    assert {json.dumps(reader.document(body)) for _ in range(wrong_from)} == {whole}
    for _ in range(LEARNING_CHARS // len(body) + 1):
        assert outcomes(body, short=reader) == (None, whole)
    assert (len(texts), list(reader.patterns)) == (wrong_from, ["z"])
    (record,) = caplog.records
    assert record.levelname == "ERROR" and "switched off" in record.getMessage()
    assert "Meier" not in caplog.text and "wrong" not in record.getMessage()


def test_a_shape_that_changes_the_order_of_keys_is_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    reader, _ = with_wrong_shape(monkeypatch, 1, {"a": {"d": "2", "c": "1"}})
    assert list(reader.document(b"<a><c>1</c><d>2</d></a>")["a"]) == ["c", "d"]


def test_a_shape_that_passes_a_broken_document_is_switched_off_and_the_document_refused(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    reader, _ = with_wrong_shape(monkeypatch, 1, {"a": ""})
    with pytest.raises(DecodeError):
        reader.document(b"<a><Meier></a>")
    assert "a" not in reader.patterns
    assert "switched off" in caplog.text and "Meier" not in caplog.text


def test_the_parser_reads_the_first_documents_after_each_learning_and_then_one_in_a_thousand(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reader, parsed, parse = simple_reader(), [], Parser.parse
    monkeypatch.setattr(Parser, "parse", lambda self, body: parsed.append(body) or parse(self, body))
    for text in (order(1), order(1, "<note/>")):
        reader.learn(reader.document(text.encode()), text)
        parsed.clear()
        for _ in range(3000):
            reader.document(text.encode())
        assert len(parsed) == CHECKED_FIRST + 3
