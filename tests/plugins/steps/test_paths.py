"""The paths of `set` and `remove` reach the same places whether an item came once or twice."""

import json
import logging

import pytest
from support.shapes import after, hl7, message_of, remove_step, set_step

from esb import MessageError, TreePath
from esb.errors import ConfigError
from esb.testing.harness import open_harness

IDS = "PID|1||8^^^SOUTH~9^^^NORTH&1.2&ISO||ROE^ANN~DOE^ANN"


@pytest.mark.parametrize(
    ("path", "value", "before", "expected"),
    [
        ("body.PID.3.1", '"N" + body.PID.3.1', "PID|||8^^^S~9", "PID|||N8^^^S~9"),
        ("body.PID.3[1].1", '"X"', "PID|||8~9^^^N", "PID|||8~X^^^N"),
        ("body.PID.3[0].4", '"N"', "PID|||8", "PID|||8^^^N"),
        ("body.PID.3[*].1", '"N" + item.1', "PID|||8^^^S~9", "PID|||N8^^^S~N9"),
        ("body.PID.3[*].1", '"N" + item.1', "PID|||8", "PID|||N8"),
        ("body.PID.3[4=N].1", '"X"', "PID|||8^^^S~9^^^N&1.2", "PID|||8^^^S~X^^^N&1.2"),
        ("body.PID.3[4.2=1.2].1", '"X"', "PID|||9^^^N&1.2", "PID|||X^^^N&1.2"),
        ("body.PID.patient_identifier_list[assigning_authority=N].id_number", '"X"', "PID|||9^^^N", "PID|||X^^^N"),
        ("body.PID-5.given_name", '"ANN"', "PID|||||ROE", "PID|||||ROE^ANN"),
        ("body.PID.9", "body.PID.5", "PID|||||A^B~C", "PID|||||A^B~C||||A^B~C"),
        ("body.NK1.2.2", '"X"', "NK1|1|A^B", "NK1|1|A^X"),
        ("body.OBX[*].4", "item.1", "OBX|1\rNTE|1\rOBX|2|||old", "OBX|1|||1\rNTE|1\rOBX|2|||2"),
        ("body.OBX[*].2", "item.?3", "OBX|1|A\rOBX|2|A|B", "OBX|1|A\rOBX|2|B|B"),
        ("body.OBX[3=K].5", '"4"', "OBX|1||NA\rOBX|2||K^Potassium", "OBX|1||NA\rOBX|2||K^Potassium||4"),
        ("body.OBX[1]", '{"1": "9"}', "OBX|1\rNTE|1\rOBX|2", "OBX|1\rNTE|1\rOBX|9"),
        ("body.Z*.1", '"0"', "ZA1|1\rZB1|1\rZA1|2", "ZA1|0\rZB1|0\rZA1|0"),
        ("body.OBX[*].11", "body.OBR.25", "PID|1", "PID|1"),
    ],
)
def test_set_changes_the_chosen_places_of_hl7(path: str, value: str, before: str, expected: str) -> None:
    assert after(set_step({path: value}), hl7(before)) == hl7(expected)


@pytest.mark.parametrize(
    ("path", "before", "expected"),
    [
        ("body.PID.5.2", [IDS], ["PID|1||8^^^SOUTH~9^^^NORTH&1.2&ISO||ROE~DOE"]),
        ("body.PID.5.2", ["PID|||||BABY"], ["PID|||||BABY"]),
        ("body.PID.5.1", ["PID|||||BABY|X"], ["PID||||||X"]),
        ("body.PID.3[4!=NORTH]", [IDS], ["PID|1||9^^^NORTH&1.2&ISO||ROE^ANN~DOE^ANN"]),
        ("body.PID.3[4!=NORTH]", ["PID|1||8||A"], ["PID|1||||A"]),
        ("body.PID.5[1].2", ["PID|||||A^B~C^D"], ["PID|||||A^B~C"]),
        ("body.NK1.name", ["NK1|1|A|X", "NK1|2|B|Y"], ["NK1|1||X", "NK1|2||Y"]),
        ("body.OBX[3=K]", ["OBX|1||K", "OBX|2||NA"], ["OBX|2||NA"]),
        ("body.Z*", ["ZA1|1", "PID|1", "ZB1|1", "ZA1|2"], ["PID|1"]),
        ("body.Z??", ["ZA1|1"], []),
        ("body.messages[*].PID", ["PID|1"], []),
    ],
)
def test_remove_takes_every_repetition_of_hl7(path: str, before: list[str], expected: list[str]) -> None:
    assert after(remove_step(path), hl7(*before)) == hl7(*expected)


def test_each_message_of_a_batch_is_changed_with_its_own_values() -> None:
    def batch(*patients: str) -> str:
        return "BHS|^~\\&|A\r" + "".join(map(hl7, patients)) + "BTS|2\r"

    before = batch("PID|1||7\rNK1|1", "PID|1||8~9\rZPI|1")
    changed = after(set_step({"body.PID.3.1": '"N" + body.PID.3.1', "body.BHS.3": '"X"'}), before)
    assert changed == batch("PID|1||N7\rNK1|1", "PID|1||N8~9\rZPI|1").replace("&|A\r", "&|X\r")
    assert after(remove_step("body.PID.1", "body.NK1", "body.Z*"), before) == batch("PID|||7", "PID|||8~9")
    assert after(remove_step("body.messages[PID.3=9]"), before) == "BHS|^~\\&|A\r" + hl7("PID|1||7\rNK1|1") + "BTS|1\r"


