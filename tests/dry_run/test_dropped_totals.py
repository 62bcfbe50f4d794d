"""A plan says what the release of a held line of totals does."""

import pytest
from support.doubtful_messages import SPLIT, WRITE, Example
from support.workbooks import workbook

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.dry_run.impact import impact_on
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

ROWS = [["customer", "amount"], ["Halm", 100], ["Nord", 250], ["Total", 350]]
CSV = "".join(f"{customer},{amount}\n" for customer, amount in ROWS)
DROPPED = "have a held row dropped (this line is the foot of its table)"


@pytest.mark.parametrize("codec", ["csv", "xlsx"])
@pytest.mark.parametrize(("foot", "effect", "sent"), [(1, DROPPED, 2), (0, "no longer fail, and go to out", 3)])
async def test_the_plan_of_a_foot_agrees_with_the_release(codec, foot, effect, sent, tmp_path):
    config = Example([f'{{ read = "{codec}" }}', SPLIT, WRITE], "").config()
    async with open_harness(config, folder=tmp_path) as harness:
        bus = harness.bus
        await harness.send("r", CSV if codec == "csv" else workbook(ROWS))
        await harness.advance(3)
        before = bus.config, bus.registry
        await harness.apply_config(config.replace(f'"{codec}"', f'"{codec}", foot = {foot}'))
        impact = await impact_on([bus.store.folder], 10, before, (bus.config, bus.registry), frozenset(["r"]))
        assert [(group.kind, group.effect) for group in impact.groups] == [("passes", effect)]

        await release_held(create_control_bus(bus), {"kind": "quarantine", "all": True, "reason": "test"})
        await harness.advance(3)
        states = await bus.store.query(lambda db: [state for (state,) in db.execute("SELECT state FROM delivery")])
        assert states == ["delivered"] * sent
