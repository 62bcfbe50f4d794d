"""A bus in which the messages of several people go through every kind of step and outcome. Each value of a person has
that person's mark, so that a search of the files finds all that is left."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from esb import Delivery, MaybeSent, Receipt, Rejected, Reply, Unavailable
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.config.loader import load
from esb.features.erasure.erasures import FINISH_INTERVAL_S
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

BEGIN = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
KEYS = 'keys = { customer = "{body.customer}" }'
READ = '{ read = "json" }'
CONFIG = f"""{BEGIN}
[retry.once]
permanent = {{ attempts = 1 }}
[target.takes]
file = "out"
name = "{{body.mail}}.json"
[target.plain]
memory = "plain"
[target.refuses]
memory = "refuses"
retry = "once"
dead_letters = "copies"
[target.copies]
memory = "copies"
[target.pages]
http = "POST http://127.0.0.1:1/pages"
[target.prices]
http = "POST http://127.0.0.1:1/prices"
batch = {{ count = 2, wait = "1s", results = "reply.all" }}
[target.doubts]
http = "POST http://127.0.0.1:1/doubts"
ask_first = {{ target = "knows", with = "{{body.mail}}", arrived = "true", not_arrived = "false", after = "1s" }}
[target.knows]
http = "POST http://127.0.0.1:1/knows"
only_reads = true
[target.down]
memory = "down"
order_by = "{{body.mail}}"
[target.batches]
memory = "batches"
batch = {{ count = 2, wait = "1s" }}
[target.answers]
http = "POST http://127.0.0.1:1/"
[target.old]
http = "POST http://127.0.0.1:1/old"
[target.new]
http = "POST http://127.0.0.1:1/new"
[target.both]
any_of = ["old", "new"]
by = "share:{{body.mail}}"
shares = {{ new = "100%" }}
compare = true

[route.outcomes]
from = {{ memory = "outcomes" }}
do = [{READ}, {{ tap = "plain" }}]
once = "{{body.mail}}"
duplicate = "park"
keys = {{ customer = "{{body.customer}}", mail = "{{body.mail}}" }}
to = ["takes", "refuses", "down", "batches", "both", "route:copy", "topic:order.created"]
[route.copy]
from = {{ route = true }}
to = [{{ target = "answers", response = "route:responses" }}]
[route.responses]
from = {{ route = true }}
to = ["refuses"]
[route.subscriber]
from = {{ topic = "order.*" }}
to = ["refuses"]
[route.publisher]
from = {{ memory = "publisher" }}
to = ["topic:person.seen"]
[route.keyed_subscriber]
from = {{ topic = "person.*" }}
do = [{READ}]
{KEYS}
to = ["plain"]
[route.checked]
from = {{ memory = "checked" }}
do = [{READ}, {{ check = "order@1" }}]
{KEYS}
to = ["plain"]
[route.no_case]
from = {{ memory = "no_case" }}
do = [{READ}]
{KEYS}
cases = [{{ when = 'body.mail == ""', to = ["plain"] }}]
[route.delayed]
from = {{ memory = "delayed" }}
do = [{READ}, {{ delay = "1h" }}]
{KEYS}
to = ["plain"]
[route.enriched]
from = {{ memory = "enriched" }}
do = [{READ}, {{ enrich = "answers", with = "{{body.mail}}", into = "body.more" }}, {{ ask = ["route:called"], into = "body.called" }}]
{KEYS}
to = ["plain"]
[route.listed]
from = {{ memory = "listed" }}
do = [
  {READ},
  {{ enrich = "pages", with = "{{body}}", into = "body.pages", items = "body.all", cursor = "body.next", page = "body.after" }},
  {{ enrich = "prices", with = "{{body.mail}}", into = "body.price" }},
]
{KEYS}
to = ["doubts"]
[route.called]
from = {{ route = true }}
do = [{READ}, {{ reply = "{{body}}" }}]
[route.claimed]
from = {{ memory = "claimed" }}
do = [{READ}, {{ set = {{ "body.seen" = "true" }} }}, {{ write = "json" }}, {{ store_body_over = "1B" }}]
{KEYS}
to = ["plain"]
[route.rows]
from = {{ memory = "rows" }}
do = [{READ}, {{ split = "body.rows", {KEYS}, once = "{{body.mail}}" }}]
to = ["plain", "refuses"]
[route.handed_rows]
from = {{ memory = "handed_rows" }}
do = [{READ}, {{ split = "body.rows" }}]
to = ["route:row"]
[route.row]
from = {{ route = true }}
do = [{READ}]
{KEYS}
to = ["plain"]
[route.rejoined]
from = {{ memory = "rejoined" }}
do = [{READ}, {{ split = "body.rows", {KEYS} }}, {{ gather = "split" }}]
to = ["plain"]
[route.open_group]
from = {{ memory = "open_group" }}
do = [{READ}, {{ gather = "all", until = {{ idle = "1h" }} }}]
{KEYS}
to = ["plain"]
[route.own_group]
from = {{ memory = "own_group" }}
do = [{READ}, {{ gather = "{{body.mail}}", until = {{ idle = "1h" }} }}]
{KEYS}
to = ["plain"]
[route.own_result]
from = {{ memory = "own_result" }}
do = [{READ}, {{ gather = "{{body.customer}}", until = {{ count = "1", idle = "1h" }}, late = "park" }}]
{KEYS}
to = ["refuses"]
[route.pairs]
from = {{ memory = "pairs" }}
do = [{READ}, {{ gather = "all", until = {{ count = "2", idle = "1h" }} }}]
{KEYS}
to = ["plain"]
[route.sequence]
from = {{ memory = "sequence" }}
do = [{READ}, {{ resequence = "{{body.n}}", gap = "1h" }}]
{KEYS}
to = ["plain"]
"""
FILES = {"contracts/order@1.toml": '[field]\nmail = { length = "..3" }\n'}
OF_SEVERAL = ("rows", "handed_rows", "rejoined")
OF_ONE = (
    "outcomes", "publisher", "checked", "no_case", "delayed", "enriched", "claimed", "open_group", "own_group",
    "own_result", "pairs", "sequence", "listed",
)  # fmt: skip


def person(mark: str, **more: Any) -> dict[str, Any]:
    return {"customer": f"{mark}-id", "mail": f"{mark}@example.org", **more}


def files_with(folder: Path, mark: str) -> list[str]:
    """The files that have a mark."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert files
    return [str(path.relative_to(folder)) for path in files if mark.encode() in path.read_bytes()]


