"""The page of a bus with 500 routes: the time of a response, and what five open browsers take from the throughput.

    python benchmarks/page.py [--quick | --only-pages]

The store has two days of accounting for each route. Every page is timed: its first view, then the median of the
next ones. The plan of a changed file is a computation in a process of its own, and has no bar. One lookup has
50,000 rows; the bar of its pages is the overview.

The workbench maps an order of 100 lines after each edit and compares it with the wanted result; its bar is the
overview too. While it computes a slow expression, the time of a message is measured.

The browsers are five streams of events: three show the overview,
one the flow, one a filtered overview. Runs with and without them take turns."""

import argparse
import asyncio
import base64
import json
import os
import sqlite3
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import aiohttp
from onebox import ESB, HERE, Served, free_port, median, run, wait_ready

from esb.features.page import page_part

ROUTES, TARGETS, HISTORY_HOURS = 500, 20, 48
TABLE_ROWS, TABLE_PAGE = 50_000, "/ui/tables/plants.csv"
BAR_MS, BAR_RATIO = 100, 0.95
OPEN_PAGES = ("/", "/", "/", "/ui/map", "/?filter=r1")

HEAD = """
esb = 2
[bus]
name = "bench"
http = "127.0.0.1:{port}"
[defaults]
owner = "bench"
[lookup.plants]
csv = "plants.csv"
key = "code"
[route.plants]
from = {{ http = "POST /plants" }}
do = [{{ read = "json" }}, {{ enrich = "plants", with = "{{body.code}}", into = "body.plant" }}]
to = ["t0"]
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "xml", arrays = ["Order.Lines.Line"] }}, {{ write = "json" }}]
to = ["t0"]
"""
ROUTE = """
[route.r{number}]
from = {{ http = "POST /r{number}" }}
do = [{{ read = "json" }}]
bad = "quarantine"
cases = [{{ name = "a", when = "body.n > 0", to = ["t{target}"] }}, {{ name = "b", otherwise = true, drop = "no" }}]
"""
ORDER_MAP = """
[map.order]
"let ship" = 'body.Order.Party[@role=DP]'
"let lines" = { each = 'body.Order.Line', map = "line" }
number = 'body.Order["@id"]'
shipTo.name = 'ship.Name'
lines = 'lines'
total = 'lines[*].net.sum()'
[map.line]
position = '(index + 1) * 10'
material = 'padLeft(item.Sku, 10, "0")'
unit = 'lookup("units", item.Qty["@unit"])'
day = 'date(item.Day, "%d.%m.%Y")'
net = 'round(decimal(item.Qty) * decimal(item.Price), 2)'
[lookup.units]
csv = "units.csv"
key = "code"
value = "unit"
[route.mapped]
from = { http = "POST /mapped" }
do = [{ read = "xml" }, { map = "order" }, { write = "json" }]
to = ["t0"]
"""
SLOW_FIELD = "slow = 'body.Order.Line.map(a, body.Order.Line.map(b, body.Order.Line.map(c, a.Sku + b.Sku + c.Sku)))'"


def write_config(folder: Path, port: int) -> None:
    targets = "".join(f'[target.t{number}]\nmemory = "t{number}"\n' for number in range(TARGETS))
    routes = "".join(ROUTE.format(number=number, target=number % TARGETS) for number in range(1, ROUTES))
    (folder / "routes.toml").write_text(HEAD.format(port=port) + targets + routes)
    (folder / "lookups").mkdir()
    rows = "".join(f"C{number};{1000 + number % 40};Town {number}\n" for number in range(TABLE_ROWS))
    (folder / "lookups" / "plants.csv").write_text(f"code;plant;city\n{rows}")


