"""With workers the page and the command replay the dead letters of all of them, each once."""

import asyncio
import base64
import json
import re
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.command_bus import CommandBus
from support.encryption import encrypting
from support.http_peer import answer, peer
from support.waiting import until

from esb.admin.endpoints import find_endpoint
from esb.admin.store.data_folder import worker_folder
from esb.engine.register.owners import group_owner
from esb.features.workers.workers_api import WorkersClient

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "ops@example.org"
safe_to_repeat = true
[target.erp]
http = "POST {erp}"
[route.orders]
from = {{ memory = "orders" }}
to = ["erp"]
"""


async def test_a_replay_of_the_page_is_stopped_by_a_command_that_then_sends_the_rest(tmp_path: Path) -> None:
    async with peer(*[answer(422)] * 4) as erp:
        bus = CommandBus(tmp_path, CONFIG.format(erp=erp.url()))
        workers = WorkersClient({str(n): worker_folder(tmp_path / "var", n) / "admin.sock" for n in (1, 2)})
        connector = aiohttp.UnixConnector(path=str(tmp_path / "var" / "admin.sock"))
        async with (
            bus.running_beside("--workers", "2"),
            aiohttp.ClientSession("http://esb", connector=connector) as page,
        ):

            async def get(path: str) -> Any:
                return await (await page.get(path, raise_for_status=True)).json()

            async def are_dead() -> bool:
                return len((await get("/held/dead"))["deliveries"]) == 4

            async def has_begun() -> bool:
                return (await get(f"/replays/{form['name']}"))["succeeded"] == 2

            for number, worker in enumerate("1122"):
                order = {"route": "orders", "body": base64.b64encode(b"%d" % number).decode()}
                assert (await workers.request_worker(worker, "POST", "/inject", json.dumps(order).encode()))[0] == 200
            await until(are_dead)
            dry_run = await (await page.get("/ui/held/dead/replay")).text()
            form = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', dry_run)) | {
                "rate": "1/d",
                "wait": "1h",
            }
            for _ in range(2):
                assert "Stop the replay" in await (await page.post("/ui/held/dead/replay", data=form)).text()
            await until(has_begun)
            assert (await asyncio.to_thread(bus.json, "replays", "stop", form["name"]))["stopped"] == 2
            (run,) = (await asyncio.to_thread(bus.json, "replays", "list"))["replays"]
            assert (run["phase"], run["selected"], run["left"]) == ("stopped", 4, 2)
            rest = await asyncio.to_thread(
                bus.json, "held", "replay", "--kind", "dead", "--route", "orders", "--rate", "9/s", "--wait", "1h"
            )
            assert (rest["replayed"], rest["through"]) == (2, "sent")
            assert sorted(item.body for item in erp.seen[4:]) == [b"0", b"1", b"2", b"3"]
            assert (await get("/account"))["balanced"]


async def test_a_failure_in_one_worker_ends_the_replay_in_all(tmp_path: Path) -> None:
    async with peer(*[answer(422)] * 4, answer(503)) as erp:
        bus = CommandBus(tmp_path, CONFIG.format(erp=erp.url()))
        workers = WorkersClient({str(n): worker_folder(tmp_path / "var", n) / "admin.sock" for n in (1, 2)})

        async def call(method: str, path: str, **fields: Any) -> Any:
            return (await workers.request(find_endpoint(method, path), fields))[1]

        async def are_dead() -> bool:
            return len((await call("GET", "/held/{kind}", kind="dead"))["deliveries"]) == 4

        async def has_ended() -> bool:
            return (await call("GET", "/replays/{name}", name="slow"))["phase"] != "running"

        async with bus.running_beside("--workers", "2"):
            for worker in "1122":
                await workers.request_worker(worker, "POST", "/inject", b'{"route": "orders", "body": "MQ=="}')
            await until(are_dead)
            await call("POST", "/replays", name="slow", kind="dead", all=True, rate="1/d", wait="1h")
            await until(has_ended)
            run = await call("GET", "/replays/{name}", name="slow")
    assert (run["phase"], len(run["failed"])) == ("failed", 1)
    assert run["left"] >= 2


async def test_filling_a_new_target_gives_each_order_its_newest_state(tmp_path: Path) -> None:
    async with peer() as erp, peer() as portal:
        before = encrypting(CONFIG.format(erp=erp.url()) + 'do = [{ read = "json" }]\n', tmp_path)
        added = f'[target.portal]\nhttp = "PUT {portal.url("/orders")}/{{body.id}}"\n'
        bus = CommandBus(tmp_path, before)
        workers = WorkersClient({str(n): worker_folder(tmp_path / "var", n) / "admin.sock" for n in (1, 2)})

        async def send(worker: str, order: int, state: str) -> None:
            body = base64.b64encode(json.dumps({"id": order, "state": state}).encode()).decode()
            request = json.dumps({"route": "orders", "body": body}).encode()
            assert (await workers.request_worker(worker, "POST", "/inject", request))[0] == 200

        async with bus.running_beside("--workers", "2"):
            for order, worker in enumerate("1212"):
                await send(worker, order, "open")
            await send("1", 3, "shipped")
            (tmp_path / "routes.toml").write_text(before.replace('["erp"]', '["erp", "portal"]') + added)
            await asyncio.to_thread(bus.json, "apply", "--yes")
            for order in (0, 1):
                await send("1", order, "cancelled")
            await until(lambda: len(portal.seen) == 2)
            await asyncio.to_thread(bus.json, "messages", "replay", "--target", "portal", "--process-again")
    bodies = sorted((json.loads(item.body) for item in portal.seen), key=lambda body: body["id"])
    assert [body["state"] for body in bodies] == ["cancelled", "cancelled", "open", "open", "shipped"]


async def test_a_corrected_publisher_reaches_the_subscribers_in_other_stores(tmp_path: Path) -> None:
    async with peer() as erp:
        text = CONFIG.format(erp=erp.url()).replace('["erp"]', '["topic:news"]')
        text += 'do = [{ read = "json" }, { set = { "body.plant" = "1000" } }, { write = "json" }]\n'
        text += '[route.relay]\nfrom = { topic = "news" }\nto = ["topic:relayed"]\n'
        text += '[route.reader]\nfrom = { topic = "relayed" }\nto = ["erp"]\n'
        text = encrypting(text, tmp_path)
        bus = CommandBus(tmp_path, text)
        workers = WorkersClient({"1": worker_folder(tmp_path / "var", 1) / "admin.sock"})

        async def is_delivered() -> bool:
            found = await asyncio.to_thread(bus.json, "messages", "--route", "reader", "--state", "done")
            return len(found["messages"]) == 12

        async with bus.running_beside("--workers", "2"):
            for _ in range(12):
                await workers.request_worker("1", "POST", "/inject", b'{"route": "orders", "body": "e30="}')
            await until(is_delivered, pause=0.5)
            (tmp_path / "routes.toml").write_text(text.replace('"1000"', '"2000"'))
            await asyncio.to_thread(bus.json, "apply", "--yes")
            for _ in range(2):
                await asyncio.to_thread(bus.json, "messages", "replay", "--route", "orders", "--process-again")
    assert [json.loads(item.body)["plant"] for item in erp.seen] == [1000] * 12 + [2000] * 12


async def test_a_released_event_keeps_its_age_at_the_worker_of_its_subscriber(tmp_path: Path) -> None:
    name = next(it for it in "abcdefgh" if group_owner(f"target {it}", 2) != group_owner(f"events for target {it}", 2))
    async with peer() as shop:
        text = CONFIG.format(erp=shop.url()).replace('["erp"]', '["topic:news"]') + 'bad = "quarantine"\n'
        text += 'do = [{ read = "json" }, { set = { "body.n" = "int(body.v)" } }, { write = "json" }]\n'
        text += f'[route.reader]\nfrom = {{ topic = "news" }}\ndo = [{{ read = "json" }}]\nto = ["{name}"]\n'
        text += f'[target.{name}]\nhttp = "PUT {shop.url("/prices")}/{{body.id}}"\n'
        bus = CommandBus(tmp_path, encrypting(text, tmp_path))

        def list_values(key: int) -> list[str]:
            return [body["v"] for body in (json.loads(item.body) for item in shop.seen) if body["id"] == key]

        async with bus.running_beside("--workers", "2"):
            await asyncio.to_thread(bus.json, "pause", "route", "reader", "--reason", "it lags")
            ids = {}
            for key, value in [(1, "old"), (1, "5"), (2, "6"), (2, "new"), (2, "newest")]:
                ids[value] = await asyncio.to_thread(bus.accepted, "orders", json.dumps({"id": key, "v": value}))
            await asyncio.to_thread(bus.json, "resume", "route", "reader")
            await until(lambda: len(shop.seen) == 2)
            (tmp_path / "routes.toml").write_text(encrypting(text.replace("int(body.v)", "0"), tmp_path))
            await asyncio.to_thread(bus.json, "apply", "--yes")
            # Messages that are released together may pass each other, and the older one is then held.
            await asyncio.to_thread(bus.call, "held", "release", ids["old"], ids["new"])
            await until(lambda: "new" in list_values(2))
            await asyncio.to_thread(bus.call, "held", "release", ids["newest"])
            await until(lambda: "newest" in list_values(2))
    assert (list_values(1), list_values(2)) == (["5"], ["6", "new", "newest"])
