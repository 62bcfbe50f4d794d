"""Reading avoids work that ordinary documents do not need, and still finds what is unusual."""

import cProfile
import random
from collections import Counter

import pytest
from esb_plugins.formats.xml.parser import check_attribute_count
from support.open_codecs import xml_codec
from support.profiles import count_python_calls

from esb import DecodeError

NAMESPACES = 'xmlns:p="urn:p" xmlns:q="urn:q"'


def calls_of_read(text: str, *, before: str = "") -> Counter[str]:
    """The calls of Python functions by their names, for a codec that has read this document and `before`."""
    codec = xml_codec()
    codec.decode((before or text).encode())
    codec.decode(text.encode())
    with cProfile.Profile() as profile:
        codec.decode(text.encode())
    return count_python_calls(profile)


def order(lines: int) -> str:
    line = '\n <p:line>\n  <q:id>1</q:id>\n  <q:name>bolt</q:name>\n  <q:price in="EUR">1.50</q:price>\n </p:line>'
    return f"<order {NAMESPACES}>{line * lines}\n</order>"


def test_a_line_with_prefixes_and_an_attribute_takes_four_calls() -> None:
    assert calls_of_read(order(400)).total() - calls_of_read(order(300)).total() <= 4 * 100


def test_another_version_of_a_namespace_in_earlier_traffic_costs_nothing() -> None:
    other_version = order(3).replace("urn:p", "urn:p2")
    assert calls_of_read(order(3), before=other_version) == calls_of_read(order(3))


@pytest.mark.parametrize(
    "text", ["<a {}><p:b/></a>", "<p:a {}><p:b><q:c/></p:b></p:a>", '<a {} p:schemaLocation="x"><b/></a>']
)
def test_a_document_that_does_not_begin_simply_goes_to_the_parser_at_once(text: str) -> None:
    assert "_simple_text" in calls_of_read(f"<p:a {NAMESPACES}><p:b/></p:a>")
    assert "_simple_text" not in calls_of_read(text.format(NAMESPACES))


@pytest.mark.parametrize("children", ["<p:b/><p:b/><q:b/><q:b/>", "<p:b/><c/><q:b/><c/><c/>"])
def test_one_name_in_two_namespaces_is_refused_among_other_repetitions(children: str) -> None:
    with pytest.raises(DecodeError, match="differ only by namespace"):
        xml_codec().decode(f"<a {NAMESPACES}>{children}</a>".encode())


@pytest.mark.parametrize("space", ["\x85", "\xa0", "\u2028", "\u3000"])
def test_a_space_of_unicode_beside_an_element_is_text(space: str) -> None:
    codec = xml_codec()
    assert codec.decode(f"<a>{space}<b>1</b></a>".encode()).tree["a"]["#text"] == space
    assert codec.decode(f"<a><b>1</b>{space}</a>".encode()).tree["a"]["#text"] == f"1{space}"


@pytest.mark.parametrize("space", "\x0b\x0c\x1c\x1d\x1e\x1f")
def test_a_control_character_is_never_taken_for_indentation(space: str) -> None:
    for spelling in (space, f"&#{ord(space)};", f"<![CDATA[{space}]]>"):
        with pytest.raises(DecodeError):
            xml_codec().decode(f'<?xml version="1.1"?><a><b/>{spelling}</a>'.encode())


def test_the_first_tag_with_too_many_attributes_is_found_wherever_it_stands() -> None:
    dice = random.Random(80)
    for _ in range(500):
        limit = dice.choice([1, 2, 7, 256])
        counts = dice.choices([0, 1, limit], k=dice.randrange(12))
        lines = [b"<a" + b' b=""' * count + b">" + b"=" * dice.choice([0, 3, 2000]) for count in counts]
        check_attribute_count(b"\n".join(lines), limit)
        at = dice.randint(0, len(lines))
        lines.insert(at, b"<a" + b' b=""' * (limit + 1))
        with pytest.raises(DecodeError) as caught:
            check_attribute_count(b"\n".join(lines), limit)
        assert caught.value.line == at + 1


def test_only_a_codec_that_edits_pays_for_a_fingerprint_and_its_first_edit_equals_the_next() -> None:
    assert "exact_form" not in calls_of_read(order(3))
    codec = xml_codec()
    for _ in range(2):
        decoded = codec.decode(order(2).encode())
        decoded.tree["order"]["line"][0]["name"] = "nut"
        assert codec.encode(decoded.tree, decoded.memory).decode() == order(2).replace("bolt", "nut", 1)
    assert decoded.memory.fingerprint
