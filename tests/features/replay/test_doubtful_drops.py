"""A message that was dropped for a web page in place of "not found" can be processed again."""

from pathlib import Path

import pytest
from support.crm_lookups import DATA, DROP, PAGE, open_crm

from esb.admin.api.members import Members
from esb.admin.control_bus import create_control_bus

pytestmark = pytest.mark.slow

WAIVER = '[[waive]]\ncode = "W481"\nat = "route.r"\ndoubt = "not-found-page"\nreason = "its way to say so"\n'


async def test_a_drop_is_processed_again_although_its_stored_page_would_hold_the_message_today(tmp_path: Path) -> None:
    async with open_crm(tmp_path) as crm:
        async with crm.running(DROP, WAIVER):
            await crm.look_up(200, DATA)
            await crm.look_up(404, "{}")
            await crm.look_up(404, PAGE)
        async with crm.running(DROP) as bus:
            preview = await Members(create_control_bus(bus.bus)).read("/process-again", route="r")
    assert (preview["compared"], preview["ready"]) == (3, 1)
