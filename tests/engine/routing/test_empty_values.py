"""A condition holds a message for an absent name, but for an empty value only if 0 would change its way."""

import json

import pytest

from esb.expressions import Environment
from esb.testing.harness import open_harness

HELD = "held"
DROPPED = "dropped"
NO_VALUES = ("", " ", None)
CONFIG = """esb = 2
[defaults]
owner = "a@example.org"
[target.yes]
memory = "yes"
[target.no]
memory = "no"
[route.r]
from = {{ memory = "r" }}
do = [{steps}]
{way}
"""
JSON = '{ read = "json" }'
OTHERWISE = "otherwise = { to = ['no'] }"


def choose(conditions: list[str], body: dict[str, object]) -> object:
    """Whether one of the conditions is true for the body, or HELD."""
    result = Environment().compile_cases(conditions, is_strict=True, allows_empty=True).choose({"body": body})
    return HELD if result.lacks else bool(result.cases)


def cases(when: str) -> str:
    return f"cases = [{{ when = '{when}', to = ['yes'] }}, {{ otherwise = true, to = ['no'] }}]"


async def find_ways(steps: str, way: str, bodies: list[str], table: str = "", schema: str = "") -> list[str]:
    """Sends each body, and returns the target that it has reached, or else DROPPED or HELD."""
    ways = []
    files = {name: text for name, text in (("lookups/t.csv", table), ("contracts/c@1.json", schema)) if text}
    async with open_harness(CONFIG.format(steps=steps, way=way), files=files) as bus:
        for body in bodies:
            before = {name: len(target.bodies) for name, target in bus.targets.items()}
            await bus.send("r", body)
            await bus.settled()
            reached = [name for name, target in bus.targets.items() if len(target.bodies) > before[name]]
            states = await bus.bus.store.read(lambda db: db.execute("SELECT state FROM message ORDER BY id").fetchall())
            ways += reached or [DROPPED if states[-1] == ("dropped",) else HELD]
    return ways


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ('body.x == "X"', False),
        ("body.x == 0", False),
        ('body.x != "X"', True),
        ('!(body.x == "X")', True),
        ('body.x in ["A", "B"]', False),
        ('body.x.startsWith("A")', False),
        ('body.x.lowerAscii() == "a"', False),
        ("body.x", False),
        ("body.x.inner == 1", False),
        ("body.x == body.n", False),
        ("body.x > 10", False),
        ("10 < body.x", False),
        ("decimal(body.x) > 10", False),
        ("body.x < 0", False),
        ("body.x > body.n", False),
        ("body.x * body.n > 10", False),
        ("body.x > 0 && body.x < 10", False),
        ("body.x < 10 && body.n == 1", False),
        ("body.x < 10 || body.n == 50", True),
        ('body.x > "2027-01-01"', False),
        ("timestamp(body.x) > timestamp(86400)", False),
        ("body.x < 10", HELD),
        ("body.x >= 0", HELD),
        ("body.x > -1", HELD),
        ("!(body.x < 10)", HELD),
        ("body.n > body.x", HELD),
        ("decimal(body.x) + decimal(body.n) > 10", HELD),
        ("round(decimal(body.x) + body.n) > 10", HELD),
        ("body.n / body.x > 10", HELD),
        ("timestamp(body.x) < timestamp(86400)", HELD),
        ("[1].exists(i, body.x < i)", HELD),
        ('body.x == "X" || body.absent > 10', HELD),
        ('body.x + "-" == "X-" || body.absent > 10', HELD),
    ],
)
def test_an_empty_value_holds_only_where_zero_would_give_another_result(condition: str, expected: object) -> None:
    assert [choose([condition], {"x": value, "n": 50}) for value in NO_VALUES] == [expected] * len(NO_VALUES)


@pytest.mark.parametrize("conditions", [['body.x != "X"'], ["body.x > 10"], [f"body.x == {n}" for n in range(3)]])
def test_an_absent_name_holds_and_an_empty_one_does_not(conditions: list[str]) -> None:
    assert choose(conditions, {"y": 1}) == HELD
    assert choose(conditions, {"x": ""}) != HELD


