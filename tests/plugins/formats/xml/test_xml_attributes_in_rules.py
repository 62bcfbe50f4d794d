"""An attribute that comes and goes does not change what rules, keys and writers see of an XML element."""

import json
from typing import Any

import pytest
from support import held_items
from support.open_codecs import csv_codec, xml_codec

from esb import EncodeError, ExpressionError
from esb.errors import Conflict
from esb.expressions import Environment
from esb.testing.harness import open_harness

XSI = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xmlns:s="http://www.w3.org/2001/XMLSchema"'
CART = (
    f"<C {XSI}><Who#>K7</Who><Payer>K7</Payer><Sum#>12.50</Sum><N#>1</N><Ok#>true</Ok><Note#/>"
    '<Nil# xsi:nil="true"/><Tag#>a</Tag><Tag>b</Tag><Day#>2027-01-02</Day></C>'
)
ATTRIBUTES = ["", ' k="v"', ' xsi:type="s:anySimpleType"']
TYPES = {"C.Sum": "decimal", "C.N": "int", "C.Ok": "bool"}
TRUE = """
body.Who == "K7"; !("K7" != body.Who); body.Who == body.Payer; body.Payer == body.Who; body.Who in ["K7", "K8"]
body.Who in ["K7", 1]; body.Who in [body.Payer]; "a" in body.Tag; body.Who in {"K7": 1}; {"K7": 1}[body.Who] == 1
body.Tag == ["a", "b"]; body.Tag.exists(t, t == "a"); body.Tag.join("") == "ab"; body.Who < "L"; body.Sum > 12.4
body.Sum == 12.5; body.N == 1; body.N in [1, 2]; body.Sum * 2 == 25; -body.N == -1; body.Who + "x" == "K7x"
body.Ok && true; body.Ok == true; body.Ok ? true : false; body.Note == ""; body.Nil == null; body.Who != null
default(body.Nil, "x") == "x"; size(body.Day) == 10; size(body.Note) == 0; string(body.Sum) == "12.50"
body.Who.startsWith("K"); body.Who.matches("^K"); decimal(body.N) == 1; math.greatest([body.N, 0]) == 1
"%s %d".format([body.Who, body.N]) == "K7 1"; translate(body.Who, {"K7": true}); body.Tag[body.N] == "b"
date(body.Day, "%Y-%m-%d").getFullYear() == 2027; body.?Who.orValue("") == "K7"; body.Who["#text"] == "K7"
default(body.Who["@k"], "v") == "v"; body.Who[?"@k"].orValue("v") == "v"; !optional.ofNonZeroValue(body.Nil).hasValue()
"""


def scope(attribute: str) -> dict[str, Any]:
    return {"body": xml_codec(types=TYPES).decode(CART.replace("#", attribute).encode()).tree["C"]}


@pytest.mark.parametrize("text", TRUE.strip().replace("\n", "; ").split("; "))
def test_an_expression_sees_the_text(text: str) -> None:
    assert [Environment().compile(text).evaluate(scope(attribute)) for attribute in ATTRIBUTES] == [True] * 3


@pytest.mark.parametrize("attribute", ATTRIBUTES)
def test_case_lists_and_templates_see_the_text(attribute: str) -> None:
    environment, seen = Environment(), scope(attribute)
    cases = environment.compile_cases([*(f'body.Who == "K{n}"' for n in range(9)), "body.Ok"])
    assert cases.matching(seen).cases == (7, 9)
    assert environment.compile_template("{body.Who}").fill(seen) == "K7"
    assert environment.compile_template("{body.Who}-{body.Sum}").fill(seen, "file") == "K7-12.50"


def test_an_element_that_has_only_attributes_is_not_written_as_nothing() -> None:
    body = xml_codec().decode(b'<a><x id="1"/><y id="2"/></a>').tree["a"]
    assert Environment().compile("body.x != body.y").evaluate({"body": body}) is True
    with pytest.raises(ExpressionError):
        Environment().compile_template("key-{body.x}").fill({"body": body})
    with pytest.raises(EncodeError):
        csv_codec().encode(body)


def test_a_type_of_xml_schema_is_not_in_the_tree_and_stays_in_the_document() -> None:
    values = '<v xsi:type="s:int">1</v><v xsi:type="s:string">x</v>'
    body = f'<a {XSI}>{values}<w xsi:type="s:int">2</w><p xsi:type="Card">3</p></a>'
    codec = xml_codec()
    read = codec.decode(body.encode())
    assert read.tree == {"a": {"v": ["1", "x"], "w": "2", "p": {"@type": "Card", "#text": "3"}}}
    written = codec.encode({"a": {**read.tree["a"], "v": ["x"], "w": 5}}, read.memory)
    assert written.decode() == body.replace('<v xsi:type="s:int">1</v>', "").replace(">2<", ">5<")


CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[lookup.names]
csv = "names.csv"
key = "who"
value = "name"
[decision.terms]
csv = "terms.csv"
when = { who = 'body.C.Who' }
[map.cart]
who = 'body.C.Who'
tags = 'body.C.Tag'
name = 'lookup("names", body.C.Who)'
terms = 'body.C.T.terms'
lines = { each = 'body.C.Tag', map = "line" }
[map.line]
tag = 'item'
[route.carts]
from = { memory = "carts" }
once = "{body.C.Who}"
to = ["out"]
do = [
  { read = "xml", types = { "C.Ok" = "bool" } },
  { check = "cart@1" },
  { keep = 'body.C.Ok', reason = "no" },
  { set = { "header.who" = 'body.C.Who' }, if = 'body.C.Ok' },
  { decide = "terms", into = "body.C.T" },
  STEPS
]
"""
FILES = {
    "lookups/names.csv": "who,name\nK7,Ada\n",
    "lookups/terms.csv": "who,terms\nK7,cash\n,bill\n",
    "contracts/cart@1.toml": '[field]\n"C.Who" = { type = "text", enum = ["K7"] }\n',
}


async def sent(steps: str) -> bytes:
    async with open_harness(CONFIG.replace("STEPS", steps), files=FILES) as bus:
        await bus.send("carts", CART.replace("#", ' k="v"'))
        with pytest.raises(Conflict, match="the key 'K7'"):
            await bus.send("carts", CART.replace("#", ""))
        await bus.settled()
        (body,) = bus.targets["out"].bodies
        return body


async def test_keys_tables_contracts_and_maps_see_the_text() -> None:
    lines = [{"tag": "a"}, {"tag": "b"}]
    body = await sent('{ map = "cart" }, { write = "json" }')
    assert json.loads(body) == {"who": "K7", "tags": ["a", "b"], "name": "Ada", "terms": "cash", "lines": lines}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "kept"),
    [
        ('{ map = "cart" }, { write = "xml", root = "r" }', b'<who k="v">K7</who>'),
        ('{ map = "cart", attributes = true }, { write = "json" }', b'"@k":"v"'),
        ("""{ map = "cart" }, { set = { "body.k" = 'body.who["@k"]' } }, { write = "json" }""", b'"k":"v"'),
    ],
)
async def test_a_map_keeps_attributes_that_are_used(steps: str, kept: bytes) -> None:
    assert kept in await sent(steps)


@pytest.mark.slow
@pytest.mark.parametrize(("option", "count"), [("", 1), (", attributes = false", 0)])
async def test_a_map_warns_once_of_an_attribute_that_it_leaves_out(
    option: str, count: int, caplog: pytest.LogCaptureFixture
) -> None:
    await sent(f'{{ map = "cart"{option} }}, {{ write = "json" }}')
    assert caplog.text.count("who leaves out the attribute @k") == count


async def reasons(format: str, rules: str, body: str) -> list[str]:
    """Why a message is quarantined by a route with these rules behind its read step."""
    config = CONFIG.partition("once =")[0] + f'do = [{{ read = "{format}" }}{rules}'
    async with open_harness(config, files=FILES) as bus:
        await bus.send("carts", body)
        await bus.settled()
        return [letter.reason for letter in await held_items.found(bus.bus.store, "quarantine")]


def keep(condition: str) -> str:
    return f""", {{ keep = '{condition}', reason = "no" }}]\nto = ["out"]"""


TWICE = "<C><Who>K7</Who><Who>K7</Who><Payer>K7</Payer></C>"
CASES = ", ".join(f"""{{ name = "k{n}", when = 'body.C.Who == "K{n}"', to = ["out"] }}""" for n in range(9))


@pytest.mark.parametrize(
    "rules",
    [
        *(keep(f"body.C.Who {rest}") for rest in ('== "K7"', "!= 1", "== true", 'in ["K7"]', "in [body.C.Payer]")),
        keep("body.C.Payer == body.C.Who"),
        keep('body.C.Who in {"K7": 1}'),
        f']\ncases = [{CASES}, {{ name = "rest", otherwise = true, to = ["out"] }}]',
        ', { decide = "terms", into = "body.C.T" }, { write = "json" }]\nto = ["out"]',
    ],
)
@pytest.mark.slow
@pytest.mark.soak(ci_step=2)
async def test_a_repeated_element_is_not_compared_with_one_value(rules: str) -> None:
    [reason] = await reasons("xml", rules, TWICE)
    assert "a list of 2 XML elements" in reason
    assert "body.C.Who" in reason
    assert not await reasons("json", rules, '{"C": {"Who": ["K7", "K7"], "Payer": "K7"}}')


async def test_a_repeated_element_is_compared_with_lists_and_with_nothing() -> None:
    condition = 'X == ["K7", "K7"] && X in [X] && "K7" in X && X != null && X != ""'
    assert not await reasons("xml", keep(condition.replace("X", "body.C.Who")), TWICE)
