"""An aggregator with 100,000 open groups: its memory, and what a message costs beside the time when few are open. Bars:
50 MB more, half of the rate. Ends with 1 when a bar is not reached."""

import asyncio
import json
import sys
import tempfile
import time
from pathlib import Path

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

GROUPS = 100_000
BATCH = 200
BAR_MEMORY = 50_000_000
BAR_RATE = 0.5

CONFIG = """
esb = 2
[bus]
name = "rounds"
[defaults]
owner = "bench@example.org"
[target.x]
memory = "x"
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { gather = "{body.group}", until = { count = "2", max_age = "30d" } }]
to = ["x"]
"""


def memory() -> int:
    """Bytes that this process has in memory."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * 4096


async def gather(bus: Harness, first: int, last: int) -> float:
    """One message for each of these groups; gives the seconds until all are taken in."""
    began = time.perf_counter()
    for start in range(first, last, BATCH):
        bodies = [json.dumps({"group": f"g{number}", "text": "x" * 200}) for number in range(start, start + BATCH)]
        await asyncio.gather(*(bus.send("r", body) for body in bodies))
    while not bus.is_idle:
        await asyncio.sleep(0.001)
    return time.perf_counter() - began


async def measured() -> tuple[float, float, int]:
    """Messages a second with few groups open and with all, and the bytes that those take."""
    with tempfile.TemporaryDirectory() as folder:
        place = Path(folder)
        registry = load_plugins()
        table = load(write_config(place, CONFIG, {}), registry)
        async with open_config_harness(table, registry, place) as bus:
            few = 10_000 / await gather(bus, 0, 10_000)
            before = memory()
            await gather(bus, 10_000, GROUPS)
            more = memory() - before
            many = 10_000 / await gather(bus, GROUPS, GROUPS + 10_000)
            await gather(bus, 0, BATCH)
            assert len(bus.targets["x"].taken) == BATCH, "a second message ends a group"
            return few, many, more


def main() -> None:
    few, many, more = asyncio.run(measured())
    rates = f"{few:,.0f} messages/s with few groups open, {many:,.0f}/s with {GROUPS:,}"
    print(f"{rates} ({many / few:.2f}; bar {BAR_RATE})")
    print(f"{more / 1e6:.0f} MB more with {GROUPS:,} open groups (bar {BAR_MEMORY / 1e6:.0f} MB)")
    sys.exit(more > BAR_MEMORY or many / few < BAR_RATE)


if __name__ == "__main__":
    main()
