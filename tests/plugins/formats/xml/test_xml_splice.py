"""Values that are put into the original text give the document that editing its elements gives."""

import random
from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.formats.xml.codec import XmlCodec
from esb_plugins.formats.xml.options import Options
from esb_plugins.formats.xml.patch import CannotPatch
from lxml import etree

from esb import EncodeError, Encoding, MessageError

NAMESPACES = {"p": "urn:p", "q": "urn:q"}
CODECS = [
    XmlCodec(Options(), {}),
    XmlCodec(Options(prefixes=True), NAMESPACES),
    XmlCodec(Options(arrays=["r.a", "r.a.ab"]), {}),
    XmlCodec(Options(declaration=True), {}),
]
WRITERS = [*CODECS, XmlCodec(Options(encoding=Encoding("iso8859-1")), {})]
TEXTS = ["", "t", "ä €", " ", "1 &amp; 2", "&lt;a&gt;"]
SECTIONS = ["<!--<a>x</a>-->", "<?pi <a/>?>", "<![CDATA[<a>]]>"]
ODD_TEXTS = ["&#228;", "a/>b", "x\r\ny"]
VALUES = ["new", "<&>\"'", "ö€\U0001f600", "a\r\n\tb", "]]>", 7, True, Decimal("1.50"), "p:name"]
ODD_VALUES = ["", None, "\x01", ["x"], {"b": "x"}, b"x"]


def element(chance: random.Random, depth: int, *, is_odd: bool, name: str = "") -> str:
    """An element that is spelt as lxml does, unless `is_odd`."""
    name = name or chance.choice(["a", "a", "ab", "b", "b", "p:c", "q:d", "é", "é", "p:a" if is_odd else "a"])
    start = name + (' xmlns:p="urn:p" xmlns:q="urn:q"' if name == "r" else "")
    for key in chance.sample(["id", "a", "p:x", "q:id"], chance.choice([0, 0, 1, 2])):
        spellings = [f"\r\n{key} = 'v id=\"w\"'", f' {key}="&#65;"'] if is_odd else []
        start += chance.choice([f' {key}="v"', *spellings])
    if depth and (name == "r" or chance.random() < 0.5):
        gaps = ["", "", "", "\n ", *SECTIONS[:2], *(["\r\n"] * 3 + ["mixed"] if is_odd else [])]
        children = [element(chance, depth - 1, is_odd=is_odd) for _ in range(chance.randint(1, 4))]
        content = "".join(child + chance.choice(gaps) for child in children)
    else:
        content = chance.choice(TEXTS * 4 + SECTIONS + (ODD_TEXTS if is_odd else []))
    return f"<{start}>{content}</{name}>" if content or (is_odd and chance.random() < 0.5) else f"<{start}/>"


def document(chance: random.Random, *, is_odd: bool) -> bytes:
    encoding = chance.choice(["utf-8", "utf-8", "utf-16", "windows-1252"])
    declaration = f'<?xml version="1.0" encoding="{encoding}"?>' if encoding != "utf-8" or chance.random() < 0.5 else ""
    before = chance.choice(["", "", "\n", "<!-- <r> -->\r\n", "<?style x?>", "<!DOCTYPE r>\n<!--c-->"])
    after = chance.choice(["", "", "\n", "\r\n", "<!--end-->"])
    return (declaration + before + element(chance, 3, is_odd=is_odd, name="r") + after).encode(encoding)


def changed(chance: random.Random, value: Any) -> Any:
    if isinstance(value, dict) and chance.random() < 0.97:
        key = chance.choice(list(value))
        return {**value, key: changed(chance, value[key])}
    if isinstance(value, list) and value:
        at = chance.randrange(len(value))
        return [*value[:at], changed(chance, value[at]), *value[at + 1 :]]
    return chance.choice(VALUES * 4 + ODD_VALUES)


def outcome(write: Any, *arguments: Any) -> Any:
    try:
        return write(*arguments)
    except EncodeError as error:
        return error.code


def content_of(written: bytes) -> bytes:
    return etree.tostring(etree.fromstring(written).getroottree(), method="c14n")


@pytest.mark.slow
def test_spliced_values_give_the_document_of_the_full_writer() -> None:
    chance, spliced = random.Random(42), 0
    for number in range(900):
        is_odd = bool(number % 2)
        body, reader = document(chance, is_odd=is_odd), chance.choice(CODECS)
        editor = (WRITERS[-1] if number % 10 == 0 else reader)._editor
        try:
            decoded = reader.decode(body)
        except MessageError:  # siblings that differ only by their namespace
            continue
        tree = decoded.tree
        for _ in range(chance.randint(1, 3)):
            tree = {"r": changed(chance, tree["r"])}
        try:
            quick = outcome(editor._splice, decoded.tree, tree, decoded.memory)
        except CannotPatch:
            continue
        full = outcome(editor._write_parsed, decoded.tree, tree, decoded.memory)
        spliced += 1
        if quick != full:
            assert is_odd or isinstance(quick, str), (body, tree)
            is_refused = isinstance(quick, str) and isinstance(full, str)  # of several faults either may be named
            assert is_refused or content_of(quick) == content_of(full), (body, tree)
    assert spliced > 250


@pytest.mark.parametrize("root", ["<r>", "<r><!-- read by lxml -->", "<r>" + " " * 1_000_000], ids=len)
def test_a_tree_that_is_changed_in_place_is_written_with_its_changes(root: str) -> None:
    decoded = CODECS[0].decode(f"{root}<a><b>1</b></a><c>2</c></r>".encode())
    decoded.tree["r"]["a"]["b"] = "3"
    assert CODECS[0].encode(decoded.tree, decoded.memory).endswith(b"<a><b>3</b></a><c>2</c></r>")
    both = {"r": {**decoded.tree["r"], "c": "4"}}
    assert CODECS[0].encode(both, decoded.memory).endswith(b"<a><b>3</b></a><c>4</c></r>")


def test_a_changed_text_needs_no_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    body = b"<p:r xmlns:p='urn:p'>\r\n<p:a><p:id>1</p:id></p:a><!--<p:id>--><p:id x='1'>2</p:id></p:r>"
    decoded = CODECS[0].decode(body)
    monkeypatch.delattr("esb_plugins.formats.xml.parser.Parser._parse")
    assert CODECS[0].encode({"r": {**decoded.tree["r"], "id": "3"}}, decoded.memory) == body.replace(b">2<", b">3<")
