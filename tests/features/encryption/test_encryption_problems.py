"""The status says when the secret of `[bus] encrypt` is not the one that the store has."""

import asyncio
import tempfile
from pathlib import Path

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of, encrypting
from support.order_bus import command, open_bus
from support.waiting import record_calls, until

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import list_problems, read_readiness
from esb.engine.store.reader import Readers
from esb.features.encryption import key_watcher
from esb.features.encryption.conversion import Conversion
from esb.features.encryption.status import encryption_problems
from esb.testing.harness import Harness

OLD_ID, NEW_ID = cipher_of(OLD_KEY).key_id, cipher_of(NEW_KEY).key_id
WAIT = "wait until the bus has taken it"


async def reasons(bus: Harness) -> str:
    control = create_control_bus(bus.bus)
    assert not any("encryption" in item["component"] for item in (await read_readiness(control, {}))["problems"])
    return "\n".join(item["reason"] for item in await list_problems(control) if "encryption" in item["component"])


async def test_a_changed_secret_is_a_problem_until_the_store_has_its_key(tmp_path: Path) -> None:
    rotation = f"the key {NEW_ID} is not in use yet: {WAIT}, and keep the key {OLD_ID} until"
    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        assert await reasons(bus) == ""
        for keys, words in (
            ([NEW_KEY], f"the next start will fail: the store needs the key {OLD_ID}"),
            (["short"], "the next start will fail: secret"),
            ([OLD_KEY, NEW_KEY], f"the key {NEW_ID} is not in use yet: {WAIT}"),
            ([NEW_KEY, OLD_KEY], rotation),
        ):
            encrypting("", tmp_path, *keys)
            assert (await reasons(bus)).startswith(words)
    assert rotation.replace(WAIT, "start the bus") in " ".join((await command(tmp_path, "status")).split())


async def test_temporary_files_in_the_data_folder_are_a_problem(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "var"))
        assert "Set TMPDIR to another" in await reasons(bus)


async def test_a_status_that_is_asked_for_while_the_key_changes_shows_the_conversion(tmp_path: Path) -> None:
    """Without the problem an operator removes the old key."""
    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        store, control = bus.bus.store, create_control_bus(bus.bus)
        encrypting("", tmp_path, NEW_KEY, OLD_KEY)
        with record_calls(Readers, "paused") as pauses:
            changing = asyncio.create_task(key_watcher.use_keys(store, cipher_of(NEW_KEY, OLD_KEY).keys))
            await until(lambda: pauses.begun, pause=0)
        assert not Conversion(store).is_pending
        problems = await encryption_problems(control)
        await changing
        assert f"Keep the key {OLD_ID}" in "".join(item["reason"] for item in problems)
