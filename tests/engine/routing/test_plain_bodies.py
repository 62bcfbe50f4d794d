"""A body of JSON values is written without a check. Values that a step adds are still converted or refused."""

import pytest

from esb.admin.store import message_queries
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[map.whole]
n = 'body.n'
x = '''EXPRESSION'''
[map.rows]
rows = { each = "body.rows", map = "row" }
[map.row]
x = '''EXPRESSION'''
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, STEP, { write = "json" }]
to = ["out"]
"""
GIVEN = '{"n": 1, "rows": [{"a": 2}]}'
STEPS = {
    "set": ("{ set = { 'body.x' = '''EXPRESSION''' } }", '{"n":1,"rows":[{"a":2}],"x":%s}'),
    "map": ("{ map = 'whole' }", '{"n":1,"x":%s}'),
    "map into": ("{ map = 'whole', into = 'body.y' }", '{"n":1,"rows":[{"a":2}],"y":{"n":1,"x":%s}}'),
    "map of each": ("{ map = 'rows' }", '{"rows":[{"x":%s}]}'),
}


@pytest.mark.soak(ci_step=15)
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize(
    ("expression", "output"),
    [
        ("body.rows", '[{"a":2}]'),
        ("body.n + 1", "2"),
        ("string(body.n)", '"1"'),
        ("decimal(body.n) / 4", "0.25"),
        ("double(body.n) / 4.0", "0.25"),
        ("uint(body.n)", "1"),
        ("body.?none.orValue(null)", "null"),
        ('timestamp("2026-01-02T03:04:05Z")', '"2026-01-02T03:04:05Z"'),
        ('duration("90s")', '"90s"'),
        ('{"t": timestamp("2026-01-02T03:04:05Z")}', '{"t":"2026-01-02T03:04:05Z"}'),
        ("header", "{}"),
        ('header["x-none"]', '""'),
        ("{1: 2}", None),
        ('bytes("x")', None),
        ("raw", None),
        ("1.0 / 0.0", None),
    ],
)
async def test_values_that_a_step_adds_are_written_in_their_json_forms(
    step: str, expression: str, output: str | None
) -> None:
    line, whole = STEPS[step]
    async with open_harness(CONFIG.replace("STEP", line).replace("EXPRESSION", expression)) as bus:
        await bus.send("r", GIVEN)
        await bus.settled()
        if output is None:
            assert [message.state for message in await bus.bus.store.query(message_queries.messages, limit=2)] == [
                "quarantined"
            ]
        else:
            assert [body.decode() for body in bus.targets["out"].bodies] == [whole % output]