def remains(receipt: Any) -> dict[str, list[str]]:
    """The columns of each place that the search at the end of an erasure names."""
    assert receipt["is_searched"]
    return {place["name"]: place["columns"] for place in receipt["remains"]}


async def call(bus: Harness, verb: str, **fields: Any) -> Any:
    """The response of an endpoint for subjects."""
    (endpoint,) = [item for item in list_endpoints() if item.path == f"/subject/{verb}"]
    return await endpoint.handler(create_control_bus(bus.bus), {"actor": "ada", **fields})


@asynccontextmanager
async def open_subject_bus(folder: Path, text: str = CONFIG, files: Any = FILES) -> AsyncIterator[Harness]:
    """The store is in `folder`/var. Maintenance runs only when the test calls it."""
    registry = load_plugins()
    config = load(write_config(folder, text, files), registry)
    async with open_config_harness(config, registry, folder, maintenance_s=1e12) as bus:
        yield bus


def small(target: str = "", steps: str = "", route: str = KEYS) -> str:
    return (
        f'{BEGIN}[target.erp]\nmemory = "erp"\n{target}\n'
        f'[route.orders]\nfrom = {{ memory = "orders" }}\ndo = [{READ}, {steps}]\n{route}\nto = ["erp"]\n'
    )


async def send(bus: Harness, mark: str, **more: Any) -> str:
    return (await bus.send("orders", json.dumps(person(mark, **more)))).id


async def finish(bus: Harness) -> None:
    bus.clock.advance(FINISH_INTERVAL_S)
    await bus.settled()
    await bus.bus.maintenance.run_once()


def _start(delivery: Delivery) -> bytes:
    return (delivery.content or repr(delivery.headers).encode())[:300]


def _refuse(delivery: Delivery) -> None:
    raise Rejected(f"no {_start(delivery).decode()}", evidence=_start(delivery))


def _fail(delivery: Delivery) -> None:
    raise Unavailable(f"later {_start(delivery).decode()}", evidence=_start(delivery))


def _repeat(delivery: Delivery) -> Reply:
    said = {delivery.target: _start(delivery).decode(), "values": dict(delivery.values)}
    return Reply(body=json.dumps(said).encode(), media_type="application/json")


def _page(delivery: Delivery) -> Reply:
    asked = json.loads(delivery.content)
    page = {"all": [asked], "next": None if asked.get("after") else f"after {asked['mail']}"}
    return Reply(status=200, body=json.dumps(page).encode(), media_type="application/json")


def _results(delivery: Delivery) -> Receipt:
    text = json.dumps({"all": json.loads(delivery.content)})
    return Receipt(note=f"200 {text}", reply=Reply(status=200, body=text.encode(), media_type="application/json"))


def _lose_response(delivery: Delivery) -> None:
    raise MaybeSent(f"no response to {_start(delivery).decode()}")


async def send_all(bus: Harness, marks: tuple[str, ...]) -> None:
    """Sends the messages of these people to each route, a duplicate and a large one among them."""
    answers = {"refuses": _refuse, "down": _fail, "pages": _page, "prices": _results, "doubts": _lose_response}
    for name, answer in answers.items():
        bus.targets[name].answer(*[answer] * 200)
    for name in ("takes", "answers", "old", "new", "batches", "knows"):
        bus.targets[name].answer(*[_repeat] * 200)
    for route in (*OF_ONE, "outcomes"):
        for number, mark in enumerate(marks, 2):
            sent = {"headers": {"x-who": mark}, "about": {"name": f"{mark}.json"}}
            await bus.send(route, json.dumps(person(mark, n=number)), **sent)
        await bus.settled()
    for mark in marks:
        large = person(mark, mail=f"{mark}-large", text=f"{mark} " * 10_000)
        await bus.send("no_case", json.dumps(large), source_id=f"{mark}-file")
        await bus.send("no_case", json.dumps(person(mark, text=f"{mark} " * 2000)))
    for route in OF_SEVERAL:
        name = "all" if route == "rows" else f"{marks[-1]}-id"  # dead rows would keep it
        body = json.dumps({"rows": [person(mark) for mark in marks], "end": "x" * 70_000})
        await bus.send(route, body, headers={"x-file": name}, about={"name": f"{name}.json"})
    await bus.advance(4)
    await bus.bus.maintenance.run_once()
