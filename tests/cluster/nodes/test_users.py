"""A user of one node has the same rights at the other nodes of the group."""

from __future__ import annotations

from pathlib import Path
from uuid import uuid4

from aiohttp.test_utils import TestClient, TestServer
from support.nodes import BEGIN, controlled
from support.servers.rabbit import Rabbit
from support.users import USERS, bearer
from support.waiting import until

from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.store.operator import message_queries

CONFIG = BEGIN + '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = {{ memory = "nodes" }}\nto = ["erp"]\n'


async def test_another_node_withholds_payloads_and_records_the_user_as_actor(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    async with (
        controlled(tmp_path, broker.url, CONFIG + USERS, group, "b") as two,
        controlled(tmp_path, broker.url, CONFIG + USERS, group, "a") as one,
        TestClient(TestServer(AdminApi(one.bus, Metrics(), hosts=frozenset({"127.0.0.1"})).build_application())) as web,
    ):
        await two.send('{"bird": "Wren"}')
        (message,) = await two.bus.store.messages()

        async def read(user: str) -> str:
            return await (await web.get(f"/messages/{message.uid}?body=1", headers=bearer(user))).text()

        async def paula_sees_it() -> bool:
            return "Wren" in await read("paula")

        async def otto_sees_the_rest() -> bool:
            text = await read("otto")
            assert "Wren" not in text
            return '"withheld":true' in text

        async def otto_has_paused_there() -> bool:
            await web.post("/pause", json={"scope": "target", "name": "erp", "reason": "try"}, headers=bearer("otto"))
            return any(item.actor == "otto" for item in await two.bus.store.query(message_queries.actions, 100))

        for condition in (paula_sees_it, otto_sees_the_rest, otto_has_paused_there):
            await until(condition)
        actions = (await one.ask("/actions"))["actions"]
        assert [item["actor"] for item in actions if item["what"] == "view payloads"] == ["paula"]
