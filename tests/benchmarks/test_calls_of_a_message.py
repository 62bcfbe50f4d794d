"""What one message of the job `from_queue` costs, in calls of esb's Python functions. No time is measured."""

import sys
import threading
from collections import Counter
from contextlib import contextmanager

from support.paths import ROOT
from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.plugin.registry import load_plugins

PEERS = ROOT / "benchmarks" / "peers"
MESSAGES = 2000
MAX_CALLS = 205
"""A feature that a route does not use must cost its messages nothing."""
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


async def test_a_message_from_a_queue_stays_within_its_calls(broker, tmp_path, monkeypatch):
    monkeypatch.setattr("esb.message.typed_values._WithThousands.has_made_thousands", False)  # set by other tests
    monkeypatch.syspath_prepend(PEERS)
    monkeypatch.syspath_prepend(PEERS.parent)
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
