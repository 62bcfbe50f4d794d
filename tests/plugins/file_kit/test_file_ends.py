"""Which files end within a line, and which prove their end."""

import gzip

import pytest
from esb_plugins.file_kit.file_ends import ends_within_line, has_end_mark
from support.workbooks import workbook

COMPLETE = [
    "Müller,1250\n",
    "a\x011250\r",
    '{"a": {"b": [1]}, "c": 2}',
    "[[1], [2]]",
    '<?xml version="1.0"?><!-- <b> --><a x="1"><b/><b>1</b></a>',
    '<a x="1"/>',
    "UNB+UNOA:1+A+B'UNH+1'UNZ+1+77'",
    "ISA*00~GE*1*1~IEA*1*000000905~",
]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "cp1252", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("text", COMPLETE)
def test_a_text_waits_wherever_it_is_cut_and_not_when_it_is_complete(text: str, encoding: str) -> None:
    assert not ends_within_line(text.encode(encoding))
    assert all(ends_within_line(text[:end].encode(encoding)) for end in range(1, len(text)))


@pytest.mark.parametrize("content", [b"", gzip.compress(b"a", mtime=0), b"%PDF-1.4\n%%EOF", b'{"a":1}\n{"a":2}'])
def test_other_complete_files_do_not_wait(content: bytes) -> None:
    assert not ends_within_line(content)


def test_a_long_text_is_judged_by_its_end_before_the_reserved_room() -> None:
    assert ends_within_line(b"1,1000\n" * 5000 + b"3,12" + bytes(100))
    assert not ends_within_line(("1,1000\n" * 5001).encode("utf-16"))


@pytest.mark.parametrize(
    "content",
    [*(text.encode() for text in COMPLETE[2:]), b"%PDF-1.4\n1 0 obj\n%%EOF", b"BHS|^\rMSH|^\rBTS|1", workbook([["a"]])],
    ids=range(9),
)
def test_only_a_whole_document_has_its_end_mark(content: bytes) -> None:
    assert has_end_mark(content)
    assert not any(has_end_mark(content[:end]) for end in range(len(content))[-60:])


@pytest.mark.parametrize(
    "content", [b"a,b\n1,2\n", b'{"a":1}\n{"a":2}\n', b"MSH|^\rPID|1\r", gzip.compress(b"a", mtime=0)]
)
def test_lines_and_unknown_bytes_have_no_end_mark(content: bytes) -> None:
    assert not has_end_mark(content)
