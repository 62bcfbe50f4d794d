"""The memory that each request of the page adds to a bus whose tables have 5,000 rows.

    python benchmarks/page_memory.py [--rounds 3] [--table depots.csv]

The bus has a routing table with conditions, one with a key, a decision table and a lookup. In each round a person
edits, uploads, reviews, applies and undoes a change of each table, changes the configuration, and opens each page.

A request's peak is the most resident memory during it, less the memory before it. The bus and the processes that it
starts count together. The memory after each round shows what stays."""

import argparse
import asyncio
import base64
import json
import re
import tempfile
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiohttp
from onebox import ESB, HERE, Served, free_port, wait_ready
from page import change_config, open_admin
from yarl import URL

from esb.features.page import page_part

ROWS = 5000
MESSAGES = 20
BAR_MB = 100
SAMPLE_INTERVAL_S = 0.05
SHOWN_PEAK_MB = 5

CONFIG = """
esb = 2
defaults.owner = "bench"
bus.http = "127.0.0.1:{port}"
target.north.memory = "north"
target.south.memory = "south"

[lookup.plants]
csv = "plants.csv"
key = "code"

[decision.terms]
csv = "terms.csv"
when = {{ partner = 'body.partner', kg = 'body.kg' }}

[route.shipments]
from = {{ http = "POST /shipments" }}
do = [{{ read = "json" }}]
[route.shipments.cases]
table = "depots.csv"
when = {{ partner = 'body.partner', postcode = 'body.zip', kg = 'body.kg' }}
otherwise = "park"

[route.invoices]
from = {{ http = "POST /invoices" }}
do = [{{ read = "json" }}]
cases = {{ table = "partners.csv", on = "body.partner", otherwise = "park" }}

[route.orders]
from = {{ http = "POST /orders" }}
do = [
  {{ read = "json" }},
  {{ enrich = "plants", with = "{{body.partner}}", into = "body.plant" }},
  {{ decide = "terms", into = "body.terms" }},
  {{ set = {{ "body.round" = "0" }} }},
  {{ write = "json" }},
]
to = ["north"]
"""
ROUTES = ("shipments", "invoices", "orders")
TABLES: dict[str, tuple[str, Callable[[int], str]]] = {
    "depots.csv": ("partner,postcode,kg,to,note", lambda at: f"P{at},{10000 + at}-{20000 + at},> {at % 30},north,a"),
    "partners.csv": ("key,to,note", lambda at: f"P{at},north,a"),
    "terms.csv": ("partner,kg,discount,note", lambda at: f"P{at},> {at % 30},{at % 9},a"),
    "plants.csv": ("code,plant,city,note", lambda at: f"P{at},{1000 + at % 40},Town {at},a"),
}


def write_config(folder: Path, port: int, large_tables: list[str]) -> None:
    (folder / "routes.toml").write_text(CONFIG.format(port=port))
    (folder / "lookups").mkdir()
    for name, (header, make_row) in TABLES.items():
        rows = map(make_row, range(ROWS if name in large_tables else MESSAGES))
        (folder / "lookups" / name).write_text("\n".join([header, *rows, ""]))


def make_body(number: int) -> dict[str, Any]:
    return {"partner": f"P{number}", "zip": "19999", "kg": 45}


def read_megabytes(pid: int, field: str = "VmRSS") -> float:
    """0 for a process that has ended."""
    with suppress(OSError, IndexError):
        return int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) * 1024 / 1e6
    return 0


def read_children_megabytes(pid: int) -> float:
    """Counts no memory that is shared with the bus: that of libraries, and of a child before its program starts."""
    total = 0.0
    own_command = Path(f"/proc/{pid}/cmdline").read_bytes()
    for file in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            for child in file.read_text().split():
                if Path(f"/proc/{child}/cmdline").read_bytes() != own_command:
                    total += read_megabytes(int(child), "RssAnon")
    return total


