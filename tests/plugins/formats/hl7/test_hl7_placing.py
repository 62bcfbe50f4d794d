"""The order in which the segments of a tree are written."""

from typing import Any

import pytest
from esb_plugins.formats.hl7 import Hl7Codec, Options
from support.hl7_outlines import message, names_in

from esb import EncodeError

CODEC = Hl7Codec(Options())
A, B, C = ({"1": letter} for letter in "abc")


def changed(names: str, kind: str, members: dict[str, Any]) -> bytes:
    decoded = CODEC.decode(message(names, kind))
    new = {name: value(decoded.tree[name]) if callable(value) else value for name, value in members.items()}
    return CODEC.encode({**decoded.tree, **new}, decoded.memory)


def built(kind: str, members: dict[str, Any]) -> str:
    code, _, event = kind.partition("^")
    body = CODEC.encode({"MSH": {"9": {"1": code, "2": event}, "12": "2.5.1"}, **members})
    return " ".join(line.replace("|", "") for line in body.decode().split("\r")[1:-1])


@pytest.mark.parametrize(
    ("kind", "names", "new", "expected"),
    [
        ("ORU^R01", "PID OBR OBX", "PV1", "PID PV1 OBR OBX"),
        ("ORU^R01", "PID ZPI PV1 OBR OBX", "NK1 ORC SFT PD1", "SFT PID ZPI PD1 NK1 PV1 ORC OBR OBX"),
        ("ORU^R01", "OBR OBX OBR", "PV1 PID", "PID PV1 OBR OBX OBR"),
        ("ORU^R01", "PID OBR OBX OBX", "NTE ZZZ", "PID OBR OBX OBX NTE ZZZ"),
        ("ORU^R01", "PID OBR OBX", "TQ1 SPM", "PID OBR TQ1 OBX SPM"),
        ("ADT^A08", "PID PV1 IN1 IN1", "EVN PD1 NK1 DG1 GT1", "EVN PID PD1 NK1 PV1 DG1 GT1 IN1 IN1"),
        ("ADT^A01", "EVN PID PV1 IN1 ACC", "IN2", "EVN PID PV1 IN1 IN2 ACC"),
        ("ADT^A01", "EVN PID DG1", "PV1", "EVN PID PV1 DG1"),
        ("OML^O21", "PID ORC OBR ORC OBR", "PV1 AL1", "PID PV1 AL1 ORC OBR ORC OBR"),
        ("ORM^O01", "PID OBR OBX", "ORC", "PID ORC OBR OBX"),
        ("VXU^V04", "PID RXA OBX", "ORC RXR", "PID ORC RXA RXR OBX"),
        ("SIU^S12", "SCH PID RGS AIL", "PV1 AIS", "SCH PID PV1 RGS AIS AIL"),
        ("ZPM^Z01", "PID OBR", "PV1", "PID OBR PV1"),
    ],
)
def test_a_new_segment_goes_where_the_structure_has_it(kind: str, names: str, new: str, expected: str) -> None:
    written = changed(names, kind, dict.fromkeys(new.split(), A))
    assert names_in(written) == expected
    assert [line for line in written.split(b"\r") if not line.endswith(b"|a")] == message(names, kind).split(b"\r")


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ({"ZPI": {"after": "PID"}, "ZPJ": {"after": "PID"}}, "PID ZPI ZPJ OBR OBX NTE OBR OBX NTE"),
        ({"ZAA": {"after": "OBR"}, "ZBB": {"after": "OBR[0]"}}, "PID OBR ZBB OBX NTE OBR ZAA OBX NTE"),
        ({"ZAA": {"after": "PV1"}, "PV1": A}, "PID PV1 ZAA OBR OBX NTE OBR OBX NTE"),
        ({"ZPI": {"at": 2}}, "PID ZPI OBR OBX NTE OBR OBX NTE"),
        ({"PID": lambda old: {**old, "after": "OBR[0]"}}, "OBR PID OBX NTE OBR OBX NTE"),
        ({"OBX": lambda old: [*old, A]}, "PID OBR OBX NTE OBR OBX NTE OBX"),
        ({"OBR": lambda old: [old[0], {**A, "OBX": [B]}, old[1]]}, "PID OBR OBX NTE OBR OBX OBR OBX NTE"),
        ({"OBR": lambda old: [A, *old]}, "PID OBR OBR OBX NTE OBR OBX NTE"),
        ({"ORC": [A, B]}, "PID ORC OBR OBX NTE ORC OBR OBX NTE"),
        ({"SPM": [[A, B], []]}, "PID OBR OBX NTE SPM SPM OBR OBX NTE"),
    ],
)
def test_a_new_segment_follows_the_named_one_or_the_group_before_it(members: dict[str, Any], expected: str) -> None:
    assert names_in(changed("PID OBR OBX NTE OBR OBX NTE", "ORU^R01", members)) == expected


