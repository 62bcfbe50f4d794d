"""The codec `astm`: the tree has one shape, and what nobody changed keeps its bytes."""

import copy
import random
from typing import Any

import pytest
from esb_plugins.formats.astm import AstmCodec, Options
from support.small_configs import HEAD

from esb import DecodeError, EncodeError
from esb.testing.harness import open_harness

CODEC = AstmCodec(Options())
MESSAGE = (
    b"H|\\^&|||A1^^||||||||1394-97|\r"
    b"P|1||7||DOE^JANE^\r"
    b"C|1|I|fasting &H&since&N& 8 & more|G\r"
    b"O|1|S1||^^^GLU\\^^^NA\r"
    b"R|1|^^^GLU| 5.4|\xb5mol/L\r"
    b"M|1|curve\r"
    b"C|1|I|a&F&b&S&c&R&d&E&&X0D&\r"
    b"R|7|^^^NA|140\r"
    b"O|2|S2||^^^K\r"
    b"P|2\r"
    b"L|1|N\r"
)


def rewritten(body: bytes, change: Any = lambda tree: None) -> bytes:
    decoded = CODEC.decode(body)
    tree = copy.deepcopy(decoded.tree)
    change(tree)
    return CODEC.encode(tree, decoded.memory)


def test_patients_have_orders_with_results_with_comments_and_all_are_lists() -> None:
    tree = CODEC.decode(MESSAGE).tree
    first, second = tree["P"]
    assert (first["6"], second["O"], second["C"], tree["Q"]) == ({"1": "DOE", "2": "JANE"}, [], [], [])
    assert [order["5"] for order in first["O"]] == [[{"4": "GLU"}, {"4": "NA"}], [{"4": "K"}]]
    glucose, sodium = first["O"][0]["R"]
    assert (glucose["4"], glucose["5"], glucose["M"][0]["3"], sodium["C"]) == (" 5.4", "µmol/L", "curve", [])
    assert (first["C"][0]["4"], glucose["C"][0]["4"]) == ("fasting &H&since&N& 8 & more", "a|b^c\\d&\r")


SPELLINGS = {
    "usual": MESSAGE,
    "CR LF": MESSAGE.replace(b"\r", b"\r\n"),
    "LF and blank lines": b"\n" + MESSAGE.replace(b"\r", b"\n\n"),
    "UTF-8 with its mark": MESSAGE.decode("latin-1").encode("utf-8-sig"),
    "no last CR": MESSAGE[:-1],
    "other delimiters": MESSAGE.translate(bytes.maketrans(b"|\\^&", b"!@#\\")),
    "a doubled backslash": MESSAGE.replace(b"H|\\", b"H|\\\\"),
    "lower case": MESSAGE.replace(b"\rO|", b"\ro|"),
    "no patient and no order": b"H|\\^&\rR|1|^^^K|4\rX|1\rL\r",
    "queries between patients": b"H|\\^&\rC|1\rP|1\rQ|1|^S1\rP|2\rS|1\rL|1\r",
    "two messages": MESSAGE + MESSAGE.replace(b"\r", b"\n"),
}


@pytest.mark.parametrize("body", SPELLINGS.values(), ids=SPELLINGS)
def test_an_unchanged_tree_is_written_with_its_bytes(body: bytes) -> None:
    assert rewritten(body) == body


def test_a_result_without_patient_and_order_has_the_usual_shape() -> None:
    [patient] = CODEC.decode(SPELLINGS["no patient and no order"]).tree["P"]
    assert patient["O"][0]["R"][0]["4"] == "4"


@pytest.mark.slow
def test_a_change_of_one_field_changes_nothing_else_and_a_text_stays_a_text() -> None:
    choose = random.Random(1)
    for _ in range(200):
        text = "x" + "".join(choose.choices("|\\^&FX0D\r\n\x03 é", k=6))
        written = rewritten(MESSAGE, lambda tree, text=text: tree["P"][0]["O"][0]["R"][1].update({"4": text}))
        before, _, after = MESSAGE.partition(b"140")
        assert written.startswith(before) and written.endswith(after)
        assert CODEC.decode(written).tree["P"][0]["O"][0]["R"][1]["4"] == text


