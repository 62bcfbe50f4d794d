"""The writer looks only at the fields that differ from the snapshot of the read. It gives the bytes of a writer that
looks at every field."""

import copy
import random

import pytest
from esb_plugins.formats.hl7 import Hl7Codec, Options, reader, writer
from esb_plugins.formats.hl7.samples import ADMISSION
from esb_plugins.formats.hl7.separators import Separators

from esb import MessageError
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

CHARSETS = [("", "utf-8"), ("UNICODE UTF-8", "utf-8"), ("8859/1", "latin-1"), ("8859/1", "cp1252")]
FIELDS = [
    "", "", "1", "Müller", "€", "A^B", "A^B^^", "^^", "A&B^C", "A&^B", "A~B^C~", '""', "A\\F\\B", "\\H\\bold\\N\\",
    "\\XC3A4\\", "4\\5", "one\\.br\\two", "one\ntwo",
]  # fmt: skip
VALUES = [
    None, "", "1", "new", "Müller", "Łódź", "a|b^c", "one\ntwo", "ADT^A08", 7, True, [], {}, ["A", "B"],
    {"1": "A", "2": "B"}, {"1": "A", "3": {"2": "x"}}, {"x": "1"}, {"formatted": "\\H\\x"},
]  # fmt: skip
KEYS = ["1", "2", "3", "4", "5", "9", "30", "120", "name", 3]
NAMES = ["PID", "PV1", "OBR", "OBX", "OBX", "OBX", "NTE", "ZAB"]


def random_message(chance: random.Random) -> bytes:
    name, encoding = chance.choice(CHARSETS)
    lines = [f"MSH|^~\\&|{chance.choice(FIELDS)}||||20260301||ORU^R01|1|P|2.5.1||||||{name}"]
    names = chance.choices(NAMES, k=chance.randrange(7))
    lines += ["|".join([segment, *chance.choices(FIELDS, k=chance.randrange(7))]) for segment in names]
    end = chance.choice(["\r", "\r", "\r", "\r\n", "\r\r"])
    text = chance.choice(["", "", "\n"]) + end.join(lines) + chance.choice([end, end, ""])
    return (text.translate(str.maketrans("|^", "#*")) if chance.random() < 0.1 else text).encode(encoding, "replace")


def segments_in(tree):
    """Each segment at any depth, with the map and the name under which it stands."""
    for name, value in list(tree.items()):
        for item in value if isinstance(value, list) else [value]:
            if str(name).isupper() and isinstance(item, dict):
                yield tree, name, item
                yield from segments_in(item)


def change_in_place(tree, chance: random.Random) -> None:
    segments = list(segments_in(tree))
    (owner, name, segment), other = chance.choice(segments), chance.choice(segments)[2]
    key, value = chance.choice(KEYS), copy.deepcopy(chance.choice(VALUES))
    match chance.randrange(10):
        case 0:
            segment.pop(key, None)
        case 1 if isinstance(segment.get(key), dict):
            segment[key][chance.choice("124")] = value
        case 2:
            segment[key] = other.get(chance.choice(KEYS))
        case 3 if name != "MSH":
            owner[name] = [item for item in owner[name] if item is not segment] if type(owner[name]) is list else None
        case 4:
            tree["ZNW"] = {"1": value}
        case 5 if "at" in segment and "at" in other:
            segment["at"], other["at"] = other["at"], segment["at"]
        case 6:
            tree["MSH"].update([chance.choice([("18", "8859/1"), ("18", "UNICODE UTF-8"), ("1", "!"), ("2", "^~")])])
        case 7:
            segment.pop("spelling", None)
        case _:
            segment[key] = value


def written_after_changes(seed: int) -> bytes | str:
    chance = random.Random(seed)
    read = Options(groups=chance.random() < 0.2, exact=chance.random() < 0.2, many=chance.random() < 0.1)
    write = Hl7Codec(Options(newline=chance.choice([None, None, None, "\r", "\n"])))
    try:
        decoded = Hl7Codec(read).decode(random_message(chance))
        tree = chance.choice([decoded.tree, copy.deepcopy(decoded.tree)])
        for _ in range(chance.randrange(5)):
            change_in_place(tree["messages"][0] if read.many else tree, chance)
        return write.encode(tree, decoded.memory)
    except MessageError as error:
        return error.code


@pytest.mark.slow
def test_any_change_gives_the_bytes_of_the_writer_that_looks_at_every_field(monkeypatch):
    seeds = range(500)
    found = list(map(written_after_changes, seeds))
    monkeypatch.setattr(reader, "_MAX_SNAPSHOT_BYTES", 0)
    monkeypatch.setattr(writer, "_MAX_SEARCHES", 0)
    for seed in seeds:
        expected = written_after_changes(seed)
        # Of two faults the full writer may meet a letter that the charset lacks first.
        assert found[seed] == expected or (expected == "M225" and type(found[seed]) is str), seed
    assert sum(type(result) is bytes for result in found) > len(seeds) / 2


def test_only_the_changed_field_is_written_and_none_is_read_again(monkeypatch):
    codec, places, write = Hl7Codec(Options()), [], Separators.write
    decoded = codec.decode(ADMISSION)
    monkeypatch.delattr(Separators, "read")
    monkeypatch.setattr(Separators, "write", lambda *given: places.append(given[2]) or write(*given))
    tree = {**decoded.tree, "PID": {**decoded.tree["PID"], "8": "M"}}
    assert codec.encode(tree, decoded.memory) == ADMISSION.replace(b"|F\r", b"|M\r")
    assert places == ["body.PID.8"]


def test_a_tree_that_is_changed_in_place_between_two_writes_is_written_as_it_is_each_time():
    codec = Hl7Codec(Options())
    decoded = codec.decode(ADMISSION)
    for name in ("OTHER", "THIRD", "EXAMPLE"):
        decoded.tree["PID"]["5"]["1"] = name
        assert codec.encode(decoded.tree, decoded.memory) == ADMISSION.replace(b"EXAMPLE", name.encode())


@pytest.mark.slow
@pytest.mark.parametrize("tree", ["message.body", "message.origin.tree"])
async def test_a_python_step_that_changes_a_tree_in_place_gets_its_change_written(tmp_path, tree):
    code = f'def rename(message):\n    {tree}["PID"]["5"]["1"] = "OTHER"\n    return message.with_body({tree})\n'
    config = """esb = 2
[bus]
plugins = "plugins"
[defaults]
owner = "a@example.org"
[route.r]
from = { memory = "in" }
do = [{ read = "hl7" }, { python = "names:rename" }, { write = "hl7" }]
to = ["out"]
[target.out]
file = "out"
"""
    file = write_config(tmp_path, config, {"plugins/names.py": code})
    plugins = load_plugins(tmp_path / "plugins")
    async with open_config_harness(load(file, plugins), plugins, tmp_path) as bus:
        await bus.send("r", ADMISSION)
        await bus.settled()
        assert bus.targets["out"].bodies == [ADMISSION.replace(b"EXAMPLE", b"OTHER")]


@pytest.mark.parametrize("last", [b"ZAB|", b"ZAB|1", b"ZAB", b"ZAB\r", b"ZAB|\r\r"])
def test_a_last_segment_is_read_with_any_end(last):
    assert Hl7Codec(Options()).decode(ADMISSION + last).tree["ZAB"]["at"] == 5
