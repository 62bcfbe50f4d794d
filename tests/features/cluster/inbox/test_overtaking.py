"""A message that is held as `order unknown` reaches a target that overwrites only if the operator insists."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient, TestServer
from support.nodes import BEGIN, Node, controlled
from support.ports import free_port
from support.waiting import until

from esb import Incoming
from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.features.cluster.inbox.deposits import store_frames
from esb.features.cluster.inbox.frames import InboxFrame
from esb.features.cluster.inbox.overtaking import mark_if_overtaken, save_keys
from esb.testing.harness import Double

pytestmark = pytest.mark.slow

ROUTES = """
[target.erp]
http = "REQUEST/price"
order_by = "all"
[route.prices]
from.memory = "prices"
to = ["erp"]
[route.news]
from.memory = "news"
to = ["topic:price"]
[route.writer]
from.topic = "price"
to = ["erp"]
"""


@asynccontextmanager
async def overtaken(folder: Path, method: str, route: str) -> AsyncIterator[tuple[Node, Double, str]]:
    """A home that has delivered the value 2 and holds the value 1, its target, and the id of the held message."""
    erp = Double("erp")
    text = BEGIN + ROUTES.replace("REQUEST", f"{method} http://127.0.0.1:{free_port()}")
    async with controlled(folder, "embedded", text, "shop", doubles={"erp": erp}) as home:
        frame = InboxFrame(kind="deposit", route=route, source=f"route.{route}")
        await save_keys(home.bus, "inbox", route, frame.source, [Incoming(body=b"2")])
        await home.send("2", route)
        await until(lambda: erp.taken)
        message = await mark_if_overtaken(home.bus, "inbox", frame, Incoming(body=b"1", source_id="1"))
        await store_frames(home.bus, [frame], [message])
        [held] = (await home.ask("/held/quarantine"))["messages"]
        yield home, erp, held["id"]


@pytest.mark.parametrize(
    ("command", "route"),
    [
        ("held release", "prices"),
        ("held release --kind quarantine", "news"),
        ("held replay", "news"),
        ("held replay --kind quarantine", "prices"),
    ],
)
async def test_each_command_needs_overwrite(tmp_path: Path, command: str, route: str) -> None:
    async with overtaken(tmp_path, "PUT", route) as (home, erp, uid):
        refused = await home.type(*command.split(), uid)
        assert refused.exit_code == 1
        assert await home.state(uid) == "quarantined"
        assert "--overwrite" in refused.output
        insisted = await home.type(*command.split(), uid, "--overwrite")
        assert insisted.exit_code == 0, insisted.output
        await until(lambda: [item.body for item in erp.taken] == [b"2", b"1"])


async def test_other_repairs_keep_the_doubt_and_the_page_offers_to_overwrite(tmp_path: Path) -> None:
    async with overtaken(tmp_path, "PUT", "prices") as (home, _, uid):
        await home.ask("/held/quarantine/edit", id=uid, body="Mw==")
        await home.ask("/waive", ids=[uid], rule="any", reason="a try")
        await home.type("messages", "replay", "--process-again", uid)
        response = await home.ask("/held/quarantine/release", ids=[uid], keep_newer=True)
        assert response["outdated"] == [uid]
        assert "may overwrite a newer value" in response["warnings"][0]
        application = AdminApi(home.bus, Metrics()).build_application()
        async with TestClient(TestServer(application, port=free_port())) as client:
            page = await client.get(f"/ui/held/quarantine/item/{uid}")
            assert 'name="overwrite" value="1"' in await page.text()


async def test_a_target_that_only_keeps_an_order_needs_no_flag(tmp_path: Path) -> None:
    async with overtaken(tmp_path, "POST", "prices") as (home, erp, uid):
        assert (await home.type("held", "release", uid)).exit_code == 0
        await until(lambda: [item.body for item in erp.taken] == [b"2", b"1"])
