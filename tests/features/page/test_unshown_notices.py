"""The overview says when the bus has more notices than it shows."""

from pathlib import Path

from support.page_bus import open_page_bus

from esb.admin.monitoring.notice_entries import MAX_SHOWN_NOTICES
from esb.message.guesses import Guess

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""


async def test_the_note_is_unfolded_if_problems_are_cut_off(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        for number in range(MAX_SHOWN_NOTICES + 3):
            guess = Guess(f"unit {number} is unclear", "write unit", is_notice=True)
            bus.harness.bus.notices.add(guess)
        await bus.harness.settled()
        text = await bus.text("/ui/")
    assert "than the status shows (at least 3 more)" in text
    assert '<details id="information" open>' in text
