"""What it costs to know why: each figure beside the same work without it, alternating in one run.

Bars: the decision that every message keeps is under 5 % of plan()'s CPU time; `esb explain` needs no 100 ms of CPU more
than `esb check`, which starts up and reads the same table. With 5,000 rows of ranges, plan() costs at most twice
as much as with ten rows, and `esb check` at most three times. Ends with 1 when a bar is not reached.
"""

import asyncio
import json
import os
import platform
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from copy import copy
from itertools import cycle, product
from pathlib import Path

from msgspec.structs import replace

from esb.clock import SystemClock
from esb.config.loader import load
from esb.dry_run.replan import Replanner, open_replanner
from esb.engine.routing.content_router import Router
from esb.engine.routing.plan_context import DecisionEncoder, PlanContext
from esb.engine.routing.planner import Planner
from esb.engine.store.records import MessageState, NewBody
from esb.expressions.case_list import Cases, SingleCase
from esb.message.message import Headers, Message
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import Watchdog

ESB = str(Path(sys.executable).parent / "esb")
STARTS = 9
LATE = 0.1
ROUNDS = 41
BATCH = 400
BAR = 0.05

CONFIG = """
esb = 2
[bus]
name = "change"
[defaults]
owner = "bench@example.org"

[target.bank]
memory = "bank"
[target.wms]
memory = "wms"

[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
cases = [
  { name = "big", when = 'body.total >= 10000 && header["x-channel"] != "test"', to = ["bank", "wms"] },
  { name = "near", when = 'body.country in ["DE", "AT"] && (body.lines.size() > 4 || body.express)', to = ["wms"] },
  { name = "paid", when = '!body.paid && body.total > 100 && body.customer.startsWith("X")', to = ["bank"] },
  { name = "rest", otherwise = true, to = ["wms"] },
]

[route.plain]
from = { memory = "plain" }
cases = [
  { name = "test", when = 'header["x-channel"] == "test"', to = ["bank"] },
  { name = "late", when = 'header["x-late"] != "" && header["x-channel"] != "edi"', to = ["bank"] },
  { name = "rest", otherwise = true, to = ["wms"] },
]
"""
BODY = (
    b'{"id": 4711, "total": 250, "country": "AT", "express": false, "paid": false, "customer": "ACME",'
    b' "lines": [{"sku": "A1", "qty": 2}, {"sku": "B7", "qty": 1}]}'
)

FEW_ROWS = 10
MANY_ROWS = 5000
MESSAGE_BAR = 2
CHECK_BAR = 3
CHECK_STARTS = 3
DEPOTS = """
esb = 2
[defaults]
owner = "bench@example.org"
unmatched = "park"
[target.depot]
memory = "depot"
[route.parcels]
from = { memory = "parcels" }
"""
WHEN = "when = { country = 'body.country', postcode = 'body.zip', kg = 'body.kg' }"
TABLES = {
    "decision table": f"""
do = [{{ read = "json" }}, {{ decide = "depots", into = "body.depot" }}, {{ write = "json" }}]
to = ["depot"]
[decision.depots]
csv = "depots.csv"
{WHEN}
""",
    "routing table": f"""
do = [{{ read = "json" }}]
cases = {{ table = "depots.csv", {WHEN}, otherwise = "park" }}
""",
}
WEIGHTS = {"postcodes": [""], "postcodes and weights": ["<= 5", "> 5 <= 10", "> 10 <= 30", "> 30 <= 50", ""]}
"""The rows of each postcode area. The last one takes all other weights."""


class Untold(DecisionEncoder):
    """Keeps nothing of a decision."""

    def encode(self, context: PlanContext, state: MessageState) -> bytes:
        return b""


def untraced(planner: Planner) -> Planner:
    """The same planner as if no message kept why it went where it went."""
    blueprint = planner.route
    cases = Cases(blueprint.router.programs)
    cases._plan = tuple(
        SingleCase(step.cases, cases.programs[step.cases[0]]) if isinstance(step, SingleCase) else step
        for step in cases._plan
    )
    other = copy(planner)
    other.route = replace(blueprint, router=Router(cases, blueprint.spec))
    other._encoder = Untold()
    return other


def planning(planner: Planner, data: bytes = BODY) -> Callable[[], object]:
    """One plan() of the order."""
    headers = Headers({"x-channel": "edi", "x-late": "1"})
    message = Message(
        uid="0" * 36, route=planner.spec.name, accepted_at=1.0, body=data, raw=data, headers=headers
    )  # fmt: skip
    body = NewBody(data=data, size=len(data))
    return lambda: planner.plan(message, body)


def alternating(
    calls: Mapping[str, Callable[[], object]], rounds: int = ROUNDS, batch: int = BATCH
) -> dict[str, list[float]]:
    """Microseconds of CPU a call, a figure each round; who begins changes with the round."""
    found: dict[str, list[float]] = {name: [] for name in calls}
    for number in range(rounds):
        for name in list(calls)[:: 1 if number % 2 else -1]:
            call, begun = calls[name], time.thread_time()
            for _ in range(batch):
                call()
            found[name].append((time.thread_time() - begun) / batch * 1e6)
    return found


