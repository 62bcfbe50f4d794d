"""An empty value gives null in the finished field of a map or of `set`, and never inside a sum or a calculation."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.conversion_calls import CALLS
from support.small_configs import registry

from esb.config.loader import load
from esb.config.maps.mapping import CompiledMap
from esb.errors import ExpressionError, MissingField
from esb.expressions import Environment
from esb.expressions.tree_access import KeyAbsent
from esb.message.trees.item_scope import BodyScope
from esb.testing.harness import open_config_harness, write_config
from tests.support.maps import compiled

ENVIRONMENT = Environment()
EMPTY = (None, "", " ", {"@xsi:nil": "true"}, {"@unit": "kg"})


def apply(mapping: CompiledMap, body: Any) -> Any:
    """The result of the fast function, which must be that of the way field by field."""
    tree = mapping.apply_by_field(BodyScope(body=body))
    assert mapping.prepare()(BodyScope(body=body)) == tree
    return tree


def is_held(mapping: CompiledMap, body: Any) -> bool:
    for run in (mapping.prepare(), mapping.apply):
        try:
            run(BodyScope(body=body))
        except ExpressionError, KeyAbsent, LookupError, TypeError:
            continue
        return False
    return True


def test_each_conversion_gives_null_for_an_empty_value_unless_that_is_required():
    assert len(CALLS) > 30
    for call in CALLS:
        plain, guarded, strict = (
            compiled(ENVIRONMENT, m={"a": call.replace("X", path)})
            for path in ("body.x", "default(body.x, null)", "required(body.x)")
        )
        for value in EMPTY:
            assert apply(plain, {"x": value}) == {"a": None}, (call, value)
            with pytest.raises(MissingField, match=r"body\.x is required, but has no value"):
                strict.apply(BodyScope(body={"x": value}))
        assert apply(guarded, {}) == {"a": None}, call
        assert is_held(plain, {"y": 1}), call
        assert call.startswith("pad") or is_held(plain, {"x": "n/a"}), call


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ('formatDate(date(trim(body.x), "%d.%m.%Y"), "%Y")', None),
        ("decimal(body.lines[0].n)", None),
        ("body.none.city.name", None),
        ("body.nil.city", None),
        ("default(decimal(body.x), 0)", 0),
        ("upper(body.none)", ""),
        ("string(body.none)", ""),
        ("padLeft(body.x, 2)", "  "),
        ("int(required(body.id))", 7),
    ],
)
def test_the_result_of_a_field_without_a_value(text, result):
    body = {"id": "7", "x": "", "none": None, "nil": {"@xsi:nil": "true"}, "lines": [{"n": ""}]}
    assert apply(compiled(ENVIRONMENT, m={"id": "body.id", "a": text}), body) == {"id": "7", "a": result}


@pytest.mark.parametrize(
    "fields",
    [
        {"a": "decimal(body.x) + 1"},
        {"a": "round(body.x * 2, 2)"},
        {"a": "body.lines.map(l, decimal(l.n)).sum()"},
        {"a": "[decimal(body.x)]"},
        {"a": '"No " + padLeft(body.x, 4, "0")'},
        {"a": "round(body.id, body.x)"},
        {"a": 'int(after(body.id, "-"))'},
        {"a": "body.lines[1].n"},
        {"a": "body.no_lines.first()"},
        {"a": "body.gone.city"},
        {"a": "required(body.none.city)"},
        {"a": 'translate(body.x, {"A": 1})'},
        {"let d": "decimal(body.x)", "a": "d"},
        {"let d": "body.none.n + 1", "a": "decimal(d)"},
    ],
    ids=str,
)
def test_any_other_lack_of_a_value_holds_the_message(fields):
    body = {"id": "7", "x": "", "none": None, "lines": [{"n": ""}], "no_lines": []}
    assert is_held(compiled(ENVIRONMENT, m={"id": "body.id", **fields}), body)


def test_a_map_that_finds_no_value_at_all_below_an_empty_parent_holds_the_message():
    fields = {"no": "body.data.no", "note": 'default(body.data.note, "none")', "kind": '"order"'}
    assert is_held(compiled(ENVIRONMENT, m=fields), {"data": None, "errors": ["denied"]})
    mapping = compiled(ENVIRONMENT, m={"no": "body.data.no", "twice": "body.n * 2"})
    assert apply(mapping, {"data": None, "n": 1}) == {"no": None, "twice": 2}


def test_the_fields_of_an_inner_map_are_null_in_the_function_of_the_outer_one():
    line = {"n": "int(item.n)", "city": "item.to.city"}
    mapping = compiled(ENVIRONMENT, m={"lines": {"each": "body.lines", "map": "line"}}, line=line)
    lines = [{"n": "", "to": {"city": "Ulm"}}, {"n": "2", "to": None}]
    assert apply(mapping, {"lines": lines}) == {"lines": [{"n": None, "city": "Ulm"}, {"n": 2, "city": None}]}
    assert is_held(mapping, {"lines": [*lines, {"n": "", "to": None}]})


CONFIG = """esb = 2
defaults = { owner = "a" }
target.out.memory = "out"
route.r = { from.memory = "r", do = [STEPS, { write = "json" }], to = ["out"] }
map.parcels.parcels = { each = "body.parcels", map = "parcel" }
map.parcel = { kg = "decimal(item.weight)", fee = "decimal(item.fee)" }
map.renamed.mass = "item.kg"
map.ids = { order = "body.order.id", buyer = "body.buyer.id", name = "body.name" }
map.patient = { id = "body.PID.3", middle = "body.PID.5.3", kind = "body.PV1.2" }
map.row = { sku = "body.sku", qty = "int(body.qty)" }
decision.size = { csv = "sizes.csv", when = { n = "body.n" } }
"""
CONTRACT = {"type": "object", "properties": {"buyer": {"type": "object", "properties": {"id": {}}}}}
TABLES = {"lookups/sizes.csv": "n,size\n> 5,big\n,small\n", "lookups/ways.csv": "key,to\n7,big\n"}
JSON = '{ read = "json" }, '


async def deliver(folder: Path, steps: str, *bodies: Any) -> list[Any]:
    """The bodies that arrive. The other messages are held."""
    files = {"contracts/order@1.json": json.dumps(CONTRACT), **TABLES}
    config = load(write_config(folder, CONFIG.replace("STEPS", steps), files), registry())
    async with open_config_harness(config, registry(), folder) as bus:
        for body in bodies:
            await bus.send("r", body if isinstance(body, str) else json.dumps(body))
            await bus.settled()
        return [json.loads(body) for body in bus.targets["out"].bodies]


@pytest.mark.slow
async def test_a_field_that_a_later_step_sums_under_another_name_is_not_null(tmp_path):
    steps = """{ map = "parcels" }, { map = "renamed", each = "body.parcels", into = "body.masses" },
        { set = { "body" = "{'kg': body.masses.map(m, m.mass).sum()}" } }"""
    without_fee, without_weight = ({"parcels": [{"weight": weight, "fee": ""}]} for weight in ("2", ""))
    assert await deliver(tmp_path, JSON + steps, without_weight, without_fee) == [{"kg": 2}]


CONVERT = """{ set = { "body.n" = "int(body.raw)" } }"""
LATER_USES = {
    "joined": (""", { set = { "body.id" = "'A-' + body.n" } }""", False),
    "copied": (""", { set = { "body.m" = "body.n" } }, { set = { "body.id" = "'A-' + body.m" } }""", False),
    "ordered": (""", { set = { "body.big" = "true" }, if = "body.n > 5" }""", False),
    "table": (""", { decide = "size", into = "body.size" }""", False),
    "default": (""", { set = { "body.id" = "'A-' + default(body.n, '')" } }""", True),
    "has": (""", { set = { "body.big" = "has(body.n) && body.n > 5" } }""", True),
    "if": (""", { set = { "body.id" = "'A-' + body.n" }, if = "body.n != null" }""", True),
    "other test": (""", { set = { "body.a" = "has(body.n)", "body.id" = "'A-' + body.n" } }""", False),
    "equal": (""", { set = { "body.five" = "body.n == 5" } }""", True),
}


@pytest.mark.slow
@pytest.mark.parametrize("use", LATER_USES)
async def test_a_field_is_not_null_if_a_later_step_calculates_with_it_unguarded(tmp_path, use):
    later, is_null = LATER_USES[use]
    found = await deliver(tmp_path, JSON + CONVERT + later, {"raw": ""}, {"raw": "7"})
    assert [body["n"] for body in found] == [None] * is_null + [7]


@pytest.mark.slow
async def test_a_calculation_before_the_field_or_a_default_in_it_leaves_it_null(tmp_path):
    steps = """{ set = { "body.id" = "'A-' + body.n" } },
        { set = { "body.n" = "int(body.n)", "body.m" = "int(default(body.n, null))" } },
        { set = { "body.to" = "'B-' + body.m" } }"""
    assert await deliver(tmp_path, JSON + steps, {"n": ""}) == [{"n": None, "m": None, "id": "A-", "to": "B-"}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cases", "count"),
    [
        ('[{ when = "body.n > 5", to = ["big"] }, { otherwise = true, to = ["out"] }]', 0),
        ('[{ when = "body.n == null", to = ["out"] }, { when = "body.n > 5", to = ["big"] }]', 1),
        ('{ table = "ways.csv", on = "body.n", otherwise = { to = ["out"] } }', 0),
    ],
)
async def test_a_null_field_takes_no_way_that_is_meant_for_other_values(tmp_path, cases, count):
    text = CONFIG.replace('STEPS, { write = "json" }], to = ["out"]', f"{JSON}{CONVERT}], cases = {cases}")
    config = load(write_config(tmp_path, text + 'target.big.memory = "big"', TABLES), registry())
    async with open_config_harness(config, registry(), tmp_path) as bus:
        for raw in ("", "7"):
            await bus.send("r", json.dumps({"raw": raw}))
        await bus.settled()
        assert [len(bus.targets[name].bodies) for name in ("out", "big")] == [count, 1]


@pytest.mark.slow
async def test_set_gives_null_in_fields_but_not_in_variables(tmp_path):
    steps = """{ set = { "body.a" = "int(body.a)", "body.l[*].n" = "int(item.n)", "local.b" = "int(body.b)" } }"""
    bodies = ({"a": "", "b": b, "l": [{"n": ""}, {"n": "1"}]} for b in ("", 1))
    assert await deliver(tmp_path, JSON + steps, *bodies) == [{"a": None, "b": 1, "l": [{"n": None}, {"n": 1}]}]


@pytest.mark.slow
async def test_a_contract_excuses_only_the_whole_path_that_it_calls_optional(tmp_path):
    good = {"name": "a", "order": {"id": 1}, "buyer": {"vip": True}}
    wrong = [{**good, "order": {"no": 1}}, {**good, "buyer": {"ID": 2}}]
    found = await deliver(tmp_path, JSON + '{ check = "order@1" }, { map = "ids" }', good, *wrong)
    assert found == [{"order": 1, "buyer": None, "name": "a"}]


@pytest.mark.slow
async def test_hl7_may_omit_a_component_but_not_a_segment(tmp_path):
    head = "MSH|^~\\&|HIS|A|LAB|B|20270104080000||ADT^A01|77|P|2.5\rPID|1||4711||DOE\r"
    found = await deliver(tmp_path, '{ read = "hl7" }, { map = "patient" }', head, head + "PV1|1\r")
    assert found == [{"id": "4711", "middle": None, "kind": None}]


@pytest.mark.slow
async def test_the_rows_of_a_part_get_the_same_nulls_as_single_rows(tmp_path):
    text = CONFIG.replace("STEPS", '{ read = "csv" }, { split = "rows" }, { map = "row" }')
    text = text.replace('target.out.memory = "out"', 'target.out = { file = "out", name = "a.jsonl", append = true }')
    config = load(write_config(tmp_path, text, TABLES), registry())
    async with open_config_harness(config, registry(), tmp_path, real=["out"]) as bus:
        await bus.send("r", "sku,qty\n" + "A,1\nB,\n" * 20 + "C,n/a\n")
        await bus.settled()
    rows = [json.loads(line) for line in (tmp_path / "out" / "a.jsonl").read_text().splitlines()]
    assert rows == [{"sku": "A", "qty": 1}, {"sku": "B", "qty": None}] * 20