@pytest.mark.parametrize(
    "members",
    [
        {"ORC": A},
        {"OBX": [A, B]},
        {"NTE": [A, B]},
        {"OBR": lambda old: [*old, A], "OBX": lambda old: [*old, B]},
        {"ZPI": {"after": "PV1"}},
        {"ZPI": {"after": "OBR[2]"}},
        {"ZPI": {"after": 2}},
    ],
)
def test_a_segment_whose_place_in_a_message_is_not_known_is_refused(members: dict[str, Any]) -> None:
    with pytest.raises(EncodeError) as caught:
        changed("PID OBR OBX NTE OBR OBX NTE", "ORU^R01", members)
    assert caught.value.code == "M760"


@pytest.mark.parametrize(
    ("kind", "members", "expected"),
    [
        ("ORU^R01", {"OBR": [A, B], "OBX": [[A], [B, C]]}, "OBRa OBXa OBRb OBXb OBXc"),
        ("ORU^R01", {"OBX": [[], [B]], "OBR": [A, B], "ORC": [A, B], "PID": A}, "PIDa ORCa OBRa ORCb OBRb OBXb"),
        ("ORU^R01", {"OBR": [A, B], "NTE": [[], [C]], "OBX": [[A], [B]]}, "OBRa OBXa OBRb NTEc OBXb"),
        ("ORU^R01", {"OBR": [A, B], "OBX": [[A], [B, C]], "NTE": [[[A]], [[], [C]]]}, "OBRa OBXa NTEa OBRb OBXb OBXc NTEc"),
        ("ORU^R01", {"OBR": [A, B], "OBX": [[A, B], [C]], "ZDS": [[A], [B]]}, "OBRa OBXa OBXb ZDSa OBRb OBXc ZDSb"),
        ("ORU^R01", {"PID": [A, B], "OBR": [[A], [B]], "OBX": [[[A]], [[B]]]}, "PIDa OBRa OBXa PIDb OBRb OBXb"),
        ("ORU^R01", {"OBR": [{**A, "SPM": A, "OBX": [{**B, "NTE": B}], "NTE": [C], "ORC": A}]}, "ORCa OBRa NTEc OBXb NTEb SPMa"),
        ("ORU^R01", {"ORC": [{**A, "OBX": [A], "OBR": A}, {**B, "OBR": B}]}, "ORCa OBRa OBXa ORCb OBRb"),
        ("ORM^O01", {"OBR": [{**A, "OBX": [A], "ORC": A}, {**B, "ORC": B}]}, "ORCa OBRa OBXa ORCb OBRb"),
        ("ORM^O01", {"PID": {**A, "NTE": A}, "ORC": [A, B], "OBR": [A, B]}, "PIDa NTEa ORCa OBRa ORCb OBRb"),
        ("VXU^V04", {"ORC": [A, B], "RXA": [A, B], "RXR": [None, B]}, "ORCa RXAa ORCb RXAb RXRb"),
        ("ADT^A01", {"IN1": [A, B], "IN2": [A, B]}, "IN1a IN2a IN1b IN2b"),
        ("ADT^A17", {"PID": [A, B], "PV1": [A, B]}, "PIDa PV1a PIDb PV1b"),
        ("SIU^S12", {"RGS": [{**A, "AIL": [{**B, "NTE": B}], "AIS": A}, B]}, "RGSa AISa AILb NTEb RGSb"),
        ("ZPM^Z01", {"ZAA": [{**A, "ZBB": [A, B]}, {**B, "ZBB": C}]}, "ZAAa ZBBa ZBBb ZAAb ZBBc"),
        ("ORU^R01", {"PID": A, "OBR": A, "OBX": [A, B], "PV1": A}, "PIDa PV1a OBRa OBXa OBXb"),
    ],
)  # fmt: skip
def test_groups_are_written_from_members_and_from_lists(kind: str, members: dict[str, Any], expected: str) -> None:
    assert built(kind, members) == expected