class Browser:
    """Sends requests, and keeps the highest peak of each: that of the bus alone, and that with its children."""

    def __init__(self, admin: aiohttp.ClientSession, pid: int) -> None:
        self.admin = admin
        self.pid = pid
        self.peaks: dict[str, tuple[float, float]] = defaultdict(lambda: (0, 0))
        self.location = URL()

    async def send(self, method: str, address: str, **options: Any) -> bytes:
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")  # resets VmHWM
        own_before = read_megabytes(self.pid)
        before = own_before + read_children_megabytes(self.pid)
        highest = before
        request = asyncio.create_task(self._read(method, address, options))
        while not request.done():
            await asyncio.wait([request], timeout=SAMPLE_INTERVAL_S)
            highest = max(highest, read_megabytes(self.pid) + read_children_megabytes(self.pid))
        own = read_megabytes(self.pid, "VmHWM") - own_before
        name = f"{method} {re.sub(r'/[0-9A-Za-z_-]*[0-9][0-9A-Za-z_-]*', '/ID', URL(address).path)}"
        self.peaks[name] = max(self.peaks[name][0], own), max(self.peaks[name][1], own, highest - before)
        return request.result()

    async def _read(self, method: str, address: str, options: dict[str, Any]) -> bytes:
        async with self.admin.request(method, address, allow_redirects=False, raise_for_status=False, **options) as got:
            content = await got.read()
            assert got.status < 400, (method, address, got.status, content[-1500:])
            self.location = URL(got.headers.get("Location", ""))
            return content

    async def get(self, address: str) -> bytes:
        return await self.send("GET", address)

    async def post(self, address: str, **form: object) -> bytes:
        return await self.send("POST", address, data={name: str(value) for name, value in form.items()})

    async def call(self, path: str, **query: str) -> Any:
        """A response of the API, which is not measured."""
        return await (await self.admin.get(path, params=query)).json()


async def read_basis(browser: Browser, table: str, draft: str) -> dict[str, Any]:
    rows = await browser.call("/tables/rows", table=table, draft=draft, limit="1")
    return {"draft": draft, "revision": rows["draft"]["revision"]}


async def upload(browser: Browser, page: str, content: bytes, name: str) -> str:
    """Returns the new draft."""
    form = aiohttp.FormData()
    form.add_field("file", content, filename=name)
    await browser.send("POST", f"{page}/upload", data=form)
    return browser.location.query.get("draft", "")


async def change_table(browser: Browser, table: str, round_number: int) -> None:
    """An edit is applied. An upload that changes every row conflicts with it, is merged and applied, and is undone."""
    page = f"/ui/tables/{table}"
    for view in ("", "?q=p49", "/edit", "/cells"):
        await browser.get(page + view)
    await upload(browser, page, await browser.get(f"{page}/download?format=xlsx"), "same.xlsx")
    changed = re.sub(rb"([,;])a(\r?\n)", rb"\1b\2", await browser.get(f"{page}/download")).replace(b"north", b"south")
    uploaded = await upload(browser, page, changed, table)
    await browser.get(f"{page}/review?draft={uploaded}")

    edits = [{"op": "set", "row": 7, "cells": {"note": f"round {round_number}"}}]
    edited = json.loads(await browser.post(f"{page}/cells", edits=json.dumps(edits)))["draft"]["id"]
    if table in ("depots.csv", "terms.csv"):
        await browser.post(f"{page}/match", draft=edited, values=json.dumps({"partner": "P7", "kg": "45"}))
    for view in ("edit", "review"):
        await browser.get(f"{page}/{view}?draft={edited}")
    await browser.post(f"{page}/apply", **await read_basis(browser, table, edited), reason="edit")

    await browser.get(f"{page}/review?draft={uploaded}")
    await browser.post(f"{page}/merge", **await read_basis(browser, table, uploaded), prefer="draft")
    await browser.post(f"{page}/apply", **await read_basis(browser, table, uploaded), reason="upload")
    change = browser.location.query["change"]
    for view in ("history", "messages", "messages?mistake=1", f"messages/download?change={change}"):
        await browser.get(f"{page}/{view}")
    await browser.post(f"{page}/undo", change=change)
    undoing = await read_basis(browser, table, browser.location.query["draft"])
    await browser.post(f"{page}/apply", **undoing, reason="undo")
    await browser.post(f"{page}/add", cells="{}")
    await browser.post(f"{page}/discard", **await read_basis(browser, table, browser.location.query["draft"]))


