"""A copybook with an 01 level for each kind of record reads and writes a file that has them all."""

from decimal import Decimal
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.copybook import esb_codecs
from support.open_codecs import opened

from esb import BadPart, DecodeError, EncodeError, OptionError
from esb.testing.harness import open_harness

[COPYBOOK] = esb_codecs()
HEAD = "01 HEAD.\n05 NO PIC 9(3).\n05 KIND PIC X.\n"
TEXT = f"{HEAD}01 ITEM.\n05 SKU PIC X(3).\n05 KIND PIC X.\n05 QTY PIC 99.\n"
PACKED = TEXT.replace("PIC 99", "PIC S9V99 COMP-3")
SAME_LENGTH = PACKED.replace("01 ITEM", "05 FILLER PIC XX.\n01 ITEM REDEFINES HEAD")
WHEN = {"HEAD": 'body.KIND == "H"', "ITEM": 'body.KIND == "I"'}
ROWS = [{"record": "HEAD", "NO": 7, "KIND": "H"}, {"record": "ITEM", "SKU": "A-1", "KIND": "I", "QTY": Decimal(2)}]


def codec_of(folder: Path, layout: str, **options: Any) -> Any:
    (folder / "a.cpy").write_text(layout)
    return opened(COPYBOOK, folder, layout="a.cpy", **options)


@pytest.mark.parametrize("choice", [{"when": WHEN}, {"when": {"HEAD": WHEN["HEAD"]}}])
@pytest.mark.parametrize(
    ("layout", "ends"), [*product([TEXT, PACKED], ["line", "rdw", "length"]), (SAME_LENGTH, "length")]
)
def test_each_record_is_read_and_written_by_its_level(layout: str, ends: str, choice: Any, tmp_path: Path) -> None:
    data = codec_of(tmp_path, layout, ends=ends).encode({"rows": ROWS * 2})
    reader = codec_of(tmp_path, layout, ends=ends, **choice)
    assert reader.decode(data).tree == {"rows": ROWS * 2}
    assert [reader.decode_part(part.raw).tree for part in reader.parts([data], "rows")] == ROWS * 2


def test_a_record_of_no_kind_or_with_a_wrong_number_is_rejected_alone(tmp_path: Path) -> None:
    codec = codec_of(tmp_path, TEXT, ends="line", encoding="ascii", when=WHEN)
    parts = codec.parts([b"007X\nabcH\n007H02\nA-1I02\n"], "rows")
    assert [part.error.code if isinstance(part, BadPart) else part.tree for part in parts] == [
        "M387", "M388", "M387", ROWS[1]
    ]  # fmt: skip


def test_one_chosen_level_adds_no_field_and_several_need_it(tmp_path: Path) -> None:
    assert codec_of(tmp_path, TEXT, record="head", encoding="ascii").decode(b"007H").tree == {
        "rows": [{"NO": 7, "KIND": "H"}]
    }
    with pytest.raises(EncodeError, match="record must be one of HEAD, ITEM"):
        codec_of(tmp_path, TEXT).encode({"NO": 7, "KIND": "H"})


@pytest.mark.parametrize(("options", "fault"), [({}, "has the records HEAD, ITEM"), ({"when": WHEN}, "HEAD 4, ITEM 8")])
def test_a_reader_must_know_the_level_and_the_end_of_a_record(options: Any, fault: str, tmp_path: Path) -> None:
    layout = TEXT + "05 NOTE PIC X OCCURS 0 TO 2 DEPENDING ON QTY.\n"
    with pytest.raises(OptionError, match=fault):
        codec_of(tmp_path, layout, **options).check_reading()


def head_with(padding: str, ends: str, encoding: str) -> bytes:
    record = f"007H{padding}".encode(encoding)
    if ends == "rdw":
        return (len(record) + 4).to_bytes(2) + b"\0\0" + record
    return record + "\n".encode(encoding) if ends == "line" else record


@pytest.mark.parametrize("encoding", ["ascii", "cp037"])
@pytest.mark.parametrize("ends", ["line", "rdw", "length"])
@pytest.mark.parametrize("layout", [TEXT, PACKED], ids=["text", "packed"])
def test_only_spaces_behind_a_shorter_level_are_padding(layout: str, ends: str, encoding: str, tmp_path: Path) -> None:
    codec = codec_of(tmp_path, layout, ends=ends, encoding=encoding, when=WHEN)
    codec.check_reading()
    item = codec.encode(ROWS[1])
    for padding in ["  "] if ends == "length" else ["", " ", "  "]:
        data = head_with(padding, ends, encoding) + item
        assert [codec.decode_part(part.raw).tree for part in codec.parts([data * 2], "rows")] == ROWS * 2
    for padding in (" x", "\0\0", "   "):
        with pytest.raises(DecodeError):
            codec.decode(head_with(padding, ends, encoding) + item)


def test_a_file_that_ends_within_the_padding_of_a_fixed_length_is_cut_off(tmp_path: Path) -> None:
    with pytest.raises(DecodeError, match="ends within"):
        codec_of(tmp_path, TEXT, encoding="ascii", when=WHEN).decode(b"A-1I02007H ")


async def test_a_route_that_reads_without_a_choice_does_not_start() -> None:
    route = '[route.r]\nfrom = { memory = "r" }\ndo = [{ read = "copybook", layout = "maps/a.cpy" }]\nto = ["x"]\n'
    text = f'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.x]\nmemory = "x"\n{route}'
    with pytest.raises(Exception, match="has the records HEAD, ITEM"):
        async with open_harness(text, files={"maps/a.cpy": TEXT}):
            pass
