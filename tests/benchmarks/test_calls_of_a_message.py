"""The cost of one message of a benchmark's job, in calls of Python functions. No time is measured."""

import sys
import threading
from collections import Counter
from contextlib import contextmanager

import pytest
from support.paths import ROOT
from support.traced_loop import keep_plans_on_loop
from support.waiting import until

from esb.clock import SystemClock
from esb.config.loader import load
from esb.dry_run.replan import open_replanner
from esb.engine.bus import open_bus
from esb.engine.store.records import NewBody
from esb.message.message import Headers, Message
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import Watchdog
from esb.testing.harness import open_harness

PEERS = ROOT / "benchmarks" / "peers"
MESSAGES = 2000
MAX_CALLS = 230
"""A feature that a route does not use must cost its messages nothing."""
MAX_CONVERSION_CALLS = {"order_to_json": 1790, "order_to_xml": 660, "wide_csv": 2625}
"""For reading, the map and writing, with the calls in libraries. `order_from_queue` has the steps of the first job."""
WARM_DOCUMENTS = range(8)
COUNTED_DOCUMENTS = range(8, 16)
OURS = (str(ROOT / "esb"), str(ROOT / "plugins"), "<expression>")
LEFT_OUT = (str(ROOT / "esb/features/quality"), str(ROOT / "esb/plugin/registry"))
"""The search for drift works by the clock, and the registry at the start."""


@contextmanager
def counting_calls():
    """Counts the calls of each function, in this thread and in new ones."""
    calls = Counter()

    def count(frame, event, argument):
        if event == "call":
            calls[frame.f_code.co_filename, frame.f_code.co_qualname] += 1

    threading.setprofile(count)
    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)
        threading.setprofile(None)


@pytest.fixture(autouse=True)
def as_in_the_benchmark(monkeypatch):
    monkeypatch.setattr(
        "esb.message.values.typed_values._WithThousands.has_made_thousands", False
    )  # set by other tests
    keep_plans_on_loop(monkeypatch)
    monkeypatch.syspath_prepend(PEERS)
    monkeypatch.syspath_prepend(PEERS.parent)


async def test_a_message_from_a_queue_stays_within_its_calls(broker, tmp_path):
    from jobs import FROM_QUEUE
    from queues import connected

    file, registry = tmp_path / "routes.toml", load_plugins()
    file.write_text((PEERS / "routes" / "from_queue.toml").read_text().replace("5672", str(broker.port)))
    config = load(file, registry)
    async with connected(broker.port) as queues:

        async def are_delivered():
            return await queues.count(*FROM_QUEUE.queues) == MESSAGES

        await queues.fresh("orders", *FROM_QUEUE.queues)
        await queues.fill("orders", [FROM_QUEUE.given(number) for number in range(MESSAGES)])
        with counting_calls() as calls:
            async with open_bus(config, registry):
                await until(are_delivered, pause=0.3)
    # Rounding leaves out the start, and what a whole commit shares.
    each = Counter()
    for (path, name), count in dict(calls).items():
        if path.startswith(OURS) and not path.startswith(LEFT_OUT):
            each[name] += round(count / MESSAGES)
    assert each["AmqpPublisher._encode"] == each["QueueSession.to_incoming"] == 1
    assert each.total() <= MAX_CALLS, f"{each.total()} calls: {+each}"


def write_routes(name, folder):
    from products import Place, esb

    esb().command(name, Place(folder, broker="", port=2345, sink="http://127.0.0.1:3456/orders"))
    return folder / "routes.toml"


def plan(planner, body):
    uid = "0197713f-2f60-7a3c-9b1e-5d0c2f8e4a71"
    message = Message(uid=uid, route="orders", accepted_at=1.0, body=body, raw=body, headers=Headers())
    planned = planner.plan(message, NewBody(data=body, size=len(body)))
    assert planned.message.state == "open", planned.message.reason


@pytest.mark.slow
@pytest.mark.parametrize("name", MAX_CONVERSION_CALLS)
async def test_the_conversion_of_a_document_stays_within_its_calls(name, tmp_path):
    """Only the planner runs. A bus would begin a slow plan again in a thread, so the load would change the count."""
    from jobs import JOBS

    registry = load_plugins()
    config = load(write_routes(name, tmp_path), registry)
    bodies = [JOBS[name].given(number) for number in COUNTED_DOCUMENTS]
    async with open_replanner(config, registry, SystemClock(), Watchdog(60.0)) as replanner:
        planner = replanner.planners["orders"]
        for number in WARM_DOCUMENTS:
            plan(planner, JOBS[name].given(number))
        with counting_calls() as calls:
            for body in bodies:
                plan(planner, body)
    each = calls.total() // len(bodies)
    assert each <= MAX_CONVERSION_CALLS[name], f"{each} calls; in {len(bodies)} documents: {calls.most_common(20)}"


@pytest.mark.slow
@pytest.mark.parametrize("name", MAX_CONVERSION_CALLS)
async def test_a_counted_conversion_makes_what_its_job_expects(name, tmp_path):
    from jobs import JOBS

    job = JOBS[name]
    async with open_harness(write_routes(name, tmp_path)) as harness:
        await harness.send("orders", job.given(7))
        await harness.settled()
        [body] = harness.targets["sink"].bodies
    assert job.read(body) == (7, job.made(7))
