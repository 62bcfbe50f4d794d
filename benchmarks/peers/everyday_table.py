"""The job `routing_table`: a person checks a configuration with a large table, edits one cell, and applies a change
that does not concern the table."""

import asyncio
import csv
import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from everyday_jobs import HEAD
from support.bus_process import BusProcess
from support.ports import free_port
from support.waiting import until

NAME = "routing_table"
ROWS = 50_000
STEPS = ("check, s", "edit, s", "apply, s")
ROUTES = """
bus.http = "127.0.0.1:{port}"
target.north = {{ file = "north" }}
target.south = {{ file = "south" }}
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}]
cases = {{ table = "customers.csv", on = 'body.customer', otherwise = "park" }}
"""


def write_routes(folder: Path, count: int) -> Path:
    """Returns the table. Customers with even numbers go north."""
    (folder / "routes.toml").write_text(HEAD + ROUTES.format(port=free_port()))
    table = folder / "lookups" / "customers.csv"
    table.parent.mkdir()
    rows = (f"K-{number},{('north', 'south')[number % 2]},Customer {number}\n" for number in range(count))
    table.write_text(f"key,to,note\n{''.join(rows)}")
    return table


@contextmanager
def timed(figures: dict[str, float], name: str) -> Iterator[None]:
    began = time.perf_counter()
    yield
    figures[name] = time.perf_counter() - began


def with_sum(figures: dict[str, float]) -> dict[str, float]:
    return {"all three, s": sum(figures[step] for step in STEPS), **figures}


async def measure_esb(program: str, folder: Path, count: int) -> dict[str, float]:
    """Fails unless messages follow the table before the changes and after them."""

    async def esb(*words: str) -> str:
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = await asyncio.create_subprocess_exec(program, *words, cwd=folder, **pipes)
        output, errors = await process.communicate()
        assert process.returncode == 0, f"esb {' '.join(words)}:\n{(output + errors).decode()[-2000:]}"
        return output.decode()

    write_routes(folder, count)
    figures: dict[str, float] = {}
    with timed(figures, "check, s"):
        await esb("check")
    async with BusProcess(folder, [program, "run"], fork=False).running() as bus:

        async def expect_in(target: str, customer: int) -> None:
            body = json.dumps({"customer": f"K-{customer}"})
            (folder / "order.json").write_text(body)
            await esb("send", "orders", "order.json")
            await until(lambda: body in map(Path.read_text, (folder / target).glob("[!.]*")), f"{body} in {target}")

        await expect_in("north", 0)
        with timed(figures, "edit, s"):
            edit = json.loads(await esb("tables", "edit", "customers.csv", "--row", "1", "to=south", "--json"))
            await esb("tables", "apply", edit["draft"]["id"], "--why", "has moved", "--yes")
        bus.table.write_text(bus.table.read_text().replace('file = "south"', 'file = "coast"'))
        with timed(figures, "apply, s"):
            await esb("apply", "--yes")
        with timed(figures, "page, s"):
            status, page = await bus.ask("/ui/routes/orders")
        assert status == 200, page
        figures["page, kB"] = len(page.encode()) / 1000
        await expect_in("coast", 0)
        await expect_in("north", (count - 1) // 2 * 2)
    return with_sum(figures)


def measure_floor(folder: Path, count: int) -> dict[str, float]:
    """Each step reads the table into a dictionary. The edit also writes it."""

    def read() -> dict[str, list[str]]:
        with table.open(newline="") as text:
            return {row[0]: row for row in csv.reader(text)}

    table = write_routes(folder, count)
    figures: dict[str, float] = {}
    with timed(figures, "check, s"):
        read()
    with timed(figures, "edit, s"):
        rows = read()
        rows["K-0"][1] = "south"
        with table.open("w", newline="") as text:
            csv.writer(text).writerows(rows.values())
    with timed(figures, "apply, s"):
        rows = read()
    assert (len(rows) - 1, rows["K-0"][1]) == (count, "south")
    return with_sum(figures)
