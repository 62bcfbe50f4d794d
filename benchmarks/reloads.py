"""The cost of a reload for senders: the p99 of an acceptance while another configuration is taken every
fifth of a second, as a ratio to the same without, by turns in one run; and how long the garbage collector holds up all
while many are taken in a row, in CPU time, which a busy machine does not change.

    python benchmarks/reloads.py [--rate 300] [--routes 50]"""

import argparse
import asyncio
import gc
import statistics
import sys
import tempfile
import time
from pathlib import Path

import uvloop
from esb_plugins.adapters.memory import acceptors
from workloads import CONFIG, ORDER, ROUTE

from esb.cli.run import SWITCH_INTERVAL_S
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.process_memory import building_config, tune_gc
from esb.engine.reload import switch_config
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming

SECONDS = 3.0
TURNS = 5
EVERY = 0.2
"""Seconds between two reloads."""
MANY = 150
"""Reloads in a row."""


async def sent(rate: int) -> list[float]:
    """Seconds that each message of one turn took to be on disk, sent at this rate whatever becomes of the others."""
    took: list[float] = []

    async def one(number: int) -> None:
        began = time.perf_counter()
        await acceptors["r0"](Incoming(body=ORDER.format(id=number).encode()))
        took.append(time.perf_counter() - began)

    async with asyncio.TaskGroup() as tasks:
        begun = time.perf_counter()
        for number in range(int(rate * SECONDS)):
            await asyncio.sleep(max(0.0, begun + number / rate - time.perf_counter()))
            tasks.create_task(one(number))
    return took


async def reloads(bus: Bus, text: str, done: list[float]) -> None:
    """One configuration after the other, each with another step in the route that is sent to."""
    while True:
        await reload(bus, text, done)
        await asyncio.sleep(EVERY)


async def reload(bus: Bus, text: str, done: list[float]) -> None:
    began = time.perf_counter()
    bus.config.file.write_text(text.replace(">= 10000", f">= {10000 + len(done)}"))
    with building_config():
        config = await asyncio.to_thread(load, bus.config.file, bus.registry)
    await switch_config(bus, config, bus.registry)
    done.append(time.perf_counter() - began)


async def held_up(bus: Bus, text: str) -> list[float]:
    """Milliseconds of CPU of each look of the garbage collector during many reloads: nothing else runs then."""
    looks: list[float] = []
    begun = 0.0

    def looked(phase: str, about: object) -> None:
        nonlocal begun
        if phase == "start":
            begun = time.thread_time()
        else:
            looks.append((time.thread_time() - begun) * 1000)

    gc.callbacks.append(looked)
    done = [0.0] * 100_000  # other configurations than before
    for _ in range(MANY):
        await reload(bus, text, done)
    gc.callbacks.remove(looked)
    return looks


def p99(took: list[float]) -> float:
    return statistics.quantiles(took, n=100)[98] * 1000


async def measure(rate: int, routes: int) -> None:
    with tempfile.TemporaryDirectory() as name:
        file = Path(name) / "routes.toml"
        text = CONFIG.format(paused="", routes="".join(ROUTE.format(name=f"r{n}") for n in range(routes)))
        file.write_text(text)
        registry = load_plugins()
        async with open_bus(load(file, registry), registry) as bus:
            tune_gc()
            while "r0" not in acceptors:  # sources open after the bus has started
                await asyncio.sleep(0.01)
            await sent(rate)
            calm: list[float] = []
            busy: list[float] = []
            done: list[float] = []
            for _ in range(TURNS):
                calm.append(p99(await sent(rate)))
                task = asyncio.create_task(reloads(bus, text, done))
                busy.append(p99(await sent(rate)))
                task.cancel()
                await asyncio.wait([task])
            looks = await held_up(bus, text)
        before, during = statistics.median(calm), statistics.median(busy)
        print(f"p99 of an acceptance at {rate}/s: {before:.1f} ms")
        print(f"during {len(done)} reloads of {routes} routes: {during:.1f} ms, {during / before:.2f} times")
        print(f"a reload takes {statistics.median(done) * 1000:.0f} ms, most of it beside the loop")
        print(f"the garbage collector held up {MANY} of them for {sum(looks):.0f} ms of CPU, {max(looks):.1f} at once")


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--rate", type=int, default=300)
    options.add_argument("--routes", type=int, default=50)
    given = options.parse_args()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    uvloop.run(measure(given.rate, given.routes))


if __name__ == "__main__":
    main()
