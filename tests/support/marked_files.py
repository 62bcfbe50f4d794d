"""Sends marked values through every pattern of the crash run, and finds the marks in the files of a folder."""

import asyncio
import json
import os
import re
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

from support import crash_flows
from support.marked_bus import marked, marks_in

from esb import Delivery, MaybeSent, Rejected, Reply, Unavailable
from esb.admin.changes import applying as config_versions
from esb.config.loader import load
from esb.config.with_plugins import load_config_plugins
from esb.errors import MessageError
from esb.testing.harness import Harness, open_config_harness, write_config

HEAD = 'esb = 2\n[bus]\nplugins = "adapters"\n[defaults]\nowner = "tests@example.org"\n'
OUTCOMES = """
[retry.careful]
unknown = { as = "park" }
[target.once]
retry = "careful"
http = "POST http://127.0.0.1:1/{body.id}"
order_by = "{body.id}"
[route.outcomes]
from = { http = "POST /outcomes" }
do = [{ read = "json", bad = "quarantine" }]
keys = { who = "{body.id}" }
to = ["once"]
"""
LARGE_BYTES = 70_000
_WHOLE_MARK = re.compile(r"(qz[a-z]{3,}7).{1,20}?samsa", re.IGNORECASE)
"""Encrypted bytes have one half of a mark by chance."""


def whole_marks(data: bytes) -> set[str]:
    written = data.rstrip(b"\0")  # the reserve of a store is 64 MB of zeros
    return marks_in(written.decode("latin-1"), _WHOLE_MARK)


def marks_in_files(folder: Path) -> dict[str, set[str]]:
    """The marks in each file that has any. For a database the columns with marks are named too."""
    found = {}
    for path in sorted(folder.rglob("*")):
        with suppress(FileNotFoundError):
            name = str(path.relative_to(folder))
            if marks := whole_marks(os.fsencode(name) + (path.read_bytes() if path.is_file() else b"")):
                found[name] = marks
    for path in folder.rglob("esb.db") if found else ():
        for column, value in _values(path):
            if marks := whole_marks(value):
                found.setdefault(f"{path.relative_to(folder)}: {column}", set()).update(marks)
    return found


def _values(database: Path) -> Iterator[tuple[str, bytes]]:
    with closing(sqlite3.connect(f"file:{database}?mode=ro", uri=True)) as db:
        for (table,) in db.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall():
            rows = db.execute(f'SELECT * FROM "{table}"')
            for row in rows:
                for (column, *_), value in zip(rows.description, row, strict=True):
                    yield f"{table}.{column}", value if isinstance(value, bytes) else str(value).encode()


def _answer(delivery: Delivery) -> Reply:
    """Answers as the peers of the crash run do, with a mark."""
    if delivery.target == "bank" and b'"refused":true' in (delivery.content or b"").replace(b" ", b""):
        raise Rejected(marked("refusal"), evidence=marked("evidence").encode())
    body = {"twice": 2, "ready": True, "heard": marked("answer")}
    return Reply(body=json.dumps(body).encode(), media_type="application/json", headers={"x-who": marked("answer")})


def _fail(delivery: Delivery) -> Reply:
    error = {"dead": Rejected, "parked": MaybeSent}.get(delivery.headers.get("x-fate", ""), Unavailable)
    raise error(marked("reason"), evidence=marked("evidence").encode())


def _with_marks(body: dict[str, Any], route: str, *, is_large: bool) -> dict[str, Any]:
    keys = {name: f"{marked(route)}{body[name]}" for name in ("id", "group", "stream") if type(body.get(name)) is str}
    return {**body, **keys, "who": marked(route), "scan": "x " * (LARGE_BYTES // 2 * is_large)}


async def _send(bus: Harness, route: str, body: str, **headers: str) -> None:
    """Sends with a marked header, query and idempotency key. The clock moves while the sender waits for its reply."""
    about = {"query": {"who": marked("query")}}
    sending = asyncio.ensure_future(bus.send(route, body, headers={"x-who": marked("header"), **headers}, about=about))
    while not sending.done():
        await bus.advance(0.05)
    with suppress(MessageError):
        sending.result()


async def plant_flows(bus: Harness) -> None:
    """Messages that end, and messages that stay: in an open group, behind a gap, waiting, parked, dead, quarantined."""
    for name, double in bus.targets.items():
        double.answer(*[_fail if name == "once" else _answer] * 200)
    for route, flow in crash_flows.FLOWS.items():
        for number in (1, 2, 3):
            bodies = sorted(flow(number)[0], key=lambda body: body["id"])
            for body in bodies[1:] if number == 3 and len(bodies) > 1 else bodies:
                await _send(bus, route, json.dumps(_with_marks(body, route, is_large=number == 2)))
    await _send(bus, "outcomes", f"no JSON: {marked('invalid')}")
    for fate in ("dead", "parked", "waiting"):
        await _send(bus, "outcomes", json.dumps({"id": marked(fate)}), **{"x-fate": fate})
    await bus.advance(1)


@asynccontextmanager
async def flows_bus(folder: Path, change: Callable[[str], str] = str) -> AsyncIterator[Harness]:
    """A bus with the flows, whose store stays in the folder. `change` edits the text of its configuration."""
    table = crash_flows.table(dict.fromkeys(crash_flows.TARGETS.values(), "http://127.0.0.1:1"))
    file = write_config(folder, change(HEAD + table + OUTCOMES), crash_flows.FILES)
    registry = load_config_plugins(file)
    async with open_config_harness(load(file, registry), registry, folder) as bus:
        await config_versions.begin(bus.bus)
        yield bus
