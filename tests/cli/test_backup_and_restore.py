"""`esb backup` under load, SIGKILL, everything lost, `esb restore`: the real process (R29)."""

import asyncio
import json
import shutil
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.bus_process import BusProcess, Peer, typed
from support.faulty_bus import drained
from support.ports import free_port
from support.waiting import pace, until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "shop"
http = "127.0.0.1:{http}"
[defaults]
owner = "tests@example.org"
[target.one]
http = "POST {one}/in"
id_header = "Idempotency-Key"
concurrency = 4
[target.two]
http = "POST {two}/in"
id_header = "Idempotency-Key"
limit = "2/s"
[route.orders]
from = {{ http = "POST /orders" }}
to = ["one", "two"]
"""


async def json_of(folder: Path, *words: str) -> Any:
    code, output = await typed(folder, *words, "--json")
    assert code == 0, output
    return json.loads(output.splitlines()[0])


async def send(port: int, stop: asyncio.Event, acknowledged: list[str]) -> None:
    """Posts one after the other, every tenth so large that its body is a file (R7)."""
    async with aiohttp.ClientSession() as session:
        while not stop.is_set():
            pad = "x" * (100_000 if len(acknowledged) % 10 == 0 else 10)
            try:
                async with session.post(f"http://127.0.0.1:{port}/orders", data=f"order {pad}") as answer:
                    if answer.status == 202:
                        acknowledged.append((await answer.json())["id"])
            except aiohttp.ClientError, OSError:
                await pace(0.05)
            await pace(0.02)


async def test_a_bus_restored_from_a_backup_starts_paused_and_then_delivers_all_with_the_same_ids_r29(
    tmp_path: Path,
) -> None:
    port, one, two = free_port(), Peer(), Peer()
    config = CONFIG.format(http=port, one=one.address, two=two.address)
    (tmp_path / "routes.toml").write_text(config)
    running_bus, stop, acknowledged = BusProcess(tmp_path), asyncio.Event(), list[str]()
    async with one.serving(), two.serving():
        async with running_bus.running(port):
            sending = [asyncio.ensure_future(send(port, stop, acknowledged)) for _ in range(3)]
            await until(lambda: len(acknowledged) >= 60)
            before = set(acknowledged)
            assert (await json_of(tmp_path, "backup", "copy"))["bytes"] > 100_000
            assert await typed(tmp_path, "backup", "copy") == (
                1,
                f"S562 {tmp_path}/copy already exists. A backup needs a new folder\n",
            )
            code, output = await typed(tmp_path, "restore", "copy")
            assert (code, output.split()[0]) == (3, "S540")
            during = len(acknowledged)
            await until(lambda: len(acknowledged) >= during + 20)
            running_bus.kill()
            stop.set()
            await asyncio.gather(*sending)
        first = set(two.taken)
        shutil.rmtree(tmp_path / "var")
        (tmp_path / "routes.toml").write_text(config.replace('limit = "2/s"\n', ""))
        code, output = await typed(tmp_path, "restore", "copy")
        assert code == 0, output
        assert "the accounting balances" in output
        (count,) = {
            int(word) for word, after in zip(output.split(), output.split()[1:], strict=False) if after == "deliveries"
        }
        assert count > 20
        async with running_bus.running():
            assert await running_bus.balanced()
            status, ready = await running_bus.ask("/ready")
            (problem,) = [item for item in ready["problems"] if item["component"] == "restore"]
            assert (status, problem["state"]) == (503, "degraded")
            assert f"{count} deliveries wait and may be repeated" in problem["reason"]
            arrived = one.taken.total() + two.taken.total()
            async with aiohttp.ClientSession() as session, session.post(f"http://127.0.0.1:{port}/orders") as refused:
                assert (refused.status, "Retry-After" in refused.headers) == (503, True)
            assert (await json_of(tmp_path, "resume", "target", "two"))["resumed"] == "target two"
            await until(lambda: before <= {name.removesuffix(".two") for name in two.taken})
            assert one.taken.total() + two.taken.total() > arrived
            assert (await running_bus.ask("/ready"))[0] == 503, "one of three things goes on"
            running_bus.kill()
        async with running_bus.running():
            assert (await running_bus.ask("/ready"))[0] == 503, "the others stand still after a restart too"
            _, figures = await running_bus.ask("/status")
            assert {item["name"]: bool(item["paused"]) for item in figures["targets"]} == {"one": True, "two": False}
            _, output = await typed(tmp_path, "status")
            assert output.count("degraded") == 1, output
            assert (await typed(tmp_path, "resume", "bus")) == (0, "resumed bus\nnext: esb status\n")
            assert (await running_bus.ask("/ready"))[0] == 200
            await drained(running_bus)
            assert await running_bus.balanced()
            async with aiohttp.ClientSession() as session, session.post(f"http://127.0.0.1:{port}/orders") as taken:
                assert taken.status == 202
    for name, peer in (("one", one), ("two", two)):
        assert before <= {item.removesuffix(f".{name}") for item in peer.taken}, "accepted before the backup: delivered"
    assert first <= set(two.taken), "what repeated came with the id it had"


async def test_a_stopped_bus_is_copied_too(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(
        CONFIG.format(http=free_port(), one="http://127.0.0.1:9", two="http://127.0.0.1:9")
    )
    running_bus = BusProcess(tmp_path)
    async with running_bus.running():
        assert running_bus.stop() == 0
    assert (await json_of(tmp_path, "backup", "copy"))["backup"] == str(tmp_path / "copy")
    code, output = await typed(tmp_path, "restore", "copy")
    assert (code, output.split()[0]) == (3, "S561")
