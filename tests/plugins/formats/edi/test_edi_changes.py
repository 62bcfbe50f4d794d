"""The writer checks and writes only once what two trees or two messages have in common. It gives the bytes of a writer
that takes each value by itself."""

import copy
import random
from decimal import Decimal

import pytest
from esb_plugins.formats.edi import writer
from support.edi_messages import codec_for, edifact, x12

from esb import MessageError

ORDER = "BEG*00*SA*PO1**20260301~HL*1**S~PO1*1*10*EA*9.25**VP*A:1~PID*F****Thing~CTT*1~"
ORDERS = "BGM+220+PO?+1+9'DTM+137:20260301:102'LIN+1++4001:EN'QTY+21:5'CNT+2:1'"
VALUES = [
    "", "new", "Müller", "a*b", "a+b:", "a?", "one\ntwo", None, 1, Decimal("1.0"), True, [], ["A", "", ""], ["A", 2],
    ["", "B:"], {"repeats": ["A", ["B", "C"]]},
]  # fmt: skip
SEGMENTS = [["REF", "A", ""], ["HL", "", "", "I"], ["CTT"], ["SE", "1"], ["ref"], [], [["REF", "B"]], "REF"]


def changed(message, chance: random.Random):
    segments, value = list(message["segments"]), chance.choice(VALUES)
    at = chance.randrange(len(segments))
    match chance.randrange(6):
        case 0:
            return {**message, "interchange": {**message["interchange"], chance.choice(["sender", "9.2"]): value}}
        case 1:
            return {**message, chance.choice(["reference", "type", "5.2"]): value}
        case 2:
            segments.insert(at, chance.choice(SEGMENTS))
        case 3:
            del segments[at]
        case _:
            element = chance.randrange(1, 5)
            segments[at] = [*segments[at][:element], value, *segments[at][element + 1 :]]
    return {**message, "segments": segments}


def written_after_changes(seed: int) -> bytes | str:
    chance = random.Random(seed)
    count = chance.randint(1, 3)
    body = chance.choice([x12("850", *[ORDER] * count), edifact("ORDERS", *[ORDERS] * count)])
    body = chance.choice([body, body.replace(b"~P", b"*~\nP").replace(b"'Q", b":'\nQ")])
    codec = codec_for(body)
    decoded = codec.decode(body)
    messages = list(decoded.tree["messages"])
    for at in chance.choices(range(count), k=2):
        messages[at] = changed(messages[at], chance)
    try:
        return codec.encode({"messages": messages[:: chance.choice([1, 1, -1])]}, decoded.memory)
    except MessageError as error:
        return str(error)


@pytest.mark.slow
def test_any_change_gives_the_bytes_of_the_writer_that_takes_each_value_by_itself(monkeypatch):
    seeds = range(200)
    found = list(map(written_after_changes, seeds))
    monkeypatch.setattr(writer.SegmentWriter, "_plain_text", lambda *_: None)
    monkeypatch.setattr(writer.TreeWriter, "_message", writer.TreeWriter._complete)
    monkeypatch.setattr(writer, "_tags_of_flat", lambda _: None)
    monkeypatch.setattr(writer, "_has_only_texts", lambda _: False)
    assert found == list(map(written_after_changes, seeds))
    assert sum(type(result) is bytes for result in found) > len(seeds) / 3


@pytest.mark.parametrize("body", [x12("850", ORDER), edifact("ORDERS", ORDERS), x12("850", ORDER) + b"\n"])
@pytest.mark.parametrize("is_part", [False, True])
def test_a_tree_that_is_changed_in_place_is_written_with_its_change(body, is_part):
    codec = codec_for(body)
    decoded = codec.decode_part(body) if is_part else codec.decode(body)
    (decoded.tree if is_part else decoded.tree["messages"][0])["segments"][0][1] = "77"
    expected = body.replace(b"BEG*00", b"BEG*77").replace(b"BGM+220", b"BGM+77")
    assert codec.encode(decoded.tree, decoded.memory) == expected
    assert codec.encode(copy.deepcopy(decoded.tree), decoded.memory) == expected