def add_history(folder: Path) -> None:
    """Each route has had messages in each hour; they are pruned."""
    present = int(time.time()) // 3600
    rows = [
        (f"r{number}", hour, entry)
        for number in range(1, ROUTES)
        for hour in range(present - HISTORY_HOURS, present)
        for entry in ("accepted", "done", "pruned done")
    ]
    with closing(sqlite3.connect(folder / "var" / "esb.db", timeout=30)) as db, db:
        db.executemany("INSERT INTO account VALUES ('messages', ?, ?, ?, 100)", rows)


async def send_to_each_route(port: int) -> None:
    """Every 25th route also gets a message for its quarantine."""
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}", headers={"Content-Type": "application/json"}) as http:

        async def send(number: int, body: str) -> None:
            async with http.post(f"/r{number}", data=body) as response:
                await response.read()

        await asyncio.gather(*(send(number, '{"n": 1}') for number in range(1, ROUTES)))
        await asyncio.gather(*(send(number, "{") for number in range(1, ROUTES, 25)))


def open_admin(folder: Path) -> aiohttp.ClientSession:
    connector = aiohttp.UnixConnector(path=str(folder / "var" / "admin.sock"))
    return aiohttp.ClientSession("http://esb", connector=connector, raise_for_status=True)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def change_config(folder: Path, old: str, new: str) -> None:
    file = folder / "routes.toml"
    file.write_text(file.read_text().replace(old, new, 1))


async def list_pages(folder: Path) -> list[str]:
    """An address of each page, but not of one table or draft. Starts a replay and applies a change, so that their pages
    have something to show."""
    async with open_admin(folder) as admin:

        async def call(method: str, path: str, **fields: object) -> Any:
            return await (await admin.request(method, path, json=fields or None)).json()

        await call("POST", "/replays", name="bench", kind="quarantine", all=True, route="r1")
        change_config(folder, "body.n > 0", "body.n > -1")
        plan = await call("GET", "/plan")
        await call("POST", "/apply", plan=plan["hash"])
        message = (await call("GET", "/messages?route=r7"))["messages"][0]["id"]
        held = (await call("GET", "/held/quarantine"))["messages"][0]["id"]
    names = {"routes": "r7", "targets": "t3", "replays": "bench"}
    paths = [
        page.path.format(
            kind="quarantine",
            id=held if "/held/" in page.path else message,
            table=plan["running"][:12],
            name=next((name for part, name in names.items() if part in page.path), ""),
        )
        for page in page_part.list_pages()
        if page.method == "GET"
        and not page.path.startswith(("/ui/tables/", "/ui/help/", "/ui/drafts/", "/ui/workbench/"))
    ]
    return [*paths, "/ui/config/text?sections=2", "/ui/help/tasks/edit-tables.md"]


async def time_page(folder: Path, pid: int, path: str, runs: int = 9) -> tuple[float, str]:
    """The median in milliseconds, and all figures as a line."""
    times = []
    async with open_admin(folder) as admin:
        for number in range(runs + 1):
            if number == 1:
                cpu = cpu_seconds(pid)
            began = time.perf_counter()
            await (await admin.get(path)).read()
            times.append((time.perf_counter() - began) * 1000)
    took, cost = statistics.median(times[1:]), (cpu_seconds(pid) - cpu) / runs * 1000
    return took, f"{path[:32]:<32}{took:>6.0f} ms{cost:>5.0f} ms of CPU, first view{times[0]:>5.0f} ms"


async def time_pages(folder: Path, pid: int) -> None:
    slowest = 0.0
    for path in await list_pages(folder):
        took, line = await time_page(folder, pid, path)
        print("pass" if took <= BAR_MS else "MISS", line)
        slowest = max(slowest, took)
    print(f"{'pass' if slowest <= BAR_MS else 'MISS'} the slowest page takes {slowest:.0f} ms (bar {BAR_MS} ms)")
    change_config(folder, "body.n > -1", "body.n > -2")
    print(f"the plan of a changed file takes {(await time_page(folder, pid, '/ui/config/plan', 1))[0]:.0f} ms")
    change_config(folder, "body.n > -2", "body.n > -1")


