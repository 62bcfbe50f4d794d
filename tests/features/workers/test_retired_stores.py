"""The store of a removed worker is kept while it holds anything, then it is archived (R28)."""

import os
from pathlib import Path

import pytest
from support.bus_process import ESB, BusProcess
from support.encryption import encrypting
from support.store_builders import NOW, accept, opened, settle
from support.waiting import until

from esb.admin.store.data_folder import worker_folder
from esb.engine.store.sqlite.locations import find_stores
from esb.features.workers.retired_stores import count_contents, retire_empty_stores
from esb.features.workers.store_assignment import copy_source_positions
from esb.features.workers.worker_group import WorkerGroup

DAY = 86_400.0


async def test_a_store_without_a_worker_is_kept_while_it_has_deliveries_keys_or_journeys_r28(tmp_path: Path) -> None:
    folder = worker_folder(tmp_path, 2)
    async with opened(folder) as store:
        assert not count_contents(folder, NOW)
        stored = await accept(store, "erp", "shop", key="k")
        assert str(count_contents(folder, NOW)).startswith("2 waiting deliveries, 0 held items, 1 idempotency")
        await settle(store, stored.deliveries[0])
        await settle(store, stored.deliveries[1], "dead")
        found = count_contents(folder, NOW)
        assert (found.waiting, found.held, found.keys, found.journeys) == (0, 1, 1, 1)
        assert count_contents(folder, NOW + 400 * DAY).keys == 0
        assert count_contents(folder, NOW + 400 * DAY), "a dead letter waits for a person for ever"
    assert retire_empty_stores(tmp_path, 1, NOW) == [2]
    assert find_stores(tmp_path) == {2: folder}


async def test_an_empty_store_is_archived_with_its_accounts_r28(tmp_path: Path) -> None:
    for folder in (tmp_path, worker_folder(tmp_path, 1), worker_folder(tmp_path, 2)):
        async with opened(folder):
            pass
    assert retire_empty_stores(tmp_path, 1, NOW) == []
    assert find_stores(tmp_path) == {1: worker_folder(tmp_path, 1)}
    assert {
        path.name.partition("-")[0] for path in (tmp_path / "retired").glob("*/") if (path / "esb.db").exists()
    } == {
        "0",
        "2",
    }


async def test_workers_know_the_position_of_a_source_from_before_there_were_workers_r28(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await store.write(
            lambda transaction: transaction.db.execute("INSERT INTO cursor (source, value) VALUES ('timer', x'07')")
        )
    copy_source_positions(tmp_path, 2)
    crew = WorkerGroup(2, 2, tmp_path)
    assert crew.read_checkpoint("timer") == b"\x07"
    crew.save_checkpoint("timer", b"\x08")
    copy_source_positions(tmp_path, 2)
    assert crew.read_checkpoint("timer") == b"\x08"


def test_a_position_is_on_disk_before_it_replaces_the_last_one(tmp_path: Path, monkeypatch) -> None:
    copy_source_positions(tmp_path, 2)
    crew = WorkerGroup(2, 2, tmp_path)
    crew.save_checkpoint("timer", b"old")
    synced = []

    def record(descriptor: int) -> None:
        synced.append((os.pread(descriptor, 9, 0), crew.read_checkpoint("timer")))

    monkeypatch.setattr(os, "fsync", record)
    crew.save_checkpoint("timer", b"new")
    assert synced == [(b"new", b"old")]


ONE_ROUTE = """
esb = 2
defaults = { owner = "tests@example.org" }
target.out = { file = "out" }
route.orders = { from = { file = "in" }, to = ["out"] }
"""


@pytest.mark.slow
async def test_a_worker_whose_empty_store_was_archived_is_no_missing_node(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(encrypting(ONE_ROUTE, tmp_path))
    (tmp_path / "in").mkdir()
    node = {"ESB_NODE": "box"}

    async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"], node).running() as two:
        await until(lambda: "node box/2 is up" in two.log.read_text())
        assert two.stop() == 0

    async with BusProcess(tmp_path, env=node).running() as one:
        assert "is empty and was moved" in one.log.read_text()
        _, response = await one.ask("/nodes")
        assert [item["name"] for item in response["nodes"]] == ["box/1"]
        assert one.stop() == 0
