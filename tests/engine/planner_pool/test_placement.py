"""The pool gets only costly plans of routes that only compute."""

import time

from esb.engine.routing.placement import (
    COSTLY_S,
    MAX_POOLED_BYTES,
    MAX_RETURNED,
    MEASURE_AFTER_PARTS,
    REST_PLANS,
    Placement,
)
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.plain]
from = [{ memory = "plain" }, { route = true }]
do = [{ read = "json" }, { write = "xml", root = "Order" }]
to = ["erp"]
[route.logs]
from = { memory = "logs" }
do = [{ read = "json" }, { log = "{body.id}" }]
to = ["erp"]
[route.hands-over]
from = { memory = "hands-over" }
do = [{ read = "json" }]
to = ["route:plain"]
[route.splits]
from = { memory = "splits" }
do = [{ read = "json" }, { split = "body.lines" }]
to = ["erp"]
"""


def note_plans(route: Placement, count: int, size: int, used_s: float) -> None:
    for _ in range(count):
        route.note_cost(size, used_s)


async def test_only_a_route_that_computes_up_to_its_targets_fits_the_pool() -> None:
    async with open_harness(CONFIG) as bus:
        assert [name for name, planner in bus.bus.planners.all().items() if planner.placement.fits_pool] == ["plain"]


async def test_parts_go_to_the_pool_if_their_plans_outweigh_a_second_read() -> None:
    async with open_harness(CONFIG) as bus:
        route = bus.bus.planners.current("splits").placement
    assert route.parts_fit_pool
    for read_s, plan_s, is_worth in (0.0, 0.001, False), (0.3, 0.1, False), (0.05, 0.1, True):
        route.note_parts(50, read_s=read_s, plan_s=plan_s)
        assert route.are_parts_worth_pool() == is_worth
    route.note_pooled_parts(MEASURE_AFTER_PARTS)
    assert not route.are_parts_worth_pool()


async def test_only_the_clock_of_the_processor_can_show_that_plans_are_costly() -> None:
    async with open_harness(CONFIG) as bus:
        route = bus.bus.planners.current("plain").placement
    note_plans(route, 30, size=100, used_s=COSTLY_S / 2)
    assert route.choose_clock(100) is time.monotonic
    while route.choose_clock(100) is time.monotonic:
        route.note_cost(100, 1.0)
    assert not route.is_worth_pool(100)


async def test_bodies_go_to_the_pool_by_the_usual_cost_of_their_size_unless_it_returns_most() -> None:
    async with open_harness(CONFIG) as bus:
        route = bus.bus.planners.current("plain").placement
    note_plans(route, 30, size=100, used_s=COSTLY_S / 5)
    note_plans(route, 1, size=100, used_s=1.0)
    note_plans(route, 30, size=20_000, used_s=COSTLY_S * 4)
    note_plans(route, 30, size=MAX_POOLED_BYTES + 1, used_s=1.0)
    assert [route.is_worth_pool(size) for size in (100, 20_000, MAX_POOLED_BYTES + 1)] == [False, True, False]
    for _ in range(MAX_RETURNED):
        route.note_returned()
    assert not route.is_worth_pool(20_000)
    note_plans(route, REST_PLANS, size=20_000, used_s=COSTLY_S * 4)
    assert route.is_worth_pool(20_000)
