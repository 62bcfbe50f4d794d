"""Requests to each endpoint and page of the bus in `rights_bus.py`. They are made from the routes of the application."""

import base64
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import Any

from support.table_bus import TableBus
from support.users import bearer

from esb.admin.endpoints import list_endpoints
from esb.admin.store import message_queries

Request = tuple[str, str, dict[str, Any]]
LAST = ("release", "replay", "waive", "reject", "discard", "close", "reset", "pause", "logout", "drain")
"""Requests that take things away from the others, in their order."""
WITH_A_PROCESS = re.compile(r"/plan$|/workbench")
"""These start a process, and take a second."""


def encode(**fields: Any) -> str:
    return base64.b64encode(json.dumps(fields).encode()).decode()


async def post(bus: TableBus, path: str, user: str, **fields: Any) -> tuple[int, Any]:
    response = await bus.client.post(path, json=fields, headers=bearer(user))
    return response.status, await response.json(content_type=None)


async def prepare_values(bus: TableBus, token: str) -> dict[str, list[Any]]:
    """The values that a parameter of this name takes. Any other one is "x"."""
    rows = await bus.bus.store.query(message_queries.messages)
    ids = [row.uid for row in rows if row.route in ("cases", "side") or row.state == "quarantined"]
    dead = [item.id for item in bus.harness.targets["erp"].received[:1]]
    change = await bus.draft("plants.csv", code="X", plant="Xanten")
    await bus.act("/approve", (await bus.act("/apply", change))["draft"], "abe")
    changes = (await bus.get("/history", table="plants.csv"))["history"]
    _, text = await post(bus, "/drafts/open", "ada")
    routes = list(bus.bus.config.routes)
    message = {"who": token, "patient": "ann", "code": "S", "no": 1}
    return {
        "id": [*ids, *dead], "ids": [dead], "kind": ["dead", "quarantine"], "route": routes, "target": ["erp"],
        "name": ["orders", "cases", "terms"], "scope": ["route"], "table": ["insured.csv", "plants.csv", "wards.csv", "terms.csv", "partners.csv"],
        "draft": [(await bus.draft("plants.csv", code="B", plant="Bern"))["id"], text["draft"]], "revision": [1],
        "change": [changes[0]["id"]], "body": [encode(**message)], "given": ["{}"],
        "expect": ["{}"], "setting": ["target.erp.off"], "place": [str(bus.bus.config.folder / "copy")],
    }  # fmt: skip


def list_requests(bus: TableBus, values: Mapping[str, Sequence[Any]]) -> Iterator[Request]:
    """Requests to each endpoint and page, with each value of the parameters that choose what is shown."""
    endpoints = {(item.method, item.path): item for item in list_endpoints()}
    for route in (route for route in bus.client.app.router.routes() if route.method != "HEAD"):
        method, path = route.method, route.resource.canonical
        names = re.findall(r"\{(\w+)\}", path)
        parameters = endpoints[method, path].parameters if (method, path) in endpoints else ()
        wanted = [item.name for item in parameters if item.required or (item.name, method) == ("table", "GET")]
        if (method, path) == ("POST", "/ui/playground"):
            wanted = ["route", "body"]
        chosen = {name: values.get(name, ["x"]) for name in (*names, *wanted)}
        for word, kind in (("/tables/", "table"), ("target", "target")):
            chosen |= {"name": values[kind]} if word in path and "name" in chosen else {}
        chosen |= {"id": values["draft"]} if "/drafts/" in path and "id" in chosen else {}
        chosen |= (
            {"draft": values["draft"][:1]} if "/tables/" in path and ("review" in path or "draft" in chosen) else {}
        )
        is_show = method == "GET" or path.endswith(("/playground", "/inject"))
        flags = {"body": "1", "steps": "1", "answers": "1", "q": "Qz", "all": "1"} if method == "GET" else {}
        for found in product(*(options if is_show else options[-1:] for options in chosen.values())):
            fields = dict(zip(chosen, found, strict=True))
            yield method, path.format_map(fields), flags | {name: fields[name] for name in chosen if name not in names}


def rank(request: Request) -> int:
    ranks = [at + 2 for at, word in enumerate(LAST) if re.search(rf"\b{word}\b", request[1])]
    return 0 if request[0] == "GET" or "playground" in request[1] else max(ranks, default=1)


async def send(bus: TableBus, user: str, request: Request) -> tuple[int, str]:
    """Returns the status and the text of the response."""
    method, path, fields = request
    if path == "/ui/playground" and method == "POST":
        fields = {**fields, "body": base64.b64decode(fields["body"]).decode()}
    place = "params" if method == "GET" else "data" if path.startswith("/ui/") else "json"
    async with bus.client.request(method, path, headers=bearer(user), **{place: fields}) as response:
        assert response.status != 500, (user, request)
        return response.status, await response.text(errors="replace")
