"""A user of one node has the same rights at the other nodes of the group, and the audit covers all of them."""

import json
from pathlib import Path
from uuid import uuid4

from aiohttp.test_utils import TestClient, TestServer
from support.nodes import BEGIN, controlled
from support.servers.rabbit import Rabbit
from support.users import USERS, bearer, limited_user
from support.waiting import until

from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.admin.store import message_queries

CONFIG = BEGIN + '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = {{ memory = "nodes" }}\nto = ["erp"]\n'


async def test_another_node_withholds_payloads_and_records_the_user_as_actor(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    async with (
        controlled(tmp_path, broker.url, CONFIG + USERS, group, "b") as two,
        controlled(tmp_path, broker.url, CONFIG + USERS, group, "a") as one,
        TestClient(TestServer(AdminApi(one.bus, Metrics(), hosts=frozenset({"127.0.0.1"})).build_application())) as web,
    ):
        await two.send('{"bird": "Wren"}')
        (message,) = await two.bus.store.query(message_queries.messages)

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


async def test_rights_by_route_and_the_audit_hold_for_the_store_of_another_node(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    text = CONFIG + '[route.payroll]\nfrom = {{ memory = "payroll" }}\nto = ["erp"]\n'
    text += limited_user("ben", 'orders = ["payloads", "replay"]').replace("{", "{{").replace("}", "}}")
    async with (
        controlled(tmp_path, broker.url, text, group, "a") as one,
        TestClient(TestServer(AdminApi(one.bus, Metrics(), hosts=frozenset({"127.0.0.1"})).build_application())) as web,
    ):

        async def ask(path: str, **body: object) -> tuple[int, str]:
            response = await web.request("POST" if body else "GET", path, json=body or None, headers=bearer("ben"))
            return response.status, await response.text()

        async def both_answer() -> bool:
            return len((await one.ask("/audit"))["stores"]) == 2

        async with controlled(tmp_path, broker.url, text, group, "b") as two:
            own, other = (await two.send("Wren")).id, (await two.send("Robin", "payroll")).id
            await until(both_answer)
            assert "Wren" in (await ask(f"/messages/{own}?body=1"))[1]
            for path in ("/status", "/messages", "/search", "/traffic"):
                status, answer = await ask(path)
                assert (status, "orders" in answer, "payroll" in answer) == (200, True, False), path
            assert (await ask(f"/messages/{other}?body=1"))[0] == 403
            assert (await ask("/held/dead/release", ids=[other]))[0] == 403
            await two.ask("/pause", scope="route", name="payroll", reason="test")
            exported = [json.loads(line) for line in (await one.type("audit", "export")).stdout.splitlines()]
            by_ben = [item["what"] for item in exported if item["actor"] == "ben"]
            assert by_ben == ["view payloads", "refused request", "refused request"]
            assert (await one.type("audit", "verify")).stdout.count("intact") == 2
            await two.bus.store.write(lambda transaction: transaction.db.execute("UPDATE action SET actor = 'eve'"))
            output = await one.type("audit", "verify")
            assert (output.exit_code, output.stdout.count("record 1 was changed")) == (1, 1)
        output = await one.type("audit", "verify")
        assert (output.exit_code, "node b" in output.stderr, "C872" in output.stderr) == (1, True, True)
