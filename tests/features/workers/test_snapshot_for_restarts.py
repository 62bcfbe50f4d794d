"""A worker that dies in the middle of a change restarts with the configuration of the others."""

import json

import pytest

from esb.config.locations import write_files
from esb.features.workers import workers_api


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
