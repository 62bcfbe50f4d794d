"""Endpoints and pages that are called again and again leave no configuration, task, thread or descriptor.

The requests are made from the routes of the application. Those that need a certain state have steps of their own."""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import pytest
from support.admin_requests import encode, list_requests, rank, send
from support.leftovers import Census, find_leftovers
from support.table_bus import TableBus, open_table_bus
from support.users import SECTIONS, bearer, sign_in
from support.waiting import until
from support.workbench import edited, sample

from esb import Rejected
from esb.admin.endpoints import list_endpoints
from esb.admin.held.body_editing import fingerprint
from esb.features.replay.job import ReplayJob

pytestmark = pytest.mark.slow
ENDPOINTS = {(item.method, item.path): item for item in list_endpoints()}
ONLY_REFUSED = {
    "other nodes": ("/reclaim", "/nodes/forget", "/nodes/change", "/tables/exchange", "/tables/open-items", "/replan"),
    "sources with a position": (
        "/sources/seek",
        "/sources/reset",
        "/sources/run",
        "/sources/release",
        "/topics/replay",
    ),
    "other ways to deploy": (
        "/reload",
        "/approve",
        "/drafts/write",
        "/drafts/close",
        "/tables/restore",
        "/tables/accept",
    ),
    "approvers and other editors": ("/tables/approve", "/drafts/merge"),
    "connections": ("/certificates",),
    "contracts, shadows and channels": ("/waive", "/acks/close", "/compared/forget", "/alerts/test"),
}
"""The endpoints that are called too, but only refuse, by the things that this bus lacks."""
CONFIG = f"""esb = 2
[bus]
admin = "127.0.0.1:1"
[defaults]
owner = "ops"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
[decision.terms]
csv = "terms.csv"
when = {{ total = "body.total" }}
[retry.once]
permanent = {{ attempts = 1 }}
[target.erp]
memory = "erp"
retry = "once"
do = [{{ write = "json" }}]
[route.orders]
from = {{ memory = "orders" }}
keys = {{ order = "{{body.no}}" }}
do = [{{ read = "json" }}, {{ set = {{ "body.plant" = 'lookup("plants", body.code)' }} }}]
to = ["erp"]
{SECTIONS["ada"]}"""
FILES = {"lookups/plants.csv": b"code,plant\nB,Bonn\n"}
ONLY_IN_STEPS = {("POST", "/rollback"), ("POST", "/tables/apply"), ("GET", "/plan")}
"""They would change the configuration, or start one more process."""
WARM_UP_CHANGES = 10
"""More than the earlier configurations that a bus keeps on purpose."""
CANARY = '[bus]\ncanary = { config = "next.toml", share = "50%" }\n'


