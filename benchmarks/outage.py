"""A backlog for a target that is down: the processor time to accept it, and to keep it. `outage.py 5000 20000` compares
two sizes within one run. The target is a port of this machine on which nothing listens."""

import argparse
import asyncio
import logging
import socket
import tempfile
import time
from pathlib import Path

import uvloop
from esb_plugins.adapters.memory import acceptors
from workloads import PRODUCERS

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.process_memory import tune_gc
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming

CONFIG = """
esb = 2
[defaults]
owner = "bench"
[retry.bench]
transient = {{ cap = "{cap}s" }}
[target.out]
http = "POST http://127.0.0.1:{port}/orders"
retry = "bench"
[route.orders]
from = {{ memory = "orders" }}
to = ["out"]
"""


async def accept(count: int) -> None:
    numbers = iter(range(count))

    async def producer() -> None:
        for number in numbers:
            await acceptors["orders"](Incoming(body=b'{"id": %d}' % number, media_type="application/json"))

    await asyncio.gather(*(producer() for _ in range(PRODUCERS)))


async def count_attempts(bus: Bus) -> int:
    return int(await bus.store.query(lambda db: db.execute("SELECT sum(attempts) FROM delivery").fetchone()[0]))


async def measure(count: int, idle_s: float, cap_s: int) -> float:
    """Prints the figures of one size. Returns the processor time for accepting one message."""
    with tempfile.TemporaryDirectory(dir=".") as folder, socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        file, registry = Path(folder) / "routes.toml", load_plugins()
        file.write_text(CONFIG.format(port=reserved.getsockname()[1], cap=cap_s))
        async with open_bus(load(file, registry), registry) as bus:
            while "orders" not in acceptors:
                await asyncio.sleep(0.01)
            tune_gc()  # as esb run does
            began = time.process_time()
            await accept(count)
            accepted = time.process_time()
            await asyncio.sleep(idle_s)
            cores, cost = (time.process_time() - accepted) / idle_s, (accepted - began) / count
            attempts = await count_attempts(bus)
    print(f"{count:>7} waiting: {cost * 1e6:.0f} µs to accept one, then {cores:.3f} cores; {attempts} attempts")
    return cost


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sizes", type=int, nargs="*", default=[10_000, 100_000])
    parser.add_argument("--idle", type=float, default=10, help="seconds for which the backlog only waits")
    parser.add_argument("--cap", type=int, default=300, help="the longest wait between two retries, in seconds")
    given = parser.parse_args()
    logging.disable(logging.WARNING)
    costs = [await measure(count, given.idle, given.cap) for count in given.sizes]
    print(f"a message of the last size costs {costs[-1] / costs[0]:.2f} times one of the first")


if __name__ == "__main__":
    uvloop.run(main())
