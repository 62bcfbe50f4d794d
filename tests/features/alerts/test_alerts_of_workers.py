"""A bus with workers notifies once for the figures of all, and knows its incidents after a restart."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from support.command_bus import CommandBus
from support.http_peer import answer, peer
from support.waiting import until

from esb.admin.store.data_folder import worker_folder
from esb.engine.store.reader import open_reader
from esb.features.alerts.records import read_stored

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "ops@example.org"
safe_to_repeat = true
[notify.ops]
webhook = "{hook}"
[alert.all]
dead = 1
notify = ["ops"]
every = "200ms"
for = "0"
resolve_after = "0"
[target.erp]
http = "POST {erp}"
[route.orders]
from = {{ memory = "orders" }}
to = ["erp"]
"""


def is_notified_in_store_of(worker: int, folder: Path) -> bool:
    with open_reader(worker_folder(folder / "var", worker)) as reader:
        return [json.loads(item)["unsent"] for item in reader.query(read_stored)] == [[]]


async def test_workers_notify_once_and_resolve_the_incident_after_a_restart(tmp_path: Path) -> None:
    async with peer() as hook, peer(answer(422)) as erp:
        bus = CommandBus(tmp_path, CONFIG.format(hook=hook.url(), erp=erp.url()))

        async def call(*words: str) -> Any:
            return await asyncio.to_thread(bus.call, *words)

        async with bus.running_beside("--workers", "2"):
            await asyncio.to_thread(bus.accepted, "orders", "{}")
            await until(lambda: all(is_notified_in_store_of(worker, tmp_path) for worker in (1, 2)))
            (incident,) = json.loads((await call("alerts", "--json")).stdout)["incidents"]
            assert (incident["summary"], incident["notified"]) == ("Target erp has held deliveries (dead): 1", ["ops"])
            status = await call("status", "--fail-if-any")
            assert (status.exit_code, status.stdout.count(f"! incident {incident['name']}")) == (1, 1)
            assert (await call("alerts", "test", "ops")).exit_code == 0
            hook.script.append(answer(403))
            refused = await call("alerts", "test", "ops")
            assert (refused.exit_code, refused.stdout) == (1, "notify.ops: it answered with status 403\n")
        assert incident["name"] in (await call("alerts")).stdout, "a stopped bus shows it too"
        async with bus.running_beside("--workers", "2"):
            assert (await call("held", "release", "--kind", "dead", "--all")).exit_code == 0
            await until(lambda: b'"event":"resolved"' in hook.seen[-1].body)
        sent = [json.loads(item.body) for item in hook.seen]
        assert [item["event"] for item in sent] == ["opened", "test", "test", "resolved"]
        assert sent[0]["incident"] == sent[-1]["incident"] == incident["name"]
