"""The types and lists of a WSDL, and of the XML Schema of a `check`, apply without a line."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import find_problems, registry, written
from support.typed_service import BEGIN, DOCUMENTS, FILES, config_of

from esb import Reply
from esb.config.locations import write_files
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

JSON = '{ write = "json" }'
XML = '{ write = "xml", lossy = ["namespaces"] }'
REQUEST = """with = { No = '"1"' }, into = "body.a\""""
ENRICH = f'{{ enrich = "bank", {REQUEST} }}'
CHECKED = '{ read = "xml" }, { check = "r@1" }'
NEXT = f"""[route.next]\nfrom = {{ route = true }}\ndo = [{{ read = "xml" }}, {JSON}]\nto = ["out"]"""
CODES = BEGIN.replace(">no<", ">007<") + "<Count>7</Count></R>"
SHORT = {"@test": False, "Ok": False, "Word": "no", "Digit": False, "Flag": [], "Line": []}
TYPED = [
    {**SHORT, "Word": "007", "Count": 7},
    {**SHORT, "Maybe": None, "Flag": [False], "Line": [{"Sku": "a", "Free": False}]},
]


async def sent_by(config: str, *documents: str, message: str = "") -> list[bytes]:
    """The bodies that the target gets. With a `message`, each document is the response to it."""
    async with open_harness(config, files=FILES) as bus:
        for document in documents:
            bus.targets["bank"].answer(Reply(body=document.encode(), media_type="application/xml"))
            await bus.send("r", message or document)
            await bus.advance(1)
        return list(bus.targets["out"].bodies)


def asking(step: str, after: str = JSON, more: str = "") -> str:
    return config_of(f'{{ read = "json" }}, {step}, {after}', more)


WAYS = {
    "enrich": (asking(ENRICH), "{}", ["a"]),
    "check": (config_of(f"{CHECKED}, {JSON}"), "", []),
    "check first": (config_of(f'{{ check = "bank.wsdl#R" }}, {{ read = "xml" }}, {JSON}'), "", []),
    "shape": (config_of(f'{{ read = "xml", shape = "r@1" }}, {JSON}'), "", []),
    "ask": (asking(f'{{ ask = "bank", {REQUEST} }}'), "{}", ["a"]),
    "ask several": (asking(f'{{ ask = ["bank"], {REQUEST} }}'), "{}", ["a", "bank"]),
    "saga": (asking('{ saga = [{ ask = "bank" }], into = "body.a" }'), '{"No": "1"}', ["a", "bank"]),
    "loop": (asking('{ loop = "bank", while = "body.a.R.Ok", into = "body.a", most = 2 }'), '{"No": "1"}', ["a"]),
    "response route": (config_of("", NEXT, to='{ target = "bank", response = "route:next" }'), '{"No": "1"}', []),
}


@pytest.mark.parametrize("way", WAYS)
async def test_booleans_numbers_nil_and_lists_are_right_without_a_line(way: str) -> None:
    config, message, keys = WAYS[way]
    one_of_each = DOCUMENTS[1].replace("<Signed>false</Signed>", "")
    trees: list[Any] = list(map(json.loads, await sent_by(config, CODES, one_of_each, message=message)))
    for key in (*keys, "R"):
        trees = [tree[key] for tree in trees]
    assert json.dumps(trees, sort_keys=True) == json.dumps(TYPED, sort_keys=True)


async def test_the_request_of_a_soap_source_has_its_types() -> None:
    source = 'soap = "contracts/bank.wsdl", operation = "Ask", reply = "from:out"'
    request = '<Ask xmlns="urn:t"><No>007</No><Rush>0</Rush></Ask>'
    sent = await sent_by(config_of(f'{{ read = "xml" }}, {JSON}', source=source), request)
    assert sent == [b'{"Ask":{"No":"007","Rush":false}}']


@pytest.mark.parametrize("way", ["enrich", "check", "shape"])
async def test_a_code_keeps_its_letters_unless_the_read_names_the_shape(way: str) -> None:
    config, message, keys = WAYS[way]
    pairs = (("007", "01067"), ("+49", "10115"), ("0", "10115"))
    documents = (f"{BEGIN}<Count>{count}</Count><Zip>{code}</Zip></R>" for count, code in pairs)
    trees: list[Any] = list(map(json.loads, await sent_by(config, *documents, message=message)))
    for key in (*keys, "R"):
        trees = [tree[key] for tree in trees]
    numbers = [(7, 1067), (49, 10115), (0, 10115)]
    assert [(tree["Count"], tree["Zip"]) for tree in trees] == (
        numbers if way == "shape" else [*pairs[:2], (0, "10115")]
    )


@pytest.mark.parametrize("is_response", [True, False])
async def test_a_value_that_is_used_as_a_string_keeps_its_result(is_response: bool) -> None:
    tests = (
        'string(R.Digit) == "0", R.Count.startsWith("00"), R.Count == 7, "x" + R.Digit == "x0", R.Digit == false, !R.Ok'
    )
    more = f"[map.m]\nx = '[{tests}]'\nok = 'R.Ok'".replace("R.", "body.a.R." if is_response else "body.R.")
    after = f'{{ map = "m" }}, {JSON}'
    config = asking(ENRICH, after, more) if is_response else config_of(f"{CHECKED}, {after}", more)
    (sent,) = await sent_by(config, f"{BEGIN}<Count>007</Count></R>", message="{}" * is_response)
    assert json.loads(sent) == {"x": [True] * 6, "ok": False}


