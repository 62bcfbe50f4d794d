"""The short way for simple XML gives the tree of the whole parser, or leaves the document to it."""

from __future__ import annotations

import json
import random

import pytest
from codecs_of_tests import xml_codec
from esb_plugins.formats.xml.parser import Parser
from esb_plugins.formats.xml.path_types import build_path_tree
from esb_plugins.formats.xml.reader import Reader
from esb_plugins.formats.xml.simple_reader import NotSimple, SimpleReader

from esb import DecodeError

ARRAYS = build_path_tree(["a.b", "a.c.b", "b"], {})
SIMPLE = [
    b"<a/>",
    b"<a></a>",
    b'<a id="1"/>',
    b"<a> </a>",
    b"<a id='1' nr=\"2\" >text</a>\n",
    b'<?xml version="1.0" encoding="UTF-8" standalone="yes"?>\r\n<a>\r\n  <b>x\r\ny</b>\r\n  <c><b/></c>\r\n</a>\r\n',
    b'<a xmlns="urn:x" xmlns:xsd="http://www.w3.org/2001/XMLSchema"><d>1</d><e/><d k="v"><f>2</f></d><d/></a>',
    "<a><b>Müller &amp; Söhne &amp;lt; 3 > 2 &quot;</b><b>😀</b></a>".encode(),
    b"<a><a><a>1</a></a><a>2</a></a>",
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
    ),
]


def outcomes(body: bytes, depth: int = 100, max_attributes: int = 256) -> tuple[str | None, str]:
    """What the short way reads (None: it leaves the document), and what the whole parser reads. Keys keep their order."""
    parser = Parser(max_attributes=max_attributes)
    try:
        reader = Reader(path_tree=ARRAYS, depth=depth, max_attributes=max_attributes)
        whole = json.dumps(reader.document(parser.parse(body)))
    except DecodeError as error:
        whole = f"refused: {error}"
    try:
        return json.dumps(SimpleReader(ARRAYS, depth, max_attributes).document(parser.checked_utf8(body))), whole
    except (NotSimple, DecodeError):
        return None, whole


@pytest.mark.parametrize("body", SIMPLE)
def test_a_simple_document_is_read_the_short_way_with_the_same_tree(body: bytes) -> None:
    short, whole = outcomes(body)
    assert short == whole


def test_no_changed_document_is_read_differently_or_passes_although_it_is_broken() -> None:
    dice, taken = random.Random(19), 0
    for _ in range(10_000):
        text = dice.choice(SIMPLE).decode()
        for _ in range(dice.randint(1, 3)):
            at = dice.randint(0, len(text))
            text = text[:at] + dice.choice([*PIECES, "", "", ""]) + text[at + dice.choice([0, 0, 0, 1, 3]) :]
        short, whole = outcomes(text.encode(), dice.choice([1, 2, 100, 100]), dice.choice([1, 256, 256]))
        assert short in (None, whole), text
        taken += short is not None
    assert taken > 300


@pytest.mark.parametrize("body", [b"<b/>", b"<b>1</b>", b"<b><c>1</c></b>"])
def test_a_root_that_is_named_in_arrays_is_no_list(body: bytes) -> None:
    short, whole = outcomes(body)
    assert short == whole


def test_the_trees_of_two_documents_share_nothing() -> None:
    codec, body = xml_codec(), b'<a><b k="v"/><c k="v"><d/></c></a>'
    first = codec.decode(body).tree
    first["a"]["b"]["@k"] = first["a"]["c"]["@k"] = "changed"
    assert codec.decode(body).tree == {"a": {"b": {"@k": "v"}, "c": {"@k": "v", "d": ""}}}