async def time_table(folder: Path, pid: int) -> None:
    """The pages of a large table, as multiples of the overview. Downloads and the review work on all rows: no bar."""
    async with open_admin(folder) as admin:
        edit = {"table": "plants.csv", "edits": [{"op": "set", "row": TABLE_ROWS, "cells": {"plant": "7"}}]}
        draft = (await (await admin.post("/tables/edit", json=edit)).json())["draft"]["id"]
    overview, _ = await time_page(folder, pid, "/")
    for page in ("", "?rows=1000", "?q=town+4999", f"/edit?draft={draft}", "/history"):
        took, line = await time_page(folder, pid, TABLE_PAGE + page)
        print("pass" if took <= overview else "MISS", f"{line}, {took / overview:.2f} of the overview")
    for page in (f"/review?draft={draft}", "/download"):
        print("    ", (await time_page(folder, pid, TABLE_PAGE + page, 1))[1])


def make_sample(lines: int) -> dict[str, Any]:
    """An order with its wanted result, as the workbench sends them."""
    line = '<Line><Sku>{}</Sku><Qty unit="PCE">2</Qty><Price>4.50</Price><Day>04.01.2027</Day></Line>'
    parties = '<Party role="BY"><Name>Ada</Name></Party><Party role="DP"><Name>Bob</Name></Party>'
    order = f'<Order id="A7">{parties}{"".join(map(line.format, range(lines)))}</Order>'
    items = [
        {"position": 10 * at + 10, "material": f"{at:010}", "unit": "ST", "day": "2027-01-04", "net": 9}
        for at in range(lines)
    ]
    wanted = json.dumps({"number": "A7", "shipTo": {"name": "Bob"}, "lines": items, "total": 9 * lines})
    order, wanted = (base64.b64encode(text.encode()).decode() for text in (order, wanted))
    return {"id": f"order {lines}", "data": order, "wanted": {"": {"id": f"wanted {lines}", "data": wanted}}}


async def time_workbench(folder: Path, served: Served, runs: int = 21) -> None:
    """Edits and views of the overview take turns. As in a browser, only the first request has the sample."""
    work = {"route": "mapped", "file": "routes.toml", "sections": [], "tables": {"units.csv": "code,unit\nPCE,ST\n"}}
    known = {"id": "order 100", "wanted": {"": {"id": "wanted 100"}}}
    async with open_admin(folder) as admin, aiohttp.ClientSession(raise_for_status=True) as sender:

        async def timed(request: Any) -> tuple[float, bytes]:
            began = time.perf_counter()
            content = await (await request).read()
            return (time.perf_counter() - began) * 1000, content

        async def edit(sample: dict[str, Any], field: str) -> tuple[float, Any]:
            text = ORDER_MAP.replace("[map.line]", f"{field}\n[map.line]")
            took, content = await timed(admin.post("/workbench/try", json={**work, "text": text, "samples": [sample]}))
            return took, json.loads(content)

        async def send() -> float:
            return (await timed(sender.post(f"http://127.0.0.1:{served.port}/r1", json={"n": 1})))[0]

        first, tried = await edit(make_sample(100), "")
        assert (tried["faults"], tried["outputs"][0]["differences"]) == ([], 0), tried["faults"]
        pairs = [((await edit(known, f"edit = '{at}'"))[0], (await timed(admin.get("/")))[0]) for at in range(runs)]
        took, overview = map(statistics.median, zip(*pairs, strict=True))
        print("pass" if took <= overview else "MISS", f"the workbench takes {took:.0f} ms for 100 lines,", end=" ")
        print(f"{took / overview:.2f} of the overview; its first result {first:.0f} ms")
        alone, meanwhile = [await send() for _ in range(100)], []
        slow = asyncio.create_task(edit(make_sample(1000), SLOW_FIELD))
        while not slow.done():
            meanwhile.append(await send())
        print(f"     a slow expression ends after {slow.result()[0]:.0f} ms; a message takes meanwhile", end=" ")
        print(f"{statistics.median(meanwhile) / statistics.median(alone):.2f} times as long,", end=" ")
        print(f"the slowest {max(meanwhile):.0f} ms (before it {max(alone):.0f} ms)")
        took, tried = await edit(make_sample(55_000), "")
        assert tried["outputs"][0]["differences"] == 0, tried["faults"]
        print(f"     an order of 5 MB takes {took / 1000:.1f} s")


