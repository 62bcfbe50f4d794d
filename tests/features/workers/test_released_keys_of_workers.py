"""A released message claims its `once` key at the worker that owns it (R3, R28)."""

import asyncio
import json
import os
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, Peer, typed
from support.encryption import encrypting
from support.ports import free_port
from support.waiting import until

from esb.engine.register.owners import key_owner

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
http = "127.0.0.1:PORT"
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST PEER/in"
id_header = "Idempotency-Key"
[route.r]
from = { http = "POST /orders" }
once = "{body.id}"
keys = { order = "{body.id}" }
bad = "quarantine"
do = [{ read = "json" }, { check = "order@1" }]
to = ["erp"]
"""


def keys_of(worker: int) -> list[str]:
    return [key for n in range(40) if key_owner(f"once r  {(key := f'order-{n:04}')}", 2) == worker]


def count(folder: Path, rows: str, worker: int = 1) -> int:
    with closing(sqlite3.connect(f"file:{folder}/var/workers/{worker}/esb.db?mode=ro", uri=True)) as db:
        return int(db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0])


def send_signal(folder: Path, worker: int, number: int) -> None:
    os.kill(int((folder / f"var/workers/{worker}/lock").read_text()), number)


async def waive_and_crash(folder: Path) -> None:
    """Worker 1 dies while it waits for the response to its claims."""
    connector = aiohttp.UnixConnector(path=str(folder / "var/workers/1/admin.sock"))
    send_signal(folder, 2, signal.SIGSTOP)
    try:
        async with aiohttp.ClientSession(connector=connector, raise_for_status=True) as session:
            await session.post("http://esb/waive", json={"all": True, "rule": "body.n", "reason": "agreed"})
        assert count(folder, "message WHERE stage = 'release'") == 3
        send_signal(folder, 1, signal.SIGKILL)
    finally:
        send_signal(folder, 2, signal.SIGCONT)


async def test_a_message_that_is_held_at_another_worker_is_sent_once_despite_a_crash(tmp_path: Path) -> None:
    erp, port, file = Peer(), free_port(), tmp_path / "routes.toml"
    file.write_text(encrypting(CONFIG.replace("PORT", str(port)).replace("PEER", erp.address), tmp_path))
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/order@1.json").write_text('{"type": "object", "properties": {"n": {"maximum": 1}}}')
    bus = BusProcess(tmp_path, [*ESB, "run", "-f", str(file), "--workers", "2"])
    corrected, copied, *_ = keys_of(2)

    async def post(key: str, n: int, own_key: str = "") -> int:
        body, headers = {"id": key, "n": n}, {"Idempotency-Key": own_key} if own_key else {}
        async with aiohttp.request("POST", f"http://127.0.0.1:{port}/orders", json=body, headers=headers) as response:
            return response.status

    async def is_settled() -> bool:
        status, ready = await bus.ask("/ready")
        is_whole = status == 200 and "absent" not in ready
        return is_whole and not any(count(tmp_path, "message WHERE state = 'open'", worker) for worker in (1, 2))

    async with erp.serving():
        bus.start()
        try:
            await bus.ready(port)
            await until(is_settled)
            for key, own_key in zip((corrected, copied, copied), keys_of(1), strict=False):
                await post(key, 2, own_key)  # the sender's own key takes it to worker 1
            await post(corrected, 1)
            await waive_and_crash(tmp_path)
            await until(is_settled)
            assert sorted(json.loads(bodies[0])["id"] for bodies in erp.bodies.values()) == [corrected, copied]
            assert count(tmp_path, "message WHERE cause = 'conflict'") == 1
            assert await post(copied, 1) == 409

            await typed(tmp_path, "held", "release", "--kind", "quarantine", "--all")
            await until(lambda: len(erp.bodies) == 3)

            assert count(tmp_path, "ledger", worker=2) == 2
            code, said = await typed(tmp_path, "subject", "erase", f"order={copied}", "--yes")
            assert (code, count(tmp_path, "ledger", worker=2)) == (0, 1), said
        finally:
            assert await asyncio.to_thread(bus.stop, 30) == 0, bus.tail()
