"""A caller's Idempotency-Key counts at every node of a group with homes, in routes that remember nothing else."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, typed
from support.http_peer import Peer, answer, peer
from support.ports import free_port
from support.servers.rabbit import Rabbit
from support.store_builders import rows_of
from support.waiting import until

pytestmark = pytest.mark.timeout(600)

REPLIES = {"stored": "202 after stored", "delivered": "200 after delivered", "from": "from:erp"}
CONFIG = """esb = 2
bus = {{ name = "{group}", broker = "amqp://127.0.0.1:{broker}", http = "127.0.0.1:{port}", homes = true }}
defaults.owner = "tests@example.org"
target.erp = {{ http = "POST {url}", id_header = "Idempotency-Key" }}
"""
ROUTES = "".join(
    f'route.{name} = {{ from = {{ http = "POST /{name}", reply = "{reply}" }}, to = ["erp"] }}\n'
    for name, reply in REPLIES.items()
)


class Pair:
    """The nodes "home" and "other". The ERP gives each request another response."""

    def __init__(self, folder: Path, stack: AsyncExitStack, erp: Peer) -> None:
        self.folder = folder
        self.stack = stack
        self.erp = erp
        self.ports = {"home": free_port(), "other": free_port()}
        self.nodes: dict[str, BusProcess] = {}

    async def start(self, name: str, *options: str) -> None:
        self.nodes[name] = BusProcess(self.folder / name, [*ESB, "run", *options], {"ESB_NODE": name})
        await self.stack.enter_async_context(self.nodes[name].running(self.ports[name]))

        async def knows_all() -> bool:
            _, found = await self.nodes[name].ask("/nodes")
            names = {node["name"].partition("/")[0] for node in found["nodes"]}
            return names == set(self.nodes) and all(home["node"] == "home" for home in found.get("homes", ()))

        await until(knows_all, pause=0.1)

    async def post(self, name: str, route: str, body: str, key: str = "") -> tuple[int, Any]:
        url = f"http://127.0.0.1:{self.ports[name]}/{route}"
        headers = {"Idempotency-Key": key} if key else {}
        async with aiohttp.request("POST", url, data=body.encode(), headers=headers) as response:
            return response.status, json.loads(await response.read())

    async def list_problems(self) -> list[str]:
        _, status = await self.nodes["other"].ask("/status")
        return [problem["reason"] for problem in status["problems"] if problem["component"].startswith("home.")]

    def count_shared_keys(self) -> int:
        """The number of keys whose owners each store has heard of."""
        files = self.folder.rglob("esb.db")
        return min(int(rows_of(file.parent, "SELECT count(*) FROM keyring")[0][0]) for file in files)

    def received(self) -> list[str]:
        return sorted(seen.body.decode() for seen in self.erp.seen)


@pytest.fixture
async def pair(broker: Rabbit, tmp_path: Path) -> AsyncIterator[Pair]:
    responses = [answer(body=f'{{"order": {number}}}', Content_Type="application/json") for number in range(100)]
    async with peer(*responses) as erp, AsyncExitStack() as stack:
        made = Pair(tmp_path, stack, erp)
        group = f"g{uuid4().hex[:8]}"
        for name, port in made.ports.items():
            (tmp_path / name).mkdir()
            config = CONFIG.format(group=group, broker=broker.port, port=port, url=erp.url())
            (tmp_path / name / "routes.toml").write_text(config + ROUTES)
        yield made


def without_flag(response: tuple[int, Any]) -> tuple[int, Any]:
    status, body = response
    return status, {**body, "duplicate": None}


@pytest.mark.parametrize("options", [(), pytest.param(("--workers", "2"), marks=pytest.mark.soak)])
async def test_a_repeat_at_another_node_is_delivered_once_and_gets_the_first_answer(
    pair: Pair, options: tuple[str, ...]
) -> None:
    await pair.start("home", *options)
    await pair.start("other", *options)
    sent = []
    for route in reversed(REPLIES):
        for first, second in (("home", "other"), ("other", "home")):
            key = f"{route}-{first}"
            shared = pair.count_shared_keys() + (route == "stored")
            response = await pair.post(first, route, key, key)
            await until(lambda key=key: key in pair.received())
            await until(lambda shared=shared: pair.count_shared_keys() == shared, pause=0.05)
            assert response[0] in (200, 202)
            repeat = await pair.post(second, route, key, key)
            assert without_flag(repeat) == without_flag(response)
            assert repeat[1].get("duplicate", True)
            assert (await pair.post(second, route, "another body", key))[0] == 422
            sent.append(key)
        key = f"{route}-together"
        one, other = await asyncio.gather(*(pair.post(name, route, key, key) for name in pair.nodes))
        assert without_flag(one) == without_flag(other)
        sent.append(key)
    await until(lambda: set(pair.received()) == set(sent))

    before = await pair.post("other", "from", "from-other", "from-other")
    assert await asyncio.to_thread(pair.nodes["home"].stop) == 0
    assert (await pair.post("other", "from", "without a key"))[0] == 200
    assert (await pair.post("other", "stored", "without a wait", "new"))[0] == 202
    assert (await pair.post("other", "from", "from-other", "from-other"))[0] == 503
    [problem] = await until(pair.list_problems, pause=0.1)
    assert "Idempotency-Key" in problem
    sent += ["without a key", "without a wait"]
    await until(lambda: set(pair.received()) == set(sent))

    await pair.start("home", *options)

    async def is_answered() -> bool:
        return await pair.post("other", "from", "from-other", "from-other") == before

    await until(is_answered, pause=0.2)
    assert pair.received() == sorted(sent)


async def test_the_new_key_of_a_correction_survives_a_restart_and_reaches_every_node(pair: Pair) -> None:
    pair.erp.script[:] = [answer(402), answer(503, Retry_After="0"), answer(503, Retry_After="0")]
    await pair.start("home")
    await pair.start("other")
    _, accepted = await pair.post("home", "stored", "wrong")
    name = f"{accepted['id']}.erp"
    folder = pair.folder / "home"
    (folder / "right.txt").write_text("right")
    await until(lambda: rows_of(folder / "var", "SELECT 1 FROM delivery WHERE state = 'dead'"), pause=0.05)
    assert (await typed(folder, "held", "edit", name, "right.txt"))[0] == 0
    assert await asyncio.to_thread(pair.nodes["home"].stop) == 0
    await pair.start("home")
    assert (await typed(folder, "held", "release", name))[0] == 0
    await until(lambda: len(pair.erp.seen) == 4)
    assert [seen.headers["idempotency-key"] for seen in pair.erp.seen] == [name, *[f"{name}.c1"] * 3]
    assert (await typed(folder, "trace", f"{name}.c1"))[0] == 0
