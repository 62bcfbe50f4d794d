"""A text with elements in it keeps its words in their order, or the message is refused."""

import copy

import pytest
from support.open_codecs import json_codec, xml_codec

from esb import EncodeError
from esb.expressions import Environment
from esb.message.guesses import Guess, noting_guesses

NOTE = b"<Job><Note>Do <b>not</b> ring <i>before <u>noon</u></i>.</Note><Street>Mill Lane 3<br/>Dover</Street></Job>"


def test_a_text_with_elements_in_it_is_read_as_a_whole_and_in_order() -> None:
    job = xml_codec().decode(NOTE).tree["Job"]
    assert job["Note"] == {
        "#text": "Do not ring before noon.",
        "#mixed": True,
        "b": "not",
        "i": {"#text": "before ", "u": "noon"},
    }
    assert job["Street"]["#text"] == "Mill Lane 3\nDover"
    assert b"Do not ring before noon." in json_codec().encode({"Job": job})


def test_a_text_before_its_elements_stays_alone() -> None:
    price = b"<Price>10.50<Unit>box</Unit></Price>"
    tree = xml_codec().decode(price).tree
    assert tree == {"Price": {"#text": "10.50", "Unit": "box"}}
    assert xml_codec(declaration=False).encode(tree) == price


def test_a_new_document_never_moves_the_words() -> None:
    note = xml_codec().decode(NOTE).tree["Job"]["Note"]
    with pytest.raises(
        EncodeError, match='^body.Task.Note is .*take its "#text". To keep all, read with mode = "jsonml"'
    ) as caught:
        xml_codec().encode({"Task": {"Note": note}})
    assert (caught.value.code, caught.value.place) == ("M222", "body.Task.Note")
    assert b"<Note>Do not ring before noon.</Note>" in xml_codec().encode({"Task": {"Note": note["#text"]}})


def test_the_order_can_be_given_up_but_no_word_is_written_twice() -> None:
    tree = xml_codec().decode(b"<a>x <b>one</b> y<c/></a>").tree
    written = xml_codec(lossy=["mixed"], declaration=False).encode({"d": tree["a"]})
    assert written == b"<d>x  y<b>one</b><c/></d>"


def test_a_change_elsewhere_leaves_the_text_and_its_elements_as_they_are() -> None:
    codec = xml_codec()
    decoded = codec.decode(NOTE)
    tree = copy.deepcopy(decoded.tree)
    tree["Job"]["Note"]["b"] = "never"
    tree["Job"]["No"] = 7
    expected = NOTE.replace(b">not<", b">never<").replace(b"</Job>", b"<No>7</No></Job>")
    assert codec.encode(tree, decoded.memory) == expected


@pytest.mark.slow
def test_texts_that_are_nested_again_and_again_are_refused() -> None:
    deep = b"<a>" * 60 + b"x" * 5_000_000 + b"<b/>y</a>" * 60
    with pytest.raises(Exception, match='Write mode = "jsonml"'):
        xml_codec().decode(deep)


@pytest.mark.parametrize(
    "expression", ['body.Note["#text"]', 'body.Note[?"#text"].orValue("")', 'body.Note[*]["#text"].join("")']
)
@pytest.mark.parametrize(
    ("note", "text", "has_notice"),
    [
        ("<Note>Do <b>not</b></Note>", "Do ", True),
        ("<Note>Do <b>not</b> ring</Note>", "Do not ring", False),
        ('<Note by="Ann">Ring<br/></Note>', "Ring", False),
        ("<Note>Ring</Note>", "Ring", False),
    ],
)
def test_a_text_that_ends_in_an_element_is_not_cut_in_silence(
    expression: str, note: str, text: str, has_notice: bool
) -> None:
    found: list[Guess] = []
    with noting_guesses(found.append):
        assert Environment().compile(expression).evaluate({"body": xml_codec().decode(note.encode()).tree}) == text
    assert any(guess.is_notice for guess in found) == has_notice


@pytest.mark.parametrize("expression", ['body.N == "Do not"', '!("Do not" != body.N)'])
@pytest.mark.parametrize(
    ("note", "is_equal", "has_notice"),
    [
        ("Do <b>not</b>", False, True),
        ("<b>Do</b> <i>not</i>", False, True),
        ("<b>Do</b> not", True, False),
        ("<b>1</b> <i>2</i>", False, False),
    ],
)
def test_an_element_with_children_does_not_differ_from_its_text_in_silence(
    expression: str, note: str, is_equal: bool, has_notice: bool
) -> None:
    found, body = list[Guess](), xml_codec().decode(f"<N>{note}</N>".encode()).tree
    with noting_guesses(found.append):
        assert Environment().compile(expression).evaluate({"body": body}) is is_equal
    assert any(guess.is_notice for guess in found) == has_notice