@pytest.mark.parametrize(
    ("kind", "members"),
    [
        ("ORU^R01", {"OBR": [A, B], "OBX": [A, B, C]}),
        ("ORU^R01", {"OBR": [A, B], "OBX": [A, B]}),
        ("ORU^R01", {"OBX": [A], "OBR": [A, B]}),
        ("ORU^R01", {"OBR": [A, B], "OBX": [[A], [B], [C]]}),
        ("ORU^R01", {"OBR": [A], "OBX": [[A], [B]]}),
        ("ORU^R01", {"OBR": A, "OBX": [A, B], "NTE": [A]}),
        ("ORU^R01", {"OBR": [A, B], "OBX": [[A], [B, C]], "NTE": [[A, B], [C]]}),
        ("ORU^R01", {"PID": [A, B], "OBR": [A, B]}),
        ("ORU^R01", {"ORC": [A, B, C], "OBR": [A, B]}),
        ("VXU^V04", {"ORC": [A, B], "RXA": [A, B], "RXR": [A]}),
        ("ADT^A01", {"IN1": [A, B], "IN2": [A]}),
        ("", {"OBR": [A, B], "OBX": [A, B, C]}),
    ],
)
def test_flat_lists_whose_order_is_not_known_are_refused(kind: str, members: dict[str, Any]) -> None:
    with pytest.raises(EncodeError, match="it is not known which"):
        built(kind, members)


@pytest.mark.parametrize(
    ("kind", "members"),
    [
        ("ORU^R01", {"PID": A, "ZPI": A, "NTE": A, "PV1": A, "ORC": A, "OBR": [A], "OBX": [A, B], "ZDS": A}),
        ("ORU^R01", {"PID": A, "OBR": A, "OBX": [A, B], "NTE": A}),
        ("ORU^R01", {"ORC": A, "OBR": [A, B]}),
        ("ADT^A01", {"EVN": A, "PID": A, "PV1": A, "DG1": [A, B], "AL1": [A], "IN1": [A, B], "GT1": A}),
        ("SIU^S12", {"SCH": A, "RGS": A, "AIP": [A, B], "AIL": A}),
        ("ZPM^Z01", {"PV1": A, "PID": A, "EVN": A}),
    ],
)
def test_a_new_message_keeps_an_order_that_leaves_no_doubt(kind: str, members: dict[str, Any]) -> None:
    segments = [(name, one) for name, value in members.items() for one in (value if type(value) is list else [value])]
    assert built(kind, members) == " ".join(name + one["1"] for name, one in segments)


def test_a_tree_beyond_the_limits_is_refused() -> None:
    deep: dict[str, Any] = A
    for _ in range(20):
        deep = {**A, "ZAA": deep}
    many = {
        f"Z{first}{second}": {"after": "MSH"}
        for first in "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
        for second in "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
    }
    for members, words in [
        ({"ZAA": deep}, "nested more than"),
        (many, "over 500"),
        ({"OBR": [["x"]]}, "a map of fields"),
    ]:
        with pytest.raises(EncodeError, match=words):
            built("ORU^R01", members)