def trace_cost(rerun: Replanner) -> bool:
    """The decision trace's part of plan(); whether it keeps to the bar."""
    kept = True
    for route, planner in rerun.planners.items():
        found = alternating({"with": planning(planner), "without": planning(untraced(planner))})
        share = statistics.median(a / b - 1 for a, b in zip(found["with"], found["without"], strict=True))
        kept &= share < BAR
        told = " ".join(f"{name} {statistics.median(figures):.1f} us" for name, figures in found.items())
        print(f"decision trace, route {route}: {share:+.1%} of plan() ({told}); bar {BAR:.0%}")
    return kept


def command_seconds(file: Path, *words: str) -> float:
    """The CPU time of a command."""
    begun = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([ESB, *words], cwd=file.parent, check=True, capture_output=True)
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return ended.ru_utime - begun.ru_utime + ended.ru_stime - begun.ru_stime


def command_cost(file: Path) -> bool:
    """What explaining adds to starting up; whether it keeps to the bar."""
    (file.parent / "order.json").write_bytes(BODY)
    words = {"explain": ["explain", "orders", "--input", "order.json"], "check": ["check"]}
    found: dict[str, list[float]] = {name: [] for name in words}
    for _ in range(STARTS):
        for name, given in words.items():
            found[name].append(command_seconds(file, *given))
    explain, check = (statistics.median(figures) for figures in found.values())
    more = f"{(explain - check) * 1000:.0f} ms of CPU more than esb check ({check * 1000:.0f} ms)"
    print(f"esb explain: {more}; bar {LATE * 1000:.0f} ms")
    return explain - check < LATE


@contextmanager
def folder_with(table: str) -> Iterator[Path]:
    """A table in a folder that goes away."""
    with tempfile.TemporaryDirectory(prefix="esb-change-") as folder:
        file = Path(folder, "routes.toml")
        file.write_text(table)
        yield file


def write_depots(folder: Path, count: int, weights: list[str]) -> None:
    """Divides all postcodes into areas. With weights, every tenth row takes all postcodes above a weight."""
    size = 100_000 * len(weights) // count
    areas = [f"{start:05}-{start + size - 1:05}" for start in range(0, 100_000, size)]
    rows = [f"DE,{area},{weight},depot" for area, weight in product(areas, weights)]
    if len(weights) > 1:
        rows[::10] = [f",,> {10_000 - at},depot" for at in range(0, count, 10)]
    (folder / "lookups").mkdir()
    (folder / "lookups" / "depots.csv").write_text("\n".join(["country,postcode,kg,to", *rows]))


def planning_parcels(planner: Planner) -> Callable[[], object]:
    """One plan() of the next parcel. The parcels are spread over the whole table."""
    parcels = [{"country": "DE", "zip": f"{code:05}", "kg": code % 60} for code in range(67, 100_000, 251)]
    plans = cycle([planning(planner, json.dumps(parcel).encode()) for parcel in parcels])
    return lambda: next(plans)()


async def ranges_cost(table: str, shape: str) -> bool:
    """The cost of many rows of ranges beside that of few; whether it keeps to the bars."""
    registry = load_plugins(None)
    files = []
    calls = {}
    async with AsyncExitStack() as stack:
        for count in (FEW_ROWS, MANY_ROWS):
            file = stack.enter_context(folder_with(DEPOTS + TABLES[table]))
            write_depots(file.parent, count, WEIGHTS[shape])
            opening = open_replanner(load(file, registry), registry, SystemClock(), Watchdog(2.0))
            rerun = await stack.enter_async_context(opening)
            calls[str(count)] = planning_parcels(rerun.planners["parcels"])
            files.append(file)
        few, many = map(statistics.median, alternating(calls, rounds=9).values())
        starts = [[command_seconds(file, "check") for file in files] for _ in range(CHECK_STARTS)]
    short, long = map(statistics.median, zip(*starts, strict=True))
    print(f"{table}, {MANY_ROWS:,} rows of {shape} beside {FEW_ROWS}:")
    print(f"  plan() {many / few:.2f} times {few:.0f} us; bar {MESSAGE_BAR}")
    print(f"  esb check {long / short:.2f} times {short:.2f} s; bar {CHECK_BAR}")
    return many <= MESSAGE_BAR * few and long <= CHECK_BAR * short


async def main() -> bool:
    print(f"Python {platform.python_version()}, {os.cpu_count()} cores, medians of {ROUNDS} alternating rounds")
    registry = load_plugins(None)
    with folder_with(CONFIG) as file:
        async with open_replanner(load(file, registry), registry, SystemClock(), Watchdog(2.0)) as rerun:
            kept = trace_cost(rerun)
        kept &= command_cost(file)
    for table, shape in product(TABLES, WEIGHTS):
        kept &= await ranges_cost(table, shape)
    return kept


if __name__ == "__main__":
    sys.exit(0 if asyncio.run(main()) else 1)
