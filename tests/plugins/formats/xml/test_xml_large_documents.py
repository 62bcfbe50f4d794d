"""A large XML document is read in chunks, with the same result and in less memory."""

import subprocess
import sys

import pytest
from esb_plugins.formats.xml.large_document import read_in_chunks
from esb_plugins.formats.xml.parser import Parser
from esb_plugins.formats.xml.path_types import build_path_tree
from esb_plugins.formats.xml.reader import Reader
from support.open_codecs import xml_codec
from support.paths import ROOT

from esb import DecodeError

FILLING = f"<f>{'x' * 1000}</f>" * 1100


@pytest.mark.slow
def test_the_tree_is_the_same_wherever_the_chunks_end() -> None:
    body = '<a xmlns="u" n="1">\n<h><a>ä&amp;<!-- c -->b</a></h> <l><i k="1"><q>2</q></i>\n<i/><j/><i>t</i></l><h/></a>'
    reader = Reader(path_tree=build_path_tree({"a.@n": "int", "a.l.i.q": "int"}))
    whole = reader.document(Parser().parse(body.encode()))
    assert {repr(read_in_chunks(body.encode(), reader, size)) for size in range(1, 120)} == {repr(whole)}


def test_text_between_the_elements_of_a_large_document_is_kept() -> None:
    assert xml_codec().decode(f"<a>{FILLING}not<b>now</b></a>".encode()).tree["a"]["#text"].endswith("xnotnow")


@pytest.mark.parametrize(
    ("end", "code"),
    [
        ("", "M210"),
        ("<b>&x;</b></a>", "M210"),
        ("<p:b/></a>", "M210"),
        ('<f xmlns="u"/></a>', "M211"),
        ("<b><c><d/></c></b></a>", "M214"),
    ],
)
def test_a_fault_of_a_large_document_is_reported(end: str, code: str) -> None:
    with pytest.raises(DecodeError) as caught:
        xml_codec(depth=2).decode(f"<a>{FILLING}{end}".encode())
    assert caught.value.code == code


MEASURE = """
import asyncio, re
from support.open_codecs import xml_codec
from lxml import etree
from esb.engine.process_memory import release_free_memory, resident_bytes
body = b"<a><b>" + b'<l n="1"><s>A1</s><q>12</q><p>1.50</p></l> ' * 100_000 + b"</b></a>"
before = resident_bytes()
xml_codec().decode(body)
print((int(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]) * 1024 - before) // len(body))
large, later = etree.fromstring(body), etree.fromstring(body[:49] + b"</b></a>")
del large
asyncio.run(release_free_memory())
print((resident_bytes() - before) // len(body))
"""


@pytest.mark.slow
def test_the_memory_of_a_large_document_is_limited_and_given_back() -> None:
    output = subprocess.check_output([sys.executable, "-c", MEASURE], cwd=ROOT / "tests")
    peak, kept = map(int, output.split())
    assert peak < 20
    assert kept < 10
