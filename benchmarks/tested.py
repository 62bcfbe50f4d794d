"""What the tests of a table cost: `esb test` over 200 routes with a test each, a quarter of them with a target that
fails twice, as a ratio to planning their messages and nothing else.

    python benchmarks/tested.py [--routes 200]"""

import argparse
import asyncio
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.plan_registry import compile_planners
from esb.engine.routing.route_compiler import RouteCompiler
from esb.engine.store.records import NewBody
from esb.message.message import Headers, Message
from esb.plugin.registry import load_plugins

ESB = str(Path(sys.executable).parent / "esb")
RUNS = 3
BODY = b'{"total": 5000, "country": "DE"}'
HEAD = 'esb = 2\n[defaults]\nowner = "bench"\n'
ROUTE = """
[target.t{0}]
memory = "t{0}"
[route.r{0}]
from = {{ memory = "r{0}" }}
do = [{{ read = "json" }}]
cases = [
  {{ name = "big", when = 'body.total >= 1000', to = ["t{0}"] }},
  {{ name = "rest", otherwise = true, drop = "small" }},
]
[[test]]
name = "{0}"
route = "r{0}"
given = {{ text = '{1}' }}
answers = {{ {2} }}
expect = {{ case = "big", delivered = {{ t{0} = 1 }} }}
"""


async def bare(file: Path) -> float:
    """Seconds that plan() alone takes for the messages of all tests."""
    registry = load_plugins()
    table = load(file, registry)
    async with AsyncExitStack() as stack:
        services = await stack.enter_async_context(BusServices(table, registry, VirtualClock()))
        planners = await compile_planners(
            table, RouteCompiler(table, services.environment, services.open, stack), services.zone
        )
        began = time.perf_counter()
        for route, planner in planners.items():
            message = Message(uid=route, route=route, accepted_at=0.0, body=BODY, raw=BODY, headers=Headers())
            planner.plan(message, NewBody(data=BODY, size=len(BODY)))
        return time.perf_counter() - began


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--routes", type=int, default=200)
    routes = options.parse_args().routes
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "routes.toml"
        fails = 't{0} = ["timeout", "503 Retry-After=60", "200"]'
        answers = [fails.format(number) if number % 4 == 0 else "" for number in range(routes)]
        file.write_text(HEAD + "".join(ROUTE.format(n, BODY.decode(), output) for n, output in enumerate(answers)))
        took, floor = [], []
        for _ in range(RUNS):
            floor.append(asyncio.run(bare(file)))
            began = time.perf_counter()
            subprocess.run([ESB, "test", "-f", str(file)], capture_output=True, check=True)
            took.append(time.perf_counter() - began)
        test, plan = statistics.median(took), statistics.median(floor)
        ratio = f"{test / plan:.0f} bare plan() passes of {plan:.4f} s"
        print(f"esb test of {routes} routes: {test:.2f} s (bar 5), {ratio}")


if __name__ == "__main__":
    main()
