"""The status warns of a route that will fill `retain.space`, and of no other."""

import pytest

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import list_problems
from esb.features.space_forecast.forecast import DAY_S, regular_count
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
retain = {{ space = "{space}" }}
[target.erp]
file = "out"
name = "all.jsonl"
append = true
[route.orders]
from = {{ memory = "orders" }}
to = ["erp"]
[route.prices]
from = {{ memory = "prices" }}
retain = {{ journey = "{journey}" }}
do = [{{ read = "csv" }}, {{ split = "rows"{split} }}, {{ write = "jsonl" }}]
to = ["erp"]
"""


async def warnings(
    nights: list[int], space: str = "5MB", journey: str = "900d", split: str = ", size = 1"
) -> list[str]:
    """The warning at noon after each night, in which a file with so many rows has come."""
    found = []
    async with open_harness(CONFIG.format(space=space, journey=journey, split=split), real=["erp"]) as bus:
        for rows in nights:
            await bus.send("orders", "{}")
            await bus.send("prices", "no,price\n" + "1,2\n" * rows)
            await bus.settled()
            bus.clock.advance(DAY_S / 2)
            await bus.settled()
            await bus.bus.maintenance.run_once()
            problems = await list_problems(create_control_bus(bus.bus))
            found.append("".join(item["reason"] for item in problems if "retain.space" in item["reason"]))
            bus.clock.advance(DAY_S / 2)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("split", [", size = 1", ", size = 2"])
async def test_a_nightly_file_is_reported_after_its_third_night_with_its_route(split: str) -> None:
    first, second, third = await warnings([40] * 3, split=split)
    assert first == second == ""
    assert third.startswith('route "prices" will fill `retain.space` (5 MB) before `retain` ends')


@pytest.mark.slow
@pytest.mark.parametrize("setting", [{"journey": "30d"}, {"split": ""}, {"space": "15MB"}])
async def test_a_route_that_fits_and_a_store_that_is_nearly_empty_are_not_reported(setting: dict[str, str]) -> None:
    assert await warnings([40] * 3, **setting) == [""] * 3


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        pytest.param([0] * 7, 0, id="idle"),
        pytest.param([900, 900, 0, 0, 0, 0, 0], 0, id="first load"),
        pytest.param([5, 900, 900, 5, 5, 5, 5], 5, id="peak"),
        pytest.param([70, 70, 70, 1, 1, 1, 1], 70, id="new job"),
        pytest.param([0, 0, 70, 70, 70, 70, 70], 50, id="weekend"),
    ],
)
def test_only_a_volume_that_repeats_counts(counts: list[int], expected: int) -> None:
    assert regular_count(counts) == expected
