"""What a change of table costs to look at: `esb plan` over 5,000 stored messages and 200 routes, each figure a ratio to
one bare plan() pass over the same messages in the same run, in seconds of CPU: others may use the machine.

    python benchmarks/change.py [--messages 5000] [--routes 200]"""

import argparse
import asyncio
import json
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from workloads import ORDER

from esb.clock import SystemClock
from esb.config.loader import load
from esb.config.locations import save_last_good
from esb.engine.bus import open_bus
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.plan_registry import compile_planners
from esb.engine.routing.route_compiler import RouteCompiler
from esb.engine.staged.resume import stored_message
from esb.engine.store.reader import open_reader
from esb.engine.store.records import NewBody
from esb.engine.store.staged.open_messages import read_newest, stored_messages
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming

ESB = str(Path(sys.executable).parent / "esb")
RUNS = 3
HEAD = """
esb = 2
[bus]
name = "bench"
[defaults]
owner = "bench"
[target.out]
memory = "out"
[target.wms]
memory = "wms"
[map.order]
id = 'body.Order["@id"]'
city = 'body.Order.Customer.City'
lines = 'body.Order.Lines.Line.map(l, {"sku": l.Sku, "qty": int(l.Qty)})'
"""
ROUTE = """
[route.r{0}]
from = {{ memory = "r{0}" }}
do = [{{ read = "xml", arrays = ["Order.Lines.Line"] }}]
cases = [
  {{ name = "big", when = 'decimal(body.Order.Total) >= 10000', to = ["out"] }},
  {{ name = "local", when = 'body.Order.Country in ["DE", "AT", "CH"]',
     do = [{{ map = "order" }}, {{ write = "json" }}], to = ["out"] }},
  {{ name = "rest", otherwise = true, to = ["out"] }},
]
"""
CHANGES = {
    "one route of all": ('["DE", "AT", "CH"]', '["DE", "CH"]', 1),
    "a map that every route uses": ("body.Order.Customer.City", "body.Order.Customer.Name", -1),
}


async def fill(folder: Path, messages: int, routes: int) -> None:
    """A bus that took so many orders over all of its routes, and stopped."""
    registry = load_plugins()
    table = load(folder / "routes.toml", registry)
    async with open_bus(table, registry, durable=False) as bus:
        save_last_good(table)
        for start in range(0, messages, 100):
            numbers = range(start, min(start + 100, messages))
            await asyncio.gather(
                *(bus.inbound.inject(f"r{n % routes}", Incoming(body=ORDER.format(id=n).encode())) for n in numbers)
            )


async def bare(folder: Path, messages: int) -> float:
    """Seconds of CPU that plan() alone takes for all of them."""
    registry = load_plugins()
    table = load(folder / "routes.toml", registry)
    async with AsyncExitStack() as stack:
        services = await stack.enter_async_context(BusServices(table, registry, SystemClock()))
        planners = await compile_planners(
            table, RouteCompiler(table, services.environment, services.open, stack), services.zone
        )
        with open_reader(table.data_folder) as reader:
            numbers = [row for row, _, _ in reader.query(read_newest, messages)]
            rows = reader.query(stored_messages, numbers, Path)
        ready = [
            (planners[row.route].plan, stored_message(row, row.body or b""), NewBody(data=row.body, size=row.size))
            for row in rows
        ]
        began = time.process_time()
        for plan, message, body in ready:
            plan(message, body)
        return time.process_time() - began


def planned(folder: Path, messages: int) -> tuple[float, float, dict[str, object]]:
    """Seconds of the whole command, those of CPU, and what it says."""
    began, used = time.perf_counter(), resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(
        [ESB, "plan", "--last", str(messages), "--json"], cwd=folder, capture_output=True, text=True, check=True
    )
    took, after = time.perf_counter() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu = after.ru_utime + after.ru_stime - used.ru_utime - used.ru_stime
    return took, cpu, json.loads(done.stdout)["impact"]["counts"]


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--messages", type=int, default=5000)
    options.add_argument("--routes", type=int, default=200)
    given = options.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        text = HEAD + "".join(ROUTE.format(number) for number in range(given.routes))
        (folder / "routes.toml").write_text(text)
        asyncio.run(fill(folder, given.messages, given.routes))
        for what, (old, new, count) in CHANGES.items():
            took, cpu, floor = [], [], []
            for _ in range(RUNS):
                (folder / "routes.toml").write_text(text)
                floor.append(asyncio.run(bare(folder, given.messages)))
                (folder / "routes.toml").write_text(text.replace(old, new, count))
                seconds, used, counts = planned(folder, given.messages)
                took.append(seconds)
                cpu.append(used)
            wall, used, pass_ = (statistics.median(item) for item in (took, cpu, floor))
            output = ", ".join(f"{kind} {n}" for kind, n in counts.items() if n)
            print(f"esb plan, {what}: {wall:.2f} s (bar 5), {used:.2f} s of CPU,", end=" ")
            print(f"{used / pass_:.1f} times one bare plan() pass of {pass_:.2f} s ({output})")


if __name__ == "__main__":
    main()
