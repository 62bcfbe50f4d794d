"""The holds of cases, `gather` and `resequence` end with their waivers, as those of W481 do."""

import pytest

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import show_held
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "a@example.org"
target.erp = { memory = "erp" }
[route.r]
from = { memory = "r" }
ROUTE
[[waive]]
code = "W481"
reason = "agreed with the sender"
"""
READ = '{ read = "json" }'
GATHER = '{ gather = "{body.id}", until = { count = "{body.of}", max_age = "1s" } }'
JOBS = {
    "absent-name": (
        f"do = [{READ}]\ncases = [{{ when = 'body.urgent == true', drop = 'x' }}, {{ otherwise = true, to = ['erp'] }}]",
        ['{"id": 1}'],
    ),
    "incomplete-group": (f'do = [{READ}, {GATHER}]\nto = ["erp"]', ['{"id": 1, "of": 2}']),
    "used-number": (
        f'do = [{READ}, {{ resequence = "{{body.seq}}" }}]\nto = ["erp"]',
        ['{"seq": 1, "n": 1}', '{"seq": 1, "n": 2}'],
    ),
}


@pytest.mark.parametrize("doubt", JOBS)
@pytest.mark.parametrize(
    ("waiver", "held"),
    [
        ('at = "route.r"\ndoubt = "DOUBT"', 0),
        ('at = "route.r"\ndoubt = "formula"', 1),
        ('at = "route.r"\ndoubt = "DOUBT"\nuntil = 1999-01-01', 1),
    ],
    ids=["waived", "other doubt", "ended"],
)
@pytest.mark.soak(ci_step=4)
async def test_only_its_own_waiver_ends_a_hold(doubt, waiver, held):
    route, bodies = JOBS[doubt]
    async with open_harness(CONFIG.replace("ROUTE", route) + waiver.replace("DOUBT", doubt)) as bus:
        for body in bodies:
            await bus.send("r", body)
            await bus.settled()
        await bus.advance(5)
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == len(bodies) - held


@pytest.mark.parametrize("doubt", JOBS)
@pytest.mark.soak(ci_step=3)
async def test_a_held_item_gives_the_waiver_that_ends_its_hold(doubt):
    route, bodies = JOBS[doubt]
    config = CONFIG.replace("ROUTE", route).partition("[[waive]]")[0]

    async def list_waivers(text):
        async with open_harness(text) as bus:
            for body in bodies:
                await bus.send("r", body)
                await bus.settled()
            await bus.advance(5)
            await bus.settled()
            shown = await show_held(create_control_bus(bus.bus), {"kind": "held"})
            return [item["waivers"] for item in shown["letters"]]

    [[waiver]] = await list_waivers(config)
    assert f'doubt = "{doubt}"' in waiver and 'at = "route.r.' in waiver
    assert await list_waivers(config + waiver.replace('reason = ""', 'reason = "agreed"')) == []
