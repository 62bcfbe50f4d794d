"""The cost of a poll that finds nothing, in calls. No time is measured."""

import asyncio
import threading
from pathlib import Path
from unittest.mock import patch

import pytest
from esb_plugins.adapters.file.empty_folder import EmptyFolder, SharedChecks
from esb_plugins.adapters.file.source import FileSource
from support.file_bus import file_bus, ten_polls
from support.plugin_context import FakeServices, make_context
from support.waiting import until

from esb.clock import VirtualClock
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.ingress import source_runner
from esb.engine.mounts.mount_table import MountTable
from esb.engine.store.staged import unreturned_rows
from esb.plugin.context import Context

CONFIG = """
esb = 2
[defaults]
owner = "a@example.org"
[target.out]
file = "out"
[route.files]
from = { file = "drop", every = "5ms" }
to = ["out"]
"""


def spy(owner: object, name: str):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


async def test_an_empty_folder_takes_one_call_in_a_thread_for_each_poll(tmp_path: Path) -> None:
    async with file_bus(tmp_path, CONFIG):
        await ten_polls()
        with (
            spy(FileSource, "_report_problems") as polls,
            spy(Context, "thread") as threads,
            spy(MountTable, "find_entrance") as mount_searches,
            spy(unreturned_rows, "find_file") as queries,
            spy(source_runner, "sources_of") as config_walks,
        ):
            await ten_polls()
    assert threads.call_count <= polls.call_count + 1
    assert mount_searches.call_count == queries.call_count == config_walks.call_count == 0


async def test_the_maintenance_does_not_read_the_store_for_a_target_without_deliveries(tmp_path: Path) -> None:
    async with file_bus(tmp_path, CONFIG) as bus:
        await ten_polls()
        with spy(PrefetchWindow, "refresh") as reads:
            await bus.maintenance.run_once()
    assert not reads.called


@pytest.mark.parametrize("name", ["a.csv", "former folder.csv", "work/left", "link.csv"])
async def test_the_first_poll_after_a_file_has_come_is_a_full_one(tmp_path: Path, name: str) -> None:
    for folder in ("work", "former folder.csv"):
        (tmp_path / folder).mkdir()
    (tmp_path / "other.xml").touch()
    empty = EmptyFolder(tmp_path, "*.csv", make_context(FakeServices(), clock=VirtualClock()), SharedChecks())
    empty.note_empty()
    assert await empty.is_still_empty()
    (tmp_path / "former folder.csv").rmdir()
    if name == "link.csv":
        (tmp_path / name).symlink_to("nowhere")
    else:
        (tmp_path / name).touch()
    assert not await empty.is_still_empty()


async def test_a_folder_that_hangs_in_a_shared_call_holds_up_no_other() -> None:
    checks = SharedChecks()
    share_is_back = threading.Event()
    try:
        assert await asyncio.gather(checks.run(share_is_back.wait), checks.run(lambda: True)) == [None, None]
        assert await checks.run(lambda: True) is None
    finally:
        share_is_back.set()
    await until(lambda: checks.run(lambda: True))