def test_an_unchanged_component_keeps_its_escapes() -> None:
    body = b"H|\\^&\rP|1||||A&H&B^C\rL\r"
    assert rewritten(body, lambda tree: tree["P"][0]["6"].update({"2": "D"})) == body.replace(b"^C", b"^D")


def test_a_list_that_has_changed_is_numbered_again() -> None:
    assert rewritten(MESSAGE, lambda tree: tree["P"].pop(0)).endswith(b"|\rP|1\rL|1|N\r")
    assert b"\rR|1|^^^NA|140\rR|2|^^^GLU" in rewritten(MESSAGE, lambda tree: tree["P"][0]["O"][0]["R"].reverse())


def test_a_new_message_gets_its_header_its_numbers_and_its_end() -> None:
    orders = [{"3": "S1", "5": [{"4": "NA"}, {"4": "K"}], "C": [{"4": "urgent"}]}, {"3": 2}]
    assert CODEC.encode({"P": [{"O": orders, "4": "7"}, {}]}) == (
        b"H|\\^&\rP|1||7\rO|1|S1||^^^NA\\^^^K\rC|1||urgent\rO|2|2\rP|2\rL|1|N\r"
    )


async def test_steps_change_each_result_and_leave_the_other_bytes() -> None:
    steps = """{ read = "astm" }, { set = { "body.P[*].O[*].R[*].9" = '"F"' } }, { remove = ["body.P.6"] }"""
    route = f'[route.r]\nfrom = {{ memory = "in" }}\ndo = [{steps}, {{ write = "astm" }}]\nto = ["out"]\n'
    async with open_harness(f'{HEAD}[target.out]\nmemory = "out"\n{route}') as bus:
        await bus.send("r", MESSAGE * 2)
        await bus.settled()
        changed = MESSAGE.replace(b"mol/L", b"mol/L||||F").replace(b"140", b"140|||||F").replace(b"DOE^JANE^", b"")
        assert bus.targets["out"].bodies == [changed * 2]


def test_each_part_is_read_again_as_the_same_tree() -> None:
    for body, path in [(MESSAGE * 2, "messages"), (MESSAGE, "P")]:
        parts = list(CODEC.parts([body], path))
        assert len(parts) == 2 and all(CODEC.decode_part(part.raw).tree == part.tree for part in parts)


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (MESSAGE[:-6], "no record L"),
        (MESSAGE[:-6] + MESSAGE, "line 11: the message before has no record L"),
        (b"", "no record L"),
        (b"\x021" + MESSAGE, 'frame = "astm"'),
        (b"H|^&|\rL\r", "delimiters are wrong"),
        (MESSAGE.replace(b"more", b"\rmore"), "line 4 is not a record"),
        (MESSAGE.replace(b"\xb5", "µ".encode()), "UTF-8"),
    ],
    ids=range(7),
)
def test_a_text_that_is_no_whole_message_is_refused(body: bytes, words: str) -> None:
    with pytest.raises(DecodeError, match=words):
        CODEC.decode(body)


@pytest.mark.parametrize(
    ("tree", "words"),
    [
        ({"patients": []}, "a map of the records"),
        ({"P": [{"R": [{}]}]}, "R cannot be below P"),
        ({"P": [{"name": "x"}]}, "not the number of a field"),
        ({"P": [{"6": {"1": {"1": "x"}}}]}, "does not fit"),
        ({"P": [{"6": "Ł"}]}, "U\\+0141 is not in"),
    ],
)
def test_a_tree_that_does_not_fit_is_refused(tree: Any, words: str) -> None:
    with pytest.raises(EncodeError, match=words):
        CODEC.encode(tree)