class Administrator:
    """Sends the requests of the rounds. Each round has its own rows, names and configurations."""

    def __init__(self, bus: TableBus) -> None:
        self.bus = bus
        self.answered: set[tuple[str, str]] = set()
        """The method and the path of each endpoint that has done its work."""
        self._number = 0

    async def call(self, method: str, path: str, **fields: Any) -> Any:
        address = path.format_map(fields)
        if any(item.name == "reason" for item in ENDPOINTS[method, path].parameters):
            fields["reason"] = "a round"
        given = {name: value for name, value in fields.items() if f"{{{name}}}" not in path}
        place = "params" if method == "GET" else "json"
        async with self.bus.client.request(method, address, headers=bearer("ada"), **{place: given}) as got:
            assert got.status == 200, (path, await got.text())
            self.answered.add((method, path))
            return await got.json(content_type=None)

    async def get(self, path: str, **fields: Any) -> Any:
        return await self.call("GET", path, **fields)

    async def post(self, path: str, **fields: Any) -> Any:
        return await self.call("POST", path, **fields)

    def new_name(self) -> str:
        self._number += 1
        return f"n{self._number}"

    async def make_changes(self) -> None:
        await self.erase_customer()
        await self.repair_messages()
        await self.edit_table()
        await self.edit_configuration()
        await self.try_canary()
        await until(self.have_replays_ended)

    async def have_replays_ended(self) -> bool:
        """A replay keeps its rate by the clock of the bus, which moves only here."""
        await self.bus.harness.advance(10)
        return all(task.get_coro().__qualname__ != ReplayJob.run.__qualname__ for task in asyncio.all_tasks())

    async def order(self) -> str:
        number = self.new_name()
        accepted = await self.bus.harness.send("orders", json.dumps({"no": number, "code": "B"}))
        await self.bus.harness.settled()
        return accepted.id

    async def make_dead_letter(self) -> str:
        erp = self.bus.harness.targets["erp"]
        erp.forget()
        erp.answer(Rejected("no", evidence=b"no"))
        await self.order()
        return erp.received[0].id

    async def repair_messages(self) -> None:
        dead = await self.make_dead_letter()
        await self.post("/held/{kind}/edit", kind="dead", id=dead, body=encode(no=1))
        base = fingerprint(b'{"no": 1}')
        await self.post("/held/{kind}/fix", kind="dead", id=dead, text='{"no": 2}', base=base)
        await self.post("/held/{kind}/release", kind="dead", all=True)
        await self.make_dead_letter()
        name = self.new_name()
        await self.post("/replays", name=name, kind="dead", all=True)
        await self.get("/replays/{name}", name=name)
        await self.post("/replays/{name}/stop", name=name)
        await self.make_dead_letter()
        await self.post("/held/{kind}/discard", kind="dead", all=True)
        delivered = await self.order()
        await self.post("/send-again", id=f"{delivered}.erp")
        await self.post("/process-again", name=self.new_name(), ids=[delivered])
        await self.post("/pause", scope="target", name="erp")
        await self.post("/resume", scope="target", name="erp")
        await self.post("/counters/set", name=self.new_name(), number=7)

    async def draft_row(self) -> dict[str, Any]:
        draft = await self.bus.draft("plants.csv", "ada", code="B", plant=self.new_name())
        return {"draft": draft["id"], "revision": draft["revision"]}

    async def change_row(self) -> str:
        """Returns the ID of the change."""
        await self.post("/tables/apply", **await self.draft_row())
        history = await self.get("/tables/history", table="plants.csv")
        return history["history"][0]["id"]

    async def edit_table(self) -> None:
        older = await self.draft_row()
        change = await self.change_row()
        await self.post("/tables/merge", prefer="draft", **older)
        await self.post("/tables/process-again", table="plants.csv", change=change, name=self.new_name())
        await self.post("/tables/match", table="terms.csv", values={"total": "5"})
        await self.post("/tables/uses", table="plants.csv", keys=["B"])
        await self.post("/tables/discard", **await self.draft_row())

    async def save_draft(self, text: str) -> dict[str, Any]:
        opened = await self.post("/drafts/open")
        saved = await self.post("/drafts/save", draft=opened["draft"], revision=opened["revision"], text=text)
        return {"draft": saved["draft"], "revision": saved["revision"]}

    def new_text(self) -> str:
        return CONFIG.replace('owner = "ops"', f'owner = "{self.new_name()}"')

    async def edit_configuration(self) -> None:
        opened = await self.post("/workbench/open", route="orders")
        work = edited(
            opened, "body.plant", "body.site", samples=[sample('{"no": 1, "code": "B"}', '{"no": 1}', "a.json")]
        )
        for path in ("/workbench/try", "/workbench/suggest", "/workbench/vary"):
            await self.post(path, **work)
        saved = await self.post("/workbench/save", versions=opened["versions"], **work)
        await self.post("/drafts/discard", draft=saved["draft"], revision=saved["revision"])
        draft = await self.save_draft(self.new_text())
        await self.get("/drafts/show", draft=draft["draft"])
        await self.post("/drafts/playground", route="orders", body=encode(no=1, code="B"), draft=draft["draft"])
        plan = await self.get("/drafts/plan", draft=draft["draft"])
        await self.post("/drafts/apply", plan=plan["hash"], **draft)
        await self.get("/config/earlier", table=self.bus.bus.config.hash)
        await self.post("/rollback")

    async def try_canary(self) -> None:
        file = self.bus.bus.config.file
        file.with_name("next.toml").write_text(self.new_text())
        file.write_text(self.new_text().replace("[bus]\n", CANARY))
        await self.apply_files()
        await self.order()
        await self.post("/canary/undo")
        await self.post("/canary/start")
        await self.order()
        await self.post("/canary/promote")
        await self.post("/canary/write")
        file.write_text(self.new_text())
        await self.apply_files()

    async def apply_files(self) -> None:
        plan = await self.get("/plan")
        await self.post("/apply", plan=plan["hash"])

    async def erase_customer(self) -> None:
        await self.order()
        subject = f"order=n{self._number}"
        await self.post("/subject/keys", name="order")
        await self.post("/subject/hold", name="audit", subject=subject)
        await self.post("/subject/release", name="audit")
        for path in ("/subject/find", "/subject/export", "/subject/search", "/subject/erase"):
            await self.post(path, subject=subject)

    async def watch_page(self) -> None:
        client = self.bus.client
        token = await sign_in(client, "", "ada")
        async with client.get("/ui/routes", headers={"Accept": "text/event-stream"}) as events:
            assert events.content_type == "text/event-stream"
            await events.content.readuntil(b"\n\n")
        async with client.post("/logout", data={"csrf": token}) as response:
            assert response.history

    async def call_each_route(self, change: str) -> None:
        await self.watch_page()
        dead = await self.make_dead_letter()
        row = await self.draft_row()
        text = await self.save_draft(self.new_text())
        values = {
            "id": [dead], "ids": [dead], "kind": ["dead"], "route": ["orders"], "target": ["erp"], "name": ["orders"],
            "scope": ["route"], "table": ["plants.csv"], "change": [change], "setting": ["target.erp.off"],
            "draft": [row["draft"], text["draft"]], "revision": [text["revision"]], "body": [encode(no=1, code="B")],
            "given": ["{}"], "expect": ["{}"], "place": [str(self.bus.bus.config.folder / self.new_name())],
        }  # fmt: skip
        for request in sorted(list_requests(self.bus, values), key=rank):
            method, address, _ = request
            if (method, address) in ONLY_IN_STEPS or address.endswith("/drain"):
                continue
            status, _ = await send(self.bus, "ada", request)
            if status == 200:
                self.answered |= find_endpoints(method, address)
        await self.discard_table_drafts()

    async def discard_table_drafts(self) -> None:
        """A table can have only a few drafts."""
        for table in (await self.get("/tables"))["tables"]:
            for draft in table["drafts"]:
                await self.post("/tables/discard", draft=draft["id"], revision=draft["revision"])

    async def drain(self) -> None:
        await self.post("/drain")


def find_endpoints(method: str, address: str) -> set[tuple[str, str]]:
    paths = [path for known, path in ENDPOINTS if known == method]
    return {(method, path) for path in paths if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", path), address)}


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("rounds", [1, pytest.param(5, marks=pytest.mark.soak)])
async def test_no_endpoint_or_page_leaves_anything_behind(rounds: int, tmp_path: Path) -> None:
    census = Census()
    async with open_table_bus(tmp_path, CONFIG, FILES) as bus:
        administrator = Administrator(bus)
        change = await administrator.change_row()
        assert await find_leftovers(census, lambda: administrator.call_each_route(change), rounds) == {}
        for _ in range(WARM_UP_CHANGES):
            await administrator.change_row()
        assert await find_leftovers(census, administrator.make_changes, rounds) == {}
        assert await find_leftovers(census, administrator.drain, rounds) == {}
    refused = {path for _, path in ENDPOINTS.keys() - administrator.answered}
    listed = {path for paths in ONLY_REFUSED.values() for path in paths}
    assert refused == listed, "give the endpoint a step in which it succeeds, or list it in ONLY_REFUSED"
