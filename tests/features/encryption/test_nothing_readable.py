"""With `[bus] encrypt` no file of the data folder or of a backup has a value of a message."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from support import held_items
from support.encryption import NEW_KEY, OLD_KEY, encrypting, is_converted
from support.marked_bus import marked, marked_bus
from support.marked_files import flows_bus, marks_in_files, plant_flows, whole_marks
from support.ports import free_port
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.admin.store import message_queries
from esb.admin.store.backup import restore
from esb.admin.store.dead_letter_queries import Selection
from esb.auth.oauth2 import GrantFile, TokenGrant
from esb.config.sealed_files import TOKENS_FOLDER
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.reader import open_reader
from esb.errors import StoreError
from esb.features.workers.retired_stores import retire_store
from esb.features.workers.worker_group import WorkerGroup
from esb.testing.harness import Harness

pytestmark = pytest.mark.slow

STATES = "SELECT state FROM message UNION SELECT state FROM delivery"


def with_keys(folder: Path, *keys: str) -> Callable[[str], str]:
    return lambda config: encrypting(config, folder, *keys)


async def readable(bus: Harness, backup: Path) -> dict[str, set[str]]:
    """The marks in the data folder of the running bus, and in a new backup."""
    await create_control_bus(bus.bus).access.copy_to(backup)
    return marks_in_files(bus.bus.store.folder) | marks_in_files(backup)


async def shown(bus: Harness) -> dict[str, object]:
    """Each message with its body, in which nothing is hidden."""
    control, messages = create_control_bus(bus.bus), await bus.bus.store.query(message_queries.messages, limit=1000)
    request = {"body": "1", "unmask": "to compare"}
    return {item.uid: (await show_message(control, {"id": item.uid, **request}))["body"] for item in messages}


async def test_no_file_has_a_value_that_went_through_any_pattern_or_outcome(tmp_path: Path) -> None:
    async with flows_bus(tmp_path, with_keys(tmp_path)) as bus:
        await plant_flows(bus)
        states = {state for (state,) in await bus.bus.store.read(lambda db: db.execute(STATES).fetchall())}
        assert {"done", "due", "dead", "parked", "quarantined", "gathered", "split", "superseded"} <= states
        assert all(whole_marks(b"".join(bus.targets[name].bodies)) for name in ("north", "south", "queue", "lists"))
        await bus.bus.pauses.pause("target", "north", marked("pause"))
        await held_items.release(bus.bus.store, "dead", Selection(), OperatorAction(what="release", why=marked("why")))
        await bus.advance(1)
        assert await readable(bus, tmp_path / "backup") == {}
    assert marks_in_files(tmp_path / "var") == {}
    assert list((tmp_path / "backup" / "bodies").iterdir())


async def test_no_file_has_a_value_of_any_format_or_source(tmp_path: Path) -> None:
    async with marked_bus(tmp_path, free_port(), with_keys(tmp_path)) as (bus, _):
        assert await readable(bus, tmp_path / "backup") == {}


async def test_a_plain_data_folder_is_converted_and_rotated_with_all_its_files(tmp_path: Path) -> None:
    data, workers = tmp_path / "var", WorkerGroup(1, 2, tmp_path / "var")
    tokens = GrantFile(data / TOKENS_FOLDER, "configured")
    async with flows_bus(tmp_path) as bus:
        await plant_flows(bus)
        workers.save_checkpoint("source", marked("position").encode())
        (data / "leases" / f"{'0' * 32}.{'1' * 32}").write_text(marked("unfinished"))
        async with tokens.locked():
            await tokens.save(TokenGrant(marked("token")))
        before, places = await shown(bus), {name.split("/")[0] for name in marks_in_files(data)}
    assert {"bodies", "leases", "tokens", "esb.db: body.data"} <= places
    for keys in ([OLD_KEY], [NEW_KEY, OLD_KEY], [NEW_KEY]):
        async with flows_bus(tmp_path, with_keys(tmp_path, *keys)) as bus:
            await until(partial(is_converted, data))
            assert await readable(bus, tmp_path / f"backup-{'-'.join(keys)}") == {}
            assert (await shown(bus)).items() >= before.items()
            assert workers.read_checkpoint("source") == marked("position").encode()
            async with tokens.locked() as grant:
                assert grant.refresh_token == marked("token")
    await asyncio.to_thread(restore, tmp_path / f"backup-{NEW_KEY}", tmp_path / "restored" / "var", 1.0)
    async with flows_bus(tmp_path / "restored", with_keys(tmp_path / "restored", NEW_KEY)) as bus:
        assert (await shown(bus)).items() >= before.items()


async def test_the_store_of_a_removed_worker_is_converted_too(tmp_path: Path) -> None:
    async with flows_bus(tmp_path) as bus:
        await bus.send("news", f'{{"id": "{marked("old")}", "scan": "{"x" * 70_000}"}}')
        await bus.settled()
    retired = retire_store(tmp_path / "var", 0, 1.0)
    assert marks_in_files(retired)
    for keys in ([OLD_KEY], [NEW_KEY, OLD_KEY], [NEW_KEY]):
        async with flows_bus(tmp_path, with_keys(tmp_path, *keys)):
            await until(lambda: is_converted(tmp_path / "var") and is_converted(retired))
            assert marks_in_files(tmp_path / "var") == {}
            with open_reader(retired) as reader:
                assert len(reader.query(message_queries.messages, route="news")) == 1


async def test_a_position_is_written_encrypted_and_is_an_error_without_its_key(tmp_path: Path) -> None:
    async with flows_bus(tmp_path, with_keys(tmp_path)):
        workers = WorkerGroup(1, 2, tmp_path / "var")
        workers.save_checkpoint("source", marked("position").encode())
    assert marks_in_files(tmp_path / "var" / "leases") == {}
    encrypting("", tmp_path, NEW_KEY)
    with pytest.raises(StoreError) as refused:
        workers.read_checkpoint("source")
    assert refused.value.code == "S671"