async def test_a_list_whose_items_may_have_another_name_is_not_taken_for_empty() -> None:
    config = asking(ENRICH, f'{{ map = "m" }}, {JSON}', "[map.m]\nlines = 'body.a.R.Line'")
    renamed = f"{BEGIN}<Article><Sku>a</Sku></Article></R>"
    assert await sent_by(config, renamed, f"{BEGIN}<New>1</New></R>", message="{}") == [b'{"lines":[]}']


@pytest.mark.parametrize("way", ["enrich", "check", "shape", "response route"])
async def test_an_element_that_only_may_have_attributes_stays_a_plain_value(way: str) -> None:
    config, message, _ = WAYS[way]
    plain, with_attribute = await sent_by(config, *DOCUMENTS[1:], message=message)
    assert b'"Signed":false' in plain
    assert b'"Signed":{"@by":"a","#text":false}' in with_attribute


async def test_own_arrays_of_the_shape_makes_an_object_of_an_element_that_may_have_attributes() -> None:
    (sent,) = await sent_by(config_of(f'{{ read = "xml", shape = "r@1", arrays = "shape" }}, {JSON}'), DOCUMENTS[1])
    assert b'"Signed":{"#text":false}' in sent


async def test_own_types_and_arrays_win() -> None:
    read = '{ read = "xml", types = { "R.Ok" = "text", "R.Word" = "int" }, arrays = [] }'
    (sent,) = await sent_by(config_of(f'{read}, {{ check = "r@1" }}, {JSON}'), CODES)
    assert sent == b'{"R":{"@test":false,"Ok":"false","Word":7,"Digit":false,"Count":7}}'
    (sent,) = await sent_by(asking(ENRICH.replace("into", 'arrays = ["R.Word"], into')), CODES, message="{}")
    assert sent == b'{"a":{"R":{"@test":false,"Ok":false,"Word":["007"],"Digit":false,"Count":7}}}'


async def test_a_value_that_does_not_fit_or_has_no_declaration_stays() -> None:
    response = f"{BEGIN}<Count>1.5</Count><Maybe>perhaps</Maybe><Signed>0</Signed><New>1</New></R>"
    (sent,) = await sent_by(asking(ENRICH), response, message="{}")
    assert json.loads(sent)["a"]["R"] == {**SHORT, "Count": "1.5", "Maybe": "perhaps", "Signed": False, "New": "1"}


@pytest.mark.parametrize("is_response", [True, False])
async def test_conditions_on_texts_and_on_single_elements_keep_their_results(is_response: bool) -> None:
    tests = 'R.Ok == "false", R.Digit == "0", R.Ok != "true", R.Ok in ["false"], R.Flag == "0", line.Sku == "a"'
    tests = tests.replace("R.", "body.a.R." if is_response else "body.R.")
    line = "body.a.R.Line" if is_response else "body.R.Line"
    more = f"[map.m]\n'let line' = 'required({line})'\nx = '[{tests}]'"
    after = f'{{ map = "m" }}, {JSON}'
    config = asking(ENRICH, after, more) if is_response else config_of(f"{CHECKED}, {after}", more)
    (sent,) = await sent_by(config, DOCUMENTS[1], message="{}" * is_response)
    assert json.loads(sent) == {"x": [True] * 6}


@pytest.mark.parametrize(
    ("steps", "message"),
    [
        (f'{{ read = "xml" }}, {ENRICH.replace("body.a", "body.O.a")}, {XML}', "<O><k>1</k></O>"),
        (f"""{CHECKED}, {{ set = {{ "body.R.Word" = '"x"' }} }}""", ""),
    ],
    ids=["response", "changed"],
)
async def test_xml_that_is_passed_on_keeps_its_letters(steps: str, message: str) -> None:
    (sent,) = await sent_by(config_of(steps), CODES, message=message)
    assert b"<Digit>0</Digit><Count>7</Count></R>" in sent


def test_an_element_that_is_compared_and_also_written_whole_asks_for_a_line(tmp_path: Path) -> None:
    write_files(tmp_path, {name: text.encode() for name, text in FILES.items()})
    keep = """{ keep = 'body.R.Flag == "0"', reason = "no" }"""
    for steps, codes in ((f"{CHECKED}, {JSON}", []), (f"{CHECKED}, {keep}, {JSON}", ["W445"])):
        problems = find_problems(written(tmp_path, config_of(steps)), registry())
        assert [problem.code for problem in problems if problem.code.startswith("W44")] == codes


async def test_a_part_that_is_passed_on_as_xml_keeps_its_letters() -> None:
    steps = f'{CHECKED}, {{ split = "body.R.Line" }}, {{ write = "xml", root = "Line", lossy = ["namespaces"] }}'
    (sent,) = await sent_by(config_of(steps), DOCUMENTS[1])
    assert b"<Free>0</Free>" in sent
