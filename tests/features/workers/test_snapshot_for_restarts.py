"""A worker that dies in the middle of a change restarts with the configuration of the others."""

import json

import pytest
from support.bus_process import ESB, BusProcess, typed
from support.waiting import until

from esb.config.locations import write_files
from esb.features.workers import workers_api
from esb.testing.harness import write_config


@pytest.mark.parametrize(
    ("statuses", "saved"),
    [((200, 200), "new"), ((0, 200), "new"), ((200, 0), "new"), ((0, 0), "old"), ((200, 409), "old")],
)
async def test_the_snapshot_is_that_of_the_living_workers(tmp_path, monkeypatch, statuses, saved):
    sockets = {name: tmp_path / "workers" / name / "admin.sock" for name in "12"}
    for folder in (tmp_path, *(socket.parent for socket in sockets.values())):
        write_files(folder, {"last-good/routes.toml": "old"})

    async def respond(socket, method, _path, body, *_):
        if method == "GET" or json.loads(body).get("dry"):
            return 200, {}
        if (status := statuses[int(socket.parent.name) - 1]) == 200:
            write_files(socket.parent, {"last-good/routes.toml": "new"})
        return status, {}

    monkeypatch.setattr(workers_api, "call_worker", respond)
    client = workers_api.WorkersClient(sockets)
    client.data_folder = tmp_path
    status, _ = await client.change_all("/reload", {})
    assert (status == 200) == (statuses == (200, 200))
    assert (tmp_path / "last-good/routes.toml").read_text() == saved


CONFIG = """esb = 2
[bus]
plugins = "local"
[target.erp]
file = "out"
[route.orders]
owner = "ops"
from.file = "in"
to = ["erp"]
"""
FAULTS = """import os, sys, time
def fail_in_a_change(event, arguments):
    if event == "os.rename" and str(arguments[0]).endswith(".last-good.part") and "--again" not in sys.argv:
        if os.path.exists("armed") and "1/2" in sys.argv:
            os.kill(os.getpid(), 9)
        if os.path.exists("armed") and "2/2" in sys.argv:
            time.sleep(6)
sys.addaudithook(fail_in_a_change)
"""


@pytest.mark.slow
async def test_a_killed_worker_waits_for_a_slow_rollback_of_the_other(tmp_path):
    write_config(tmp_path, CONFIG, {"local/faults.py": FAULTS})
    client = workers_api.WorkersClient({name: tmp_path / "var/workers" / name / "admin.sock" for name in "12"})

    async def read_statuses():
        found = [await client.request_worker(name, "GET", "/status") for name in "12"]
        return all(status == 200 for status, _ in found) and [response for _, response in found]

    async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"]).running() as bus:
        before, _ = await until(read_statuses, pause=0.2)
        (tmp_path / "routes.toml").write_text(CONFIG.replace('"ops"', '"sales"'))
        assert (await typed(tmp_path, "apply", "--yes"))[0] == 0
        (tmp_path / "armed").touch()
        status, refusal = await bus.ask("/rollback", {})
        for found in await until(read_statuses, pause=0.2):
            assert found["hash"] == before["hash"] and "it was rolled back" in json.dumps(found)
        assert status == 503 and "The others have made the change" in refusal["title"]
        assert bus.stop() == 0