async def test_an_empty_cell_takes_otherwise_and_a_renamed_column_is_held() -> None:
    steps = '{ read = "csv" }, { split = "rows" }, { write = "json" }'
    files = ["no,rush\n1,\n", "no,rush\n2,X\n", "no,express\n3,X\n"]
    assert await find_ways(steps, cases('body.rush == "X"'), files) == ["no", "yes", HELD]


async def test_an_absent_field_or_segment_of_hl7_is_empty() -> None:
    head = "MSH|^~\\&|A|B|C|D|20270101||ADT^A01|1|P|2.5\r"
    messages = [head + "PV1|1|I\r", head + "PV1|1||W\r", head + "PV1|1\r", head]
    assert await find_ways('{ read = "hl7" }', cases('body.PV1.2 == "I"'), messages) == ["yes", "no", "no", "no"]


async def test_the_step_cases_follows_the_same_rule() -> None:
    step = "{ cases = [{ when = 'body.x == 1 || body.y < 5', do = [] }, { otherwise = true, do = [] }] }"
    bodies = ['{"x": null, "y": 9}', '{"x": 2, "y": null}', '{"y": 9}']
    assert await find_ways(f"{JSON}, {step}", "to = ['no']", bodies) == ["no", HELD, HELD]


@pytest.mark.parametrize(
    ("key", "cell", "way_of_empty"),
    [
        ("on = 'body.x'", "50", "no"),
        ("when = { x = 'body.x' }", "50", "no"),
        ("when = { x = 'body.x' }", "> 30", "no"),
        ("when = { x = 'body.x' }", "< 60", HELD),
        ("when = { x = 'decimal(body.x) + 10' }", "> 5", HELD),
    ],
)
async def test_a_routing_table_follows_the_same_rule(key: str, cell: str, way_of_empty: str) -> None:
    way = f"cases = {{ table = 't.csv', {key}, {OTHERWISE} }}"
    table = f"{'key' if key.startswith('on') else 'x'},to\n{cell},yes\n"
    bodies = [json.dumps(body) for body in ({"x": 50}, {"x": ""}, {"x": None}, {"y": 50})]
    assert await find_ways(JSON, way, bodies, table) == ["yes", way_of_empty, way_of_empty, HELD]


async def test_a_written_missing_applies_to_an_empty_value_too() -> None:
    way = cases('body.x == "X"') + '\nmissing = "quarantine"'
    assert await find_ways(JSON, way, ['{"x": "X"}', '{"x": ""}']) == ["yes", HELD]


def keep(condition: str) -> str:
    return f"{{ keep = '{condition}', reason = 'no' }}"


def drop_if(condition: str) -> str:
    return f"{{ keep = 'false', reason = 'no', if = '{condition}' }}"


