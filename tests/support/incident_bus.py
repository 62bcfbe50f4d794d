"""A bus in an incident: one target is down, one refuses the login, one rejects, and messages are held."""

import asyncio
import contextlib
import shlex
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from support.bus_process import BusProcess
from support.documents import Neighbour
from support.paths import ROOT
from support.ports import free_port
from support.waiting import until

TABLE = """
esb = 2

[bus]
http = "127.0.0.1:{bus}"
plugins = "adapters"

[defaults]
owner = "you@example.org"

[secrets]
bank = "file:bank.key"

[auth.partners]
api-key = "file:partners.keys"

[auth.bank]
bearer = "secret:bank"

[retry.patient]
transient = {{ first = "1h", factor = 1, cap = "1h", max_age = "7d" }}

[target.erp]
http = "POST http://127.0.0.1:{erp}/orders"
id_header = "Idempotency-Key"

[target.crm]
http = "POST http://127.0.0.1:{crm}/customers"
id_header = "Idempotency-Key"
retry = "patient"

[target.bank]
http = "POST http://127.0.0.1:{bank}/payments"
id_header = "Idempotency-Key"
auth = "bank"

[target.out]
file = "out"
name = "{{message.id}}.json"

[route.orders]
from = [{{ http = "POST /orders" }}, {{ file = "drop", match = "*.xml", settled = "100ms", bad = "drop/bad" }}]
do = [{{ read = "xml" }}, {{ write = "json" }}]
keys = {{ order = '{{body.Order["@id"]}}' }}
cases = [
  {{ name = "customer", when = 'body.Order.Customer == "new"', to = ["crm"] }},
  {{ name = "payment", when = 'body.Order.Customer == "bank"', to = ["bank"] }},
  {{ name = "order", when = 'body.Order.Customer == "ACME"', to = ["erp"] }},
  {{ name = "file", when = 'body.Order.Customer == "file"', to = ["out"] }},
]

[[test]]
name = "an order goes to the erp"
route = "orders"
given = {{ file = "sample.xml" }}
expect = {{ case = "order", delivered = {{ erp = 1 }} }}
"""
SAMPLE = (ROOT / "esb" / "config" / "starter" / "sample.xml").read_text()
ORDER = '<Order id="{id}"><Customer>{customer}</Customer><Total>{total}</Total></Order>'
HELD = {"dead": 14, "quarantine": 14, "parked": 14}
FILES = {
    "sample.xml": SAMPLE,
    "order.xml": SAMPLE,
    "corrected.json": '{"Order": {"Customer": "ACME", "Total": "1.00"}}',
    "order.json": '{"total": "1.10", "Order": {"Customer": "ACME"}}',
    "rows.csv": "order;total\n4711;120.50\n",
    "bank.key": "0123456789abcdef",
    "drop/away.xml": "<Order",
}


class Incident:
    """The folder, the bus in it, and what its reader knows."""

    def __init__(self, folder: Path, running_bus: BusProcess) -> None:
        self.folder = folder
        self._bus = running_bus

    def ask(self, path: str) -> Any:
        return asyncio.run(self._bus.ask(path))[1]

    def filled(self, line: str) -> str:
        """A command of a page with its placeholders filled from the incident: `ID` is one that the verb can use."""
        words = line.split()
        kind = words[1] if len(words) > 1 else ""
        known = {
            "TARGET": "crm",
            "ROUTE": "orders",
            "WHY": "'by hand'",
            "CODE": "E203",
            "TOPIC": "glossary",
            "NAME": "telex",
            "AUTH": "partners",
        }
        known |= {"FILE": "adapters/fax.py" if kind == "plugin" else "sample.xml"}
        if words[1:3] == ["held", "edit"]:
            known["FILE"] = "corrected.json"
        if kind == "release" or "--target NAME" in line:
            known["NAME"] = "erp"
        if "ID" in words:
            known["ID"] = self.an_id("dead" if kind == "held" else kind)
        if kind == "held" and "GROUP" in words:
            known["GROUP"] = shlex.quote(self.ask("/held/parked")["groups"][0]["group"])
        return " ".join(known.get(word, word) for word in words) if known.keys() & set(words) else line

    def an_id(self, kind: str) -> str:
        if kind in ("dead", "parked", "quarantine"):
            held = self.ask(f"/held/{kind}")
            return str([*held["deliveries"], *held["messages"]][0]["id"])
        return str(self.ask("/messages")["messages"][0]["id"])


def _post(port: int, body: str) -> None:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/orders", body.encode(), {"Content-Type": "text/xml"})
    with urllib.request.urlopen(request, timeout=60) as answer:
        assert answer.status == 202


async def _wait_for_problems(incident: Incident, running_bus: BusProcess) -> None:
    """Returns when every problem of the incident is there."""

    async def has_every_problem() -> bool:
        held = {kind: (await running_bus.ask(f"/held/{kind}"))[1]["groups"] for kind in HELD}
        back = (incident.folder / "drop" / "bad" / "away.xml.reason.txt").exists()
        enough = back and all(sum(group["count"] for group in held[kind]) >= count for kind, count in HELD.items())
        _, status = await running_bus.ask("/status")
        targets = {item["name"]: item for item in status["targets"]}
        return enough and targets["bank"]["paused"] and targets["crm"]["waiting"]

    await until(has_every_problem, pause=0.05)


@contextmanager
def open_incident(folder: Path) -> Iterator[Incident]:
    """A running bus with all that goes wrong; ended and cleaned up at the end."""
    erp, bank, away = Neighbour(), Neighbour(), free_port()
    erp.answer = lambda path, body: (400, b"no such article") if b"none" in body else (200, b"taken")
    bank.answer = lambda path, body: (401, b"who?")
    port = free_port()
    (folder / "drop").mkdir()
    (folder / "FOLDER").mkdir()  # as the pages call the one for messages that are mended
    (folder / "adapters").mkdir(mode=0o755)
    table = TABLE.format(bus=port, erp=erp.port, crm=away, bank=bank.port)
    for name, text in {"routes.toml": table, **FILES}.items():
        (folder / name).write_text(text)
    running_bus = BusProcess(folder)
    with ExitStack() as stack:
        stack.enter_context(erp.there())
        stack.enter_context(bank.there())
        running_bus.start()
        stack.callback(_ended, running_bus)
        asyncio.run(running_bus.ready(port))
        _post(port, SAMPLE)
        for number in range(HELD["dead"]):
            _post(port, ORDER.format(id=number, customer="ACME", total="none"))
            _post(port, ORDER.format(id=number, customer="nobody", total="1"))
            _post(port, f"<Order id='{number}'>")
        for number in range(3):
            _post(port, ORDER.format(id=100 + number, customer="new", total="1"))
            _post(port, ORDER.format(id=200 + number, customer="bank", total="1"))
        incident = Incident(folder, running_bus)
        asyncio.run(_wait_for_problems(incident, running_bus))
        yield incident


def _ended(running_bus: BusProcess) -> None:
    with contextlib.suppress(Exception):
        running_bus.stop(10)
    if running_bus.process is not None and running_bus.process.poll() is None:
        running_bus.kill()