async def view_pages(browser: Browser, first_hash: str) -> None:
    """Every page of the list that needs no table, draft or replay, for each route and its oldest message."""
    held = (await browser.call("/held/parked"))["messages"][0]["id"]
    for route in ROUTES:
        message = (await browser.call("/messages", route=route, state="done"))["messages"][-1]["id"]
        for page in page_part.list_pages():
            if page.method == "GET" and not re.match(r"/ui/(tables|help|drafts|replays|problems)/", page.path):
                name = "north" if "/targets/" in page.path else route
                id = held if "/held/" in page.path else message
                address = page.path.format(kind="parked", id=id, table=first_hash[:12], name=name)
                await browser.get(f"{address}?route={route}")
        await browser.post("/ui/playground", route=route, body=json.dumps(make_body(7)))
    await browser.get("/ui/help?q=routing+table")
    await browser.get("/ui/messages?q=P7")


async def use_workbench(browser: Browser) -> None:
    sample = {"id": "sample", "data": base64.b64encode(json.dumps(make_body(7)).encode()).decode()}
    for route in ROUTES:
        opened = json.loads(await browser.send("POST", "/workbench/open", json={"route": route}))
        work = {name: opened[name] for name in ("route", "file", "sections", "text", "tables")}
        await browser.send("POST", "/workbench/try", json={**work, "samples": [sample]})


async def change_configuration(browser: Browser, folder: Path, round_number: int) -> None:
    """Plans a draft of the text, and then plans and applies the same change on disk."""
    old = f'"body.round" = "{round_number}"'
    new = f'"body.round" = "{round_number + 1}"'
    await browser.post("/ui/drafts", file="routes.toml")
    page = browser.location.path
    draft = await browser.call("/drafts/show", draft=browser.location.name)
    await browser.post(page, revision=draft["revision"], text=(folder / "routes.toml").read_text().replace(old, new))
    await browser.get(page)
    await browser.get(f"{page}/plan")
    await browser.post(f"{page}/discard", revision=draft["revision"] + 1)
    change_config(folder, old, new)
    await browser.get("/ui/config/plan")
    await browser.post("/ui/config/apply", plan=(await browser.call("/plan"))["hash"], reason="round")


async def send_messages(port: int) -> None:
    """The last message of each route has no row."""
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as sender:
        for route in ROUTES:
            for number in [*range(MESSAGES), ROWS]:
                await (await sender.post(f"/{route}", json=make_body(number))).read()


def print_peaks(peaks: dict[str, tuple[float, float]]) -> None:
    for name, (own, total) in sorted(peaks.items(), key=lambda item: -item[1][1]):
        if total >= SHOWN_PEAK_MB:
            print("pass" if total <= BAR_MB else "MISS", f"{name:<52}{total:>5.0f} MB, in the bus itself{own:>5.0f} MB")
    print(f"{len(peaks)} requests; those that are not listed add less than {SHOWN_PEAK_MB} MB (bar {BAR_MB} MB)")


async def measure(folder: Path, served: Served, tables: list[str], rounds: int) -> None:
    pid = served.process.pid
    async with open_admin(folder) as admin:
        browser = Browser(admin, pid)
        first_hash = (await browser.call("/plan"))["running"]
        print(f"at the start the bus has {read_megabytes(pid):.0f} MB")
        try:
            for round_number in range(rounds):
                await send_messages(served.port)
                for table in tables:
                    await change_table(browser, table, round_number)
                await change_configuration(browser, folder, round_number)
                await view_pages(browser, first_hash)
                await use_workbench(browser)
                print(f"after round {round_number + 1} it has {read_megabytes(pid):.0f} MB,", end=" ")
                print(f"and its children {read_children_megabytes(pid):.0f} MB", flush=True)
        finally:
            print_peaks(browser.peaks)


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--rounds", type=int, default=3)
    options.add_argument("--table", choices=TABLES, action="append", help="only this table is large, and is changed")
    given = options.parse_args()
    tables = given.table or list(TABLES)
    with tempfile.TemporaryDirectory(dir=HERE) as name:
        folder = Path(name)
        port = free_port()
        write_config(folder, port, tables)
        served = Served([ESB, "run"], folder, port)
        try:
            wait_ready(folder)
            asyncio.run(measure(folder, served, tables, given.rounds))
        finally:
            served.end()


if __name__ == "__main__":
    main()