@asynccontextmanager
async def open_browsers(folder: Path, paths: Sequence[str]) -> AsyncIterator[list[str]]:
    """Gives a list that gets the path for each update of a page."""
    updates: list[str] = []

    async def follow(path: str) -> None:
        async with admin.get(path, headers={"Accept": "text/event-stream"}) as response:
            async for chunk in response.content.iter_any():
                updates.extend([path] * chunk.count(b"event: page\n"))

    async with open_admin(folder) as admin, asyncio.TaskGroup() as group:
        streams = [group.create_task(follow(path)) for path in paths]
        yield updates
        for stream in streams:
            stream.cancel()


async def load_bus(folder: Path, served: Served, paths: Sequence[str], seconds: float) -> dict[str, float]:
    address = f"http://127.0.0.1:{served.port}/orders"
    cpu = cpu_seconds(served.process.pid)
    async with open_browsers(folder, paths) as updates:
        found = await asyncio.to_thread(run, str(HERE / "load.py"), address, "--seconds", str(seconds))
    cost = (cpu_seconds(served.process.pid) - cpu) / found["sent"]
    return {"rate": found["rate"], "cost": cost, "updates": len(updates)}


async def compare_throughput(folder: Path, served: Served, runs: int, seconds: float) -> None:
    await load_bus(folder, served, (), 2)
    alone: list[dict[str, float]] = []
    watched: list[dict[str, float]] = []
    for number in range(runs):
        for found, paths in [(alone, ()), (watched, OPEN_PAGES)][:: -1 if number % 2 else 1]:
            found.append(await load_bus(folder, served, paths, seconds))
    ratios = sorted(after["rate"] / before["rate"] for before, after in zip(alone, watched, strict=True))
    print("pass" if statistics.median(ratios) >= BAR_RATIO else "MISS", end=" ")
    print(f"without browsers {median(alone, 'rate'):,.0f}/s, with five {median(watched, 'rate'):,.0f}/s:", end=" ")
    print(f"{statistics.median(ratios):.3f} ({ratios[0]:.3f} to {ratios[-1]:.3f}; bar {BAR_RATIO})")
    print(f"    CPU a message: {median(watched, 'cost') / median(alone, 'cost'):.3f} times as much;", end=" ")
    print(f"{median(watched, 'updates'):.0f} updates of pages in {seconds:.0f} s")


async def measure(folder: Path, served: Served, pairs: int) -> None:
    await send_to_each_route(served.port)
    await time_pages(folder, served.process.pid)
    await time_table(folder, served.process.pid)
    await time_workbench(folder, served)
    if pairs:
        await compare_throughput(folder, served, pairs, 10)


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--quick", action="store_true", help="one pair of runs")
    options.add_argument("--only-pages", action="store_true", help="no comparison of the throughput")
    given = options.parse_args()
    print(f"{os.cpu_count()} cores, Python {sys.version.split()[0]}")
    with tempfile.TemporaryDirectory(dir=HERE) as name:
        folder, port = Path(name), free_port()
        write_config(folder, port)
        served = Served([ESB, "run"], folder, port)
        try:
            wait_ready(folder)
            add_history(folder)
            asyncio.run(measure(folder, served, 0 if given.only_pages else 1 if given.quick else 4))
        finally:
            served.end()


if __name__ == "__main__":
    main()
