"""A running bus takes the keys of a changed secret."""

from pathlib import Path
from typing import Any

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of, encrypting, is_converted
from support.order_bus import SENT, delivery_of, open_bus, send
from support.waiting import record_calls, until

from esb.engine.store.encryption.key_records import read_keys
from esb.engine.store.reader import Readers
from esb.errors import StoreError, StoreFull
from esb.features.encryption import key_watcher
from esb.features.encryption.conversion import Conversion
from esb.features.encryption.key_watcher import CHECK_INTERVAL_S, HEALTH_COMPONENT, SETTLE_S, KeyWatcher
from esb.testing.harness import Harness

THIRD_KEY = "the-third-key-of-the-tests-000000"


async def keys_after(bus: Harness, seconds: float) -> list[str]:
    """The keys of the store after its next check, which comes this much later."""
    await bus.settled()
    with record_calls(KeyWatcher, "_check") as checks:
        bus.clock.advance(seconds)
        await until(lambda: checks.ended)
    return [key.material.decode() for key in bus.bus.store.cipher.keys.all]


@pytest.mark.slow
async def test_a_new_key_opens_at_once_seals_later_and_replaces_the_old_one(tmp_path: Path) -> None:
    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        uids = [await send(bus)]
        encrypting("", tmp_path, NEW_KEY, OLD_KEY)
        assert await keys_after(bus, CHECK_INTERVAL_S) == [OLD_KEY, NEW_KEY]
        assert await keys_after(bus, CHECK_INTERVAL_S) == [OLD_KEY, NEW_KEY]
        assert await keys_after(bus, SETTLE_S) == [NEW_KEY, OLD_KEY]
        uids.append(await send(bus))
        await until(lambda: not bus.bus.store.keys.earlier)
        encrypting("", tmp_path, NEW_KEY)
        await keys_after(bus, CHECK_INTERVAL_S)
        assert await keys_after(bus, SETTLE_S) == [NEW_KEY]
    async with open_bus(tmp_path, keys=NEW_KEY) as bus:
        for uid in uids:
            assert SENT in str(await delivery_of(bus, uid))


@pytest.mark.slow
@pytest.mark.parametrize("keys", [[NEW_KEY], ["short", OLD_KEY], [" "]], ids=["needed key missing", "short", "empty"])
async def test_a_secret_that_cannot_be_used_changes_nothing_and_is_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, keys: list[str]
) -> None:
    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        await send(bus)
        encrypting("", tmp_path, *keys)
        assert [await keys_after(bus, SETTLE_S) for _ in range(3)] == [[OLD_KEY]] * 3
    assert caplog.text.count("the next start will fail") == 1


async def test_a_key_that_is_corrected_in_time_never_seals(tmp_path: Path) -> None:
    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        await send(bus)
        for key in (THIRD_KEY, NEW_KEY):
            encrypting("", tmp_path, key, OLD_KEY)
            assert (await keys_after(bus, SETTLE_S))[0] == OLD_KEY
        assert await keys_after(bus, SETTLE_S) == [NEW_KEY, OLD_KEY]


@pytest.mark.slow
async def test_a_second_rotation_starts_the_conversion_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    check_rows, reached = Conversion._check_rows, []

    async def held(self: Conversion) -> None:
        reached.append(self._store.keys.current)
        await until(lambda: bus.bus.store.cipher.key_id == cipher_of(THIRD_KEY).key_id)
        await check_rows(self)

    monkeypatch.setattr(Conversion, "_check_rows", held)
    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        uid = await send(bus)
        for keys in ([NEW_KEY, OLD_KEY], [THIRD_KEY, NEW_KEY, OLD_KEY]):
            encrypting("", tmp_path, *keys)
            await keys_after(bus, SETTLE_S)
            assert await keys_after(bus, SETTLE_S) == keys
            await until(lambda keys=keys: cipher_of(*keys).key_id in reached)
        await until(lambda: not bus.bus.store.keys.earlier)
    async with open_bus(tmp_path, keys=THIRD_KEY) as bus:
        assert SENT in str(await delivery_of(bus, uid))


async def test_a_change_that_fails_is_shown_and_tried_again(tmp_path: Path) -> None:
    async def full(*_: object) -> None:
        raise StoreFull("the disk is full")

    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        await send(bus)
        encrypting("", tmp_path, NEW_KEY, OLD_KEY)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(key_watcher, "use_keys", full)
            await keys_after(bus, SETTLE_S)
            await keys_after(bus, SETTLE_S)
        assert "the disk is full" in bus.bus.services.healths[HEALTH_COMPONENT].reason
        await keys_after(bus, SETTLE_S)
        assert await keys_after(bus, SETTLE_S) == [NEW_KEY, OLD_KEY]
        assert bus.bus.services.healths[HEALTH_COMPONENT].state == "up"


@pytest.mark.slow
async def test_a_change_whose_result_cannot_be_read_is_shown_until_it_is_converted(tmp_path: Path) -> None:
    read = Readers.read

    async def failing(self: Readers, query: Any, *arguments: Any, **named: Any) -> Any:
        if query is read_keys:
            raise StoreError("the file cannot be read")
        return await read(self, query, *arguments, **named)

    async with open_bus(tmp_path, keys=OLD_KEY) as bus:
        await send(bus)
        encrypting("", tmp_path, NEW_KEY, OLD_KEY)
        await keys_after(bus, SETTLE_S)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Readers, "read", failing)
            assert await keys_after(bus, SETTLE_S) == [NEW_KEY, OLD_KEY]
        await keys_after(bus, CHECK_INTERVAL_S)
        assert "cannot be read" in bus.bus.services.healths[HEALTH_COMPONENT].reason
        await keys_after(bus, SETTLE_S)
        await until(lambda: is_converted(tmp_path / "var"))
        assert bus.bus.services.healths[HEALTH_COMPONENT].state == "up"


async def test_the_problem_of_a_file_ends_when_its_key_is_added(tmp_path: Path) -> None:
    file = tmp_path / "var" / "leases" / "source.checkpoint"
    file.parent.mkdir(parents=True)
    file.write_bytes(cipher_of(OLD_KEY).seal(b"position"))
    async with open_bus(tmp_path, keys=NEW_KEY) as bus:
        healths = bus.bus.services.healths
        await until(lambda: "encryption.files" in healths and healths["encryption.files"].state == "degraded")
        encrypting("", tmp_path, NEW_KEY, OLD_KEY)
        await keys_after(bus, SETTLE_S)
        await keys_after(bus, SETTLE_S)
        await until(lambda: healths["encryption.files"].state == "up")
    assert cipher_of(NEW_KEY).open(file.read_bytes()) == b"position"
