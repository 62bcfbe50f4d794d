"""Known tags give a document the same names and order as the parser, with the same errors and notices."""

import cProfile
import gc
import random
from typing import Any
from unittest.mock import Mock

import pytest
from lxml import etree
from support.profiles import count_python_calls

from esb import ElementOrder, MessageError
from esb.message.guesses import Guess, noting_guesses
from esb.message.xml import xml_known_tags, xml_pieces

XSI = 'xmlns:i="http://www.w3.org/2001/XMLSchema-instance"'
OCCURRENCES = ["", "", 'minOccurs="0"', 'minOccurs="0" maxOccurs="unbounded"']
ATTRIBUTES = [' id="1"', ' id="50% {}"', ' g="x&amp;"', ' type="D"', f' {XSI} i:type="D"', ' schemaLocation="a b"']
RARE_ATTRIBUTES = [
    *(' xmlns=""', ' xmlns="urn:1"', ' xmlns="urn:other"', ' xmlns:t="urn:2"', ' xmlns:t="urn:x"', ' t:g="1"'),
    *(' id="><"', ' type="\t"', ' id="%b"'),
    *(" id='\"'", ' id=">"', ' id="<"', ' id="\t"', ' id = "1"', ' id="&"', " ", ' id="', f' {XSI} i:type="t:D"'),
]
RARE_TEXTS = ["x", "<!-- <a> -->", "<![CDATA[<b>]]>", "<?p >?>", ">", "]]>", "&#228;", "&e;", "\1", "\uffff", "</a>"]


def schema(number: int, content: str) -> Any:
    """All schemas use the prefix `t`, each for its own namespace."""
    names = f'xmlns:x="http://www.w3.org/2001/XMLSchema" xmlns:t="urn:{number}" targetNamespace="urn:{number}"'
    return etree.fromstring(f"<x:schema {names}>{content}</x:schema>")


def reference(name: str, more: str = "") -> str:
    return f'<x:element xmlns:n="urn:{ord(name) % 3}" ref="n:{name}" {more}/>'


def draw_group(chance: random.Random, names: list[str]) -> str:
    times = chance.choice(OCCURRENCES)
    if names == ["*"]:
        return f"<x:any {times}/>"
    if len(names) == 1:
        return reference(names[0], times) if chance.random() < 0.8 else f'<x:element name="{names[0]}" {times}/>'
    kind = chance.choice(["sequence", "sequence", "sequence", "choice", "choice", "all"])
    cut = chance.randrange(1, len(names))
    return f"<x:{kind} {times}>{draw_group(chance, names[:cut])}{draw_group(chance, names[cut:])}</x:{kind}>"


def draw_order(chance: random.Random) -> ElementOrder:
    def complex_type(named: str = "") -> str:
        names = list(chance.choice(["abcd", "abcd", "abcd", "abcda", "abc*", "abc"]))
        chance.shuffle(names)
        attribute = '<x:attribute name="g" form="qualified"/>'
        return f"<x:complexType {named}>{draw_group(chance, names)}{attribute}</x:complexType>"

    contents = [complex_type('name="D"') for _ in range(3)]
    for name in "abcd":
        contents[ord(name) % 3] += f'<x:element name="{name}">{complex_type()}</x:element>'
    return ElementOrder([schema(number, content) for number, content in enumerate(contents)])


def draw_text(chance: random.Random, *usual: str) -> str:
    return chance.choice(RARE_TEXTS if chance.random() < 0.02 else usual)


def draw_element(chance: random.Random, name: str, depth: int, attributes: str = "") -> str:
    if chance.random() < 0.15:
        attributes += chance.choice(RARE_ATTRIBUTES if chance.random() < 0.3 else ATTRIBUTES)
    if chance.random() < 0.03:
        name = f"p:{name}"
        attributes += f' xmlns:p="urn:{chance.randrange(4)}"'
    if depth == 0:
        text = draw_text(chance, "1", '"ä"!?', "&lt;", "")
        return f"<{name}{attributes}>{text}</{name}>" if text else f"<{name}{attributes}/>"
    content = draw_text(chance, "", "\n ")
    for child in chance.choices("abcd", k=chance.randrange(6)):
        content += draw_element(chance, child, chance.randrange(depth)) + draw_text(chance, "", "\n ")
    return f"<{name}{attributes}>{content}</{name}>"


def draw_document(chance: random.Random) -> bytes:
    prolog = draw_text(chance, "", '<?xml version="1.0" encoding="UTF-8"?>\n', "<?xml version='1.0'?><!--c-->")
    root = draw_element(chance, "a", 2, chance.choice(["", ' xmlns="urn:1"', ' xmlns="urn:1"']))
    return (prolog + root * chance.choice([0, 2, *[1] * 60]) + draw_text(chance, "", "\n")).encode()


def outcome(order: ElementOrder, document: bytes, namespaces: Any, is_new: bool) -> object:
    guesses: list[Guess] = []
    with noting_guesses(guesses.append):
        try:
            return order.apply(document, namespaces=namespaces, is_new=is_new), guesses
        except MessageError as error:
            return error.code, error.place, str(error), guesses


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 600), marks=pytest.mark.soak)])
def test_known_tags_agree_with_the_parser(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in seeds:
        chance = random.Random(seed)
        order = draw_order(chance)
        naming = (["all", "inner", "keep"][seed % 3], bool(seed % 2))
        for _ in range(60):
            document = draw_document(chance)
            with monkeypatch.context() as patch:
                patch.setattr(xml_known_tags, "split_document", Mock(side_effect=xml_pieces.UnusualDocument))
                wanted = outcome(order, document, *naming)
            assert outcome(order, document, *naming) == wanted, (seed, document)


def order_with_lines() -> ElementOrder:
    group = '<x:element name="{}"><x:complexType><x:sequence>{}</x:sequence></x:complexType></x:element>'.format
    root = group("a", reference("b", 'maxOccurs="unbounded"')) + '<x:element name="d"/>'
    line = group("b", reference("c") + reference("d"))
    return ElementOrder([schema(0, '<x:element name="c"/>'), schema(1, root), schema(2, line)])


@pytest.mark.parametrize(("line", "calls"), [(b'<b><c u="kg">1</c><d/></b>', 1), (b"<b><d/><c>1</c></b>", 6)])
def test_a_longer_document_with_known_tags_takes_few_calls_for_a_line(line: bytes, calls: int) -> None:
    order = order_with_lines()
    order.apply(b"<a>%b</a>" % line, namespaces="all")
    with cProfile.Profile() as profile:
        order.apply(b"<a>%b</a>" % (line * 200), namespaces="all")
    assert count_python_calls(profile).total() < calls * 200


def test_a_document_with_more_tags_than_are_kept_is_ordered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(xml_known_tags, "_MAX_KEPT_BYTES", 2000)
    order = order_with_lines()
    for _ in range(2):
        assert order.apply(b"<a><b><d/><c/></b></a>") == b"<a><b><c/><d/></b></a>"


@pytest.mark.parametrize("line", [b'<b><c u="Miller">Miller</c><d/></b>', b'<b u="Miller"><d/><c>Miller</c></b>'])
def test_texts_and_values_of_a_document_are_not_kept(line: bytes) -> None:
    order = order_with_lines()
    assert order.apply(b"<a>%b</a>" % line, namespaces="all").count(b"Miller") == 2
    waiting: list[object] = [order]
    seen = set()
    while waiting:
        held = waiting.pop()
        assert not isinstance(held, bytes) or b"Miller" not in held
        if id(held) not in seen and not callable(held):
            seen.add(id(held))
            waiting += gc.get_referents(held)