@pytest.mark.parametrize(
    ("step", "ways"),
    [
        (
            keep("body.total > 0"),
            {'"total": 1': "yes", '"total": 0': DROPPED, '"total": ""': DROPPED, '"sum": 1': HELD},
        ),
        (keep('body.phase != "closed"'), {'"phase": null': "yes", '"stage": "closed"': HELD}),
        (keep("body.total < 9"), {'"total": null': HELD}),
        (keep("body.open"), {'"open": true': "yes", '"open": ""': DROPPED, '"active": true': HELD}),
        (keep("body.total > 0 && body.kind == 1"), {'"kind": 2': DROPPED, '"total": 0': DROPPED, '"kind": 1': HELD}),
        (keep("body.total > 0 || body.kind == 1"), {'"kind": 1': "yes", '"kind": 2': HELD}),
        (keep("has(body.total) && body.total > 0"), {"": DROPPED}),
        (keep("!source.retained"), {"": "yes"}),
        (keep("default(body.total, 1) > 0"), {"": "yes"}),
        (drop_if("body.discount > 0"), {'"discount": 1': DROPPED, '"total": 1': "yes", '"discounts": 1': HELD}),
        (drop_if("body.discount < 5"), {"": "yes", '"discount": ""': HELD, '"discont": ""': "yes"}),
        (drop_if("body.discount"), {"": "yes", '"discont": true': HELD}),
        (drop_if("body.rush == 1 || body.discount > 0"), {"": "yes", '"discont": 1': HELD}),
        (drop_if("body.state == 1 || body.stage == 1"), {'"stage": 2': "yes"}),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_filter_holds_an_absent_name_that_decides_and_an_if_only_beside_a_similar_one(
    step: str, ways: dict[str, str]
) -> None:
    bodies = [f"{{{fields}}}" for fields in ways]
    assert await find_ways(f"{JSON}, {step}", "to = ['yes']", bodies) == list(ways.values())


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ("missing = 'false'", "yes"),
        ("missing = { drop = 'no total' }", DROPPED),
        ("bad = { drop = 'invalid' }", HELD),
        ("[[waive]]\ncode = 'W481'\ndoubt = 'absent-name'\nat = 'route.r'\nreason = 'optional'", "yes"),
    ],
)
async def test_missing_or_a_waiver_decides_for_a_filter(more: str, expected: str) -> None:
    assert await find_ways(f"{JSON}, {keep('body.total != 0')}", f"to = ['yes']\n{more}", ["{}"]) == [expected]


async def test_a_missing_that_drops_is_not_for_the_if_of_a_step() -> None:
    steps = f"{JSON}, {{ set = {{ 'local.small' = 'true' }}, if = 'body.total < 5' }}"
    bodies = ['{"total": 1}', '{"id": 1}', '{"total": null}', '{"totals": 1}']
    assert await find_ways(steps, "to = ['yes']\nmissing = 'drop'", bodies) == ["yes", "yes", HELD, HELD]


async def test_missing_false_takes_an_absent_name_of_a_case_for_an_empty_one() -> None:
    assert await find_ways(JSON, cases("body.x < 5") + '\nmissing = "false"', ["{}", '{"x": ""}']) == ["no", "no"]


ITEM = {"type": "object", "properties": {"total": {"type": "number"}}}


@pytest.mark.parametrize(
    ("steps", "schema", "body"),
    [
        (f'{JSON}, {{ check = "c@1" }}', ITEM, "{%s}"),
        ('{ read = "json", shape = "c@1" }', ITEM, "{%s}"),
        (
            f'{JSON}, {{ check = "c@1" }}, {{ split = "body.all" }}',
            {"type": "object", "properties": {"all": {"type": "array", "items": ITEM}}},
            '{"all": [{%s}]}',
        ),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_an_optional_field_of_a_contract_may_be_absent(steps: str, schema: object, body: str) -> None:
    bodies = [body % fields for fields in ('"total": 1', '"id": 1', '"totals": 1')]
    text = json.dumps(schema)
    assert await find_ways(steps, cases("body.total < 5"), bodies, schema=text) == ["yes", "no", HELD]
    filtered = f"{steps}, {keep('body.total < 5')}"
    assert await find_ways(filtered, "to = ['yes']", bodies, schema=text) == ["yes", DROPPED, HELD]
    assert await find_ways(steps, cases("body.other < 5"), bodies[:1], schema=text) == [HELD]


async def test_a_decision_table_holds_an_absent_name_only_beside_a_similar_one() -> None:
    way = "to = ['yes']\n[decision.d]\ncsv = 't.csv'\nwhen = { kg = 'body.weight' }"
    steps = f'{JSON}, {{ decide = "d", into = "body.d" }}'
    bodies = ['{"weight": 50}', '{"id": 1}', '{"weight": null}', '{"Weight": 50}', '{"wieght": 50}']
    assert await find_ways(steps, way, bodies, "kg,by\n> 30,lorry\n,post\n") == ["yes", "yes", "yes", HELD, HELD]
