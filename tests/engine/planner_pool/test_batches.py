"""A batch of cheap messages is one job for a planner, and nothing of a message or its plan is lost on the way."""

import pickle
import time
from typing import Any

import pytest
from msgspec.structs import replace

from esb import Incoming
from esb.engine.planner_pool.child import MAX_WAITING_ANSWERS
from esb.engine.planner_pool.demand import weigh_plans
from esb.engine.planner_pool.plan_models import PlanModels
from esb.engine.planner_pool.plan_pool import MAX_IN_QUESTION, PlanPool, count_in_question
from esb.engine.planner_pool.processes import IDLE_S, ProcessPool
from esb.engine.routing.placement import COSTLY_S, TRIVIAL_S
from esb.engine.routing.watches.watch_events import RecordingWatch
from esb.engine.store.records import NewBody
from esb.message.message import Message
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.archive]
memory = "archive"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { set = { "body.double" = "body.id * 2" } }, { write = "json" }]
to = ["erp", "archive"]
"""
CHEAP_PLAN_S = 0.00006


def begin(bus: Harness, incoming: Incoming, body: NewBody) -> Any:
    preparer = bus.bus.inbound.acceptor_for_worker("orders", "orders").preparer
    return preparer._begin(bus.bus.planners.current("orders"), incoming, body, data=incoming.body, now=1.0)


@pytest.mark.parametrize("body", [NewBody(data=b"{}", size=2), NewBody(file="a", size=2, sha256=b"hash")])
async def test_a_planner_gets_each_field_of_a_new_message(body: NewBody, monkeypatch: pytest.MonkeyPatch) -> None:
    named = []

    def build_message(**fields: Any) -> Message:
        named.append(set(fields))
        return Message(**fields)

    headers = {"X-Tenant": "north", "esb-hops": "2"}
    incoming = Incoming(body=b"{}", headers=headers, about={"offset": 7}, media_type="text/json", caller="shop")
    async with open_harness(CONFIG) as bus:
        monkeypatch.setattr("esb.engine.ingress.preparer.Message", build_message)
        monkeypatch.setattr("esb.engine.planner_pool.questions.Message", build_message)
        planning = begin(bus, incoming, replace(body, media="text/json"))
    request = pickle.loads(pickle.dumps(planning.to_request()))
    assert request.message == planning.message
    assert request.message.headers["X-TENANT"] == "north"
    assert request.body == planning.body
    in_bus, in_planner, _ = named
    assert in_planner == in_bus


async def test_alike_plans_share_a_model_and_their_deliveries_still_share_a_body() -> None:
    models = PlanModels(frozenset())
    bodies = [b'{"id":%d}' % 10**number for number in range(3)]
    async with open_harness(CONFIG) as bus:
        begun = [begin(bus, Incoming(body=body), NewBody(data=body, size=len(body))) for body in bodies]
        plans = [one.planner.plan(one.message, one.body) for one in begun]
    plans[2] = replace(plans[2], message=replace(plans[2].message, expires=5.0))
    divided = [models.divide(plan, one.message, {}, 0.0) for plan, one in zip(plans, begun, strict=True)]
    answers = pickle.loads(pickle.dumps(divided))
    assert answers[0].model is answers[1].model is not answers[2].model
    for answer, planning, plan in zip(answers, begun, plans, strict=True):
        restored = answer.restore(planning.message, planning.body)
        assert restored == plan
        first, second = restored.message.deliveries
        assert first.body is second.body is not None


async def test_a_planner_records_events_only_at_the_points_that_the_bus_still_watches() -> None:
    async with open_harness(CONFIG.replace("body.id * 2", "default(body.id, 0)")) as bus:
        planner = bus.bus.planners.current("orders")
        recording = RecordingWatch(planner.route)
        recording.keep_awake(planner.steps.watch.list_awake())
        assert recording.points.keys() == planner.steps.watch.points.keys() != set()
        await bus.send("orders", b'{"id":1}')
        recording.keep_awake(planner.steps.watch.list_awake())
        assert recording.points == {}


@pytest.mark.parametrize(
    ("cost_s", "count", "is_worth"),
    [(CHEAP_PLAN_S, 1, False), (CHEAP_PLAN_S, 5, False), (CHEAP_PLAN_S, 16, True), (TRIVIAL_S / 2, 256, False)],
)
async def test_the_batch_decides_whether_a_cheap_plan_is_worth_the_pool(cost_s, count, is_worth) -> None:
    async with open_harness(CONFIG) as bus:
        placement = bus.bus.planners.current("orders").placement
    for _ in range(50):
        placement.note_cost(100, cost_s)
    assert placement.is_worth_pool(100, count) == is_worth
    assert placement.without_pause(100, 3.0) == COSTLY_S


def test_a_question_has_a_whole_batch_of_cheap_plans_but_few_costly_ones() -> None:
    assert count_in_question(256, processes=1, cost_s=CHEAP_PLAN_S) == 256
    assert count_in_question(255, processes=2, cost_s=CHEAP_PLAN_S) == 128
    assert count_in_question(256, processes=1, cost_s=2 * COSTLY_S) == MAX_IN_QUESTION == MAX_WAITING_ANSWERS


def test_a_cheap_plan_counts_twice_as_load() -> None:
    assert weigh_plans([CHEAP_PLAN_S, 1.0]) == 2 * CHEAP_PLAN_S + 1.0


def test_half_of_the_planners_run_unless_their_own_times_show_costly_plans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.planner_pool.limits.Limits.count_cores", lambda limits: 4)
    pool = PlanPool(ProcessPool(lambda: None))
    pool.note_answers([0.02] * 3)  # the first plans of a process
    pool.note_answers([COSTLY_S] * 1000)
    assert pool.processes.needed_size == 2
    pool.note_answers([2 * COSTLY_S] * 500)
    pool.note_answers([CHEAP_PLAN_S] * 20)  # of another route
    assert pool.processes.needed_size == 4
    later = time.monotonic() + IDLE_S
    monkeypatch.setattr(time, "monotonic", lambda: later)
    assert pool.processes.needed_size == 2
    assert ProcessPool(lambda: 4).needed_size == 4
