"""A copy that was a dead letter reaches its target as it would have without the fault."""

import pytest

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "a@example.org"
target.out = { memory = "out" }
target.archive = { memory = "archive", do = [FAULT { write = "json" }] }
[route.r]
from = { memory = "r" }
do = [STEPS, { tap = "archive" }, { write = "json" }]
to = ["out"]
"""
FAULT = """{ set = { "local.n" = "int(header.absent)" } },"""
ROWS = '{ read = "csv" }, { split = "rows" }'
CHANGE = '{ set = { "body.c" = "body.a" } }'
TYPES = '{ set = { "body.b" = "int(body.b)", "body.c" = "true", "body.d" = "null" } }'
XML = '{ read = "xml" }, { split = "body.order.line" }'
LINES = "<order><line><a>1</a></line><line><a>2</a></line></order>"
JOBS = {
    "file": ('{ read = "csv" }', "a,b\nx,007\n"),
    "row": (ROWS, "a,b\nx,007\n"),
    "changed row": (f"{ROWS}, {CHANGE}", "a,b\nx,007\n"),
    "typed row": (ROWS.replace('"csv"', '"csv", types = { b = "int" }'), "a,b\nx,7\n"),
    "row of a read file": ('{ read = "csv" }, { set = { "local.a" = "1" } }, { split = "rows" }', "a,b\nx,007\n"),
    "row with new types": (f"{ROWS}, {TYPES}", "a,b\nx,007\n"),
    "file with new types": ('{ read = "csv" }, { set = { "body.rows[0].b" = "7" } }', "a,b\nx,007\n"),
    "element": (XML, LINES),
    "line of JSON": ('{ read = "jsonl" }, { split = "rows" }', '{"a": 1}\n'),
    "item": (f'{{ read = "json" }}, {{ split = "body.items" }}, {CHANGE}', '{"items": [{"a": 1.50}]}'),
}


@pytest.mark.parametrize(("steps", "body"), JOBS.values(), ids=JOBS)
@pytest.mark.soak(ci_step=3)
async def test_a_released_copy_equals_one_that_has_never_failed(steps, body):
    text = CONFIG.replace("STEPS", steps)
    async with open_harness(text.replace("FAULT", FAULT)) as bus:
        archived = bus.targets["archive"]
        await bus.send("r", body)
        await bus.settled()
        assert archived.bodies == []
        await bus.apply_config(text.replace("FAULT", ""))
        await release_held(create_control_bus(bus.bus), {"kind": "held", "all": True})
        await bus.settled()
        assert sorted(bus.targets["archive"].bodies) == sorted(bus.targets["out"].bodies) != []


async def test_a_released_copy_of_a_part_has_the_fields_of_its_parent():
    steps = '{ read = "json" }, { split = "body.items", carry = { order = "body.id" } }'
    text = CONFIG.replace("STEPS", steps).replace("FAULT", """FAULT { set = { "body.order" = "parent.order" } },""")
    async with open_harness(text.replace("FAULT", FAULT)) as bus:
        await bus.send("r", '{"id": 7, "items": [{"a": 1}]}')
        await bus.settled()
        for fault in (FAULT.replace("absent", "unknown"), ""):
            await bus.apply_config(text.replace("FAULT", fault))
            await release_held(create_control_bus(bus.bus), {"kind": "held", "all": True})
            await bus.settled()
        assert bus.targets["archive"].bodies == [b'{"a":1,"order":7}']
