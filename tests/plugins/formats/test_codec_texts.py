"""Any text that people or programs write comes through every text format unchanged, or is refused with a reason."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.open_codecs import csv_codec, json_codec, xml_codec

from esb import DecodeError, EncodeError

pytestmark = pytest.mark.slow

NO_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
"""Characters that XML 1.0 does not have."""

MEANINGFUL = st.sampled_from(
    [
        *"<>&\"',;\t\r\n\\{}= \u00a0\u2028\ufeff\u202e\x00\x1f\ufffe",
        "&amp;",
        "]]>",
        "<!--",
        '""',
        "\r\n",
        "%s",
        "null",
        "1e5",
    ]
)
"""What one of the formats, a spreadsheet or a terminal gives a meaning of its own."""
texts = st.lists(MEANINGFUL | st.text(st.characters(exclude_categories=["Cs"]), max_size=5), max_size=8).map("".join)


@given(texts, texts)
def test_a_text_comes_through_unchanged_or_is_refused(one, other):
    rows, doc = {"rows": [{"a": one, "b": other}, {"a": other, "b": one}]}, {"doc": {"@a": one, "b": other}}
    for codec, tree, unknown in ((json_codec(), rows, None), (csv_codec(), rows, "\0"), (xml_codec(), doc, NO_XML)):
        if unknown is not None and re.search(unknown, one + other):
            with pytest.raises(EncodeError) as refused:
                codec.encode(tree)
            assert refused.value.code == "M225"
        else:
            assert codec.decode(codec.encode(tree)).tree == tree


names = st.text("abcdefghij", min_size=1, max_size=6)


@given(
    st.lists(names, min_size=1, max_size=8, unique=True), st.sampled_from(["SYSTEM 'other.txt'", "'&{0};&{0};&{0};'"])
)
def test_a_document_that_declares_entities_is_refused_before_any_is_read(entities, value):
    """Neither a file is read nor a text multiplied, whole and as a stream."""
    declared = "".join(
        f"<!ENTITY {name} {value.format(before)}>" for before, name in zip(["lt", *entities], entities, strict=False)
    )
    body = f"<!DOCTYPE doc [{declared}]><doc><b>&{entities[-1]};</b></doc>".encode()
    with pytest.raises(DecodeError) as whole:
        xml_codec().decode(body)
    with pytest.raises(DecodeError) as streamed:
        list(xml_codec().parts([body[at : at + 20] for at in range(0, len(body), 20)], "doc.b"))
    assert whole.value.code == streamed.value.code == "M216"


@given(st.integers(1, 3000))
def test_elements_within_elements_are_read_or_refused_at_any_depth(depth):
    body = b"<a>" * depth + b"</a>" * depth
    try:
        assert xml_codec().decode(body).tree.keys() == {"a"}
    except DecodeError as error:
        assert depth > 100
        assert error.code in ("M210", "M214")