@pytest.mark.parametrize("count", [1, 2])
def test_every_item_of_xml_is_changed(count: int) -> None:
    def order(line: str) -> str:
        return f"<O><L>{line * count}</L></O>"

    before = order('<I t="a"><Q>2</Q><N>x</N></I>')
    assert after(set_step({"body.O.L.I[@t=a].Q": 'item.Q + "0"'}), before) == before.replace(">2<", ">20<")
    assert after(set_step({"body.O.L.I[*].Q.@u": '"kg"'}), before) == before.replace("<Q>", '<Q u="kg">')
    assert after(remove_step("body.O.L.I.N", "body.O.L.I.Q.@u"), before) == order('<I t="a"><Q>2</Q></I>')
    assert after(remove_step("body.O.L.I[Q=2]"), before) in ("<O><L/></O>", "<O><L></L></O>")


def test_every_item_of_json_is_changed_and_keeps_its_shape() -> None:
    line, total = {"n": 2, "ok": True}, {"n": 2, "ok": True, "sum": 4}
    for before, expected in ((line, total), ([line], [total]), ([line, line], [total, total])):
        step = set_step({"body.lines[n=2.0].sum": "item.n * 2"})
        assert json.loads(after(step, json.dumps({"lines": before}))) == {"lines": expected}
        assert json.loads(after(remove_step("body.lines.sum"), json.dumps({"lines": expected}))) == {"lines": before}
    assert after(remove_step("body[ok=true]"), json.dumps([line, {"ok": False}])) == '[{"ok":false}]'
    assert after(set_step({"body.tags[*]": "item.upper()"}), '{"tags": ["a", "b"]}') == '{"tags":["A","B"]}'


@pytest.mark.parametrize(
    ("path", "text", "code", "output"),
    [
        ("body.PID.3[4=WEST].1", hl7(IDS), "M750", "body.PID.3 has 2 items, and [4=WEST] fits none"),
        ("body.OBX[0].11", hl7(IDS), "M750", "body.OBX is missing"),
        ("body.a[2].b", '{"a": [{}]}', "M750", "has 1 item"),
        ("body.a.b", '{"a": [{}]}', "M282", "write body.a[*].b for every item"),
    ],
)
def test_set_refuses_a_path_that_reaches_nothing(path: str, text: str, code: str, output: str) -> None:
    with pytest.raises(MessageError) as raised:
        after(set_step({path: '"x"'}), text)
    assert (raised.value.code, output in str(raised.value)) == (code, True)


@pytest.mark.parametrize(
    ("path", "output"),
    [("body.PID.ssn", '"ssn_number"'), ("body.pid.19", '"PID"'), ("body.PID.3[authority!=N]", "assigning_authority")],
)
def test_remove_refuses_a_path_that_no_message_can_have(path: str, output: str) -> None:
    with pytest.raises(MessageError, match=output):
        after(remove_step(path), hl7(IDS))


def test_a_path_that_reaches_nothing_is_logged_ever_more_rarely_and_explained(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "esb.steps")
    step, without = remove_step("body.a"), message_of("{}")
    for message in (without, message_of('{"a": 1}'), *[without] * 20):
        step.apply(message)
    assert [(record.levelname, record.getMessage()) for record in caplog.records] == [
        ("WARNING", "remove: body.a reached nothing in 1 of 1 messages"),
        ("INFO", "remove: body.a reached nothing in 10 of 11 messages"),
    ]
    assert step.explain_result(without) == "done; nothing at body.a"
    assert set_step({"body.a[*].b": "1"}).explain_result(without) == "done; nothing at body.a[*].b"


@pytest.mark.parametrize("text", ["body.a[]", "body.a[-1]", "body.a[x>1]", "body.a[x==1]", "body.a[0", "body.a[=1]"])
def test_a_wrong_choice_is_no_path(text: str) -> None:
    with pytest.raises(ValueError, match="is not a path"):
        TreePath.parse(text, ("body",), choices=True)


def route(steps: str) -> str:
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
http = "POST http://127.0.0.1:1/"
[route.r]
from = {{ http = "POST /r" }}
do = [{{ read = "hl7" }}, {steps}]
to = ["out"]
"""


async def test_item_exists_only_behind_a_choice() -> None:
    with pytest.raises(ConfigError, match="item"):
        async with open_harness(route("""{ set = { "body.PID.1" = 'item.1' } }, { write = "hl7" }""")):
            pass


@pytest.mark.slow
@pytest.mark.parametrize(("path", "parts"), [("body.ZPI", [{"1": "a"}]), ("body.PID.3", [{"1": "7", "4": "N"}])])
async def test_a_split_takes_a_segment_or_a_field_that_came_once(path: str, parts: list[object]) -> None:
    steps = (
        f"""{{ set = {{ "body.ZPI[*].1" = 'item.1.lower()' }} }}, {{ split = "{path}" }}, {{ remove = ["body.at"] }}"""
    )
    async with open_harness(route(steps + ', { write = "json" }')) as bus:
        await bus.send("r", hl7("PID|1||7^^^N", "ZPI|A"))
        await bus.settled()
        assert [json.loads(body) for body in bus.targets["out"].bodies] == parts
