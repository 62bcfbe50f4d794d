"""No delivery is sent without its record in the journal of the work in progress, whatever others do (R15, R16)."""

import asyncio
import errno
import os
import shutil
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.faulty_bus import small_disk
from support.full_disk import fill
from support.store_builders import opened

from esb.config.loader import load
from esb.engine.store.sqlite.inflight_journal import SLOTS, InflightJournal, decode_row
from esb.errors import StoreError, StoreFull
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.careful]
unknown = {{ as = "park" }}
[target.bank]
memory = "bank"
retry = "careful"
{bank}
[target.spare]
memory = "spare"
[route.payments]
from = {{ memory = "payments" }}
to = ["{to}"]
"""
ALONE = CONFIG.format(bank="", to="bank")
IN_GROUP = CONFIG.format(bank='[target.banks]\nany_of = ["bank", "spare"]', to="banks")
IN_BATCH = CONFIG.format(bank="batch = { count = 1 }", to="bank")


@asynccontextmanager
async def start(folder: Path, text: str) -> AsyncIterator[Harness]:
    registry = load_plugins()
    async with open_config_harness(load(write_config(folder, text, {}), registry), registry, folder) as bus:
        yield bus


def take_slots(journal: InflightJournal, count: int = SLOTS) -> list[int]:
    """As targets do that wait for a stalled broker."""
    return journal.enter_deliveries(range(10**6, 10**6 + count))


def forbid_growth(patch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))

    patch.setattr(os, "posix_fallocate", refuse)


async def deliveries(bus: Harness, columns: str) -> list[Any]:
    return await bus.bus.store.query(lambda db: db.execute(f"SELECT {columns} FROM delivery").fetchall())


async def crash_during_payment(folder: Path, text: str) -> Path:
    """Returns the folder as a kill leaves it while others have all first slots, and the bank has the payment."""
    async with start(folder / "killed", text) as bus:
        take_slots(bus.bus.store.inflight)
        bus.targets["bank"].on_delivered = lambda: asyncio.to_thread(
            shutil.copytree, folder / "killed", folder / "left", ignore=shutil.ignore_patterns("home")
        )
        await bus.send("payments", "{}")
        await bus.settled()
    return folder / "left"


@pytest.mark.parametrize("text", [ALONE, IN_BATCH], ids=["alone", "in a batch"])
async def test_a_payment_is_parked_after_a_crash_while_other_targets_had_all_slots(tmp_path: Path, text: str) -> None:
    async with start(await crash_during_payment(tmp_path, text), text) as bus:
        await bus.settled()
        assert await deliveries(bus, "state, maybe_sent") == [("parked", 1)]
        assert bus.targets["bank"].received == []


async def test_the_member_of_a_group_is_known_after_a_crash_while_other_targets_had_all_slots(tmp_path: Path) -> None:
    reversed_group = IN_GROUP.replace('["bank", "spare"]', '["spare", "bank"]')
    async with start(await crash_during_payment(tmp_path, IN_GROUP), reversed_group) as bus:
        await bus.settled()
        assert (bus.targets["bank"].bodies, bus.targets["spare"].bodies) == ([b"{}"], [])


@pytest.mark.parametrize(
    ("text", "free", "crashes"),
    [(ALONE, 0, 0), (IN_BATCH, 0, 0), (IN_GROUP, 1, 0), (ALONE.replace('retry = "careful"', ""), 1, 2)],
    ids=["alone", "in a batch", "at a member", "as a suspect"],
)
@pytest.mark.soak(ci_step=4)
async def test_a_delivery_waits_while_the_journal_cannot_grow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, free: int, crashes: int
) -> None:
    async with start(tmp_path, text) as bus:
        store, target = bus.bus.store, "banks" if text == IN_GROUP else "bank"
        await bus.bus.pauses.pause("target", target, "test")
        await bus.send("payments", "{}")
        await store.write(lambda transaction: transaction.db.execute("UPDATE delivery SET crashes = ?", (crashes,)))
    async with start(tmp_path, text) as bus:
        take_slots(bus.bus.store.inflight, SLOTS - free)
        with monkeypatch.context() as patch:
            forbid_growth(patch)
            await bus.bus.pauses.resume("target", target)
            await bus.settled()
        [(state, attempts, maybe_sent, reason)] = await deliveries(bus, "state, attempts, maybe_sent, error")
        assert (state, attempts, maybe_sent, bus.targets["bank"].received) == ("due", 0, 0, [])
        assert "cannot record more work in progress" in reason
        await bus.advance(60)
        assert len(bus.targets["bank"].received + bus.targets["spare"].received) == 1


async def test_a_message_is_refused_while_its_planning_cannot_be_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with start(tmp_path, ALONE) as bus:
        take_slots(bus.bus.store.inflight)
        forbid_growth(monkeypatch)
        with pytest.raises(StoreError, match="cannot record more work in progress"):
            await bus.send("payments", "{}")


async def test_on_a_full_disk_the_journal_grows_into_the_reserve_and_then_refuses(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", "8m"):
        async with opened(tmp_path / "disk/var", reserve=1_000_000) as store:
            fill(tmp_path / "disk/ballast")
            take_slots(store.inflight, SLOTS + 1)
            assert store.inflight.is_inflight("delivery", 10**6 + SLOTS)
            with pytest.raises(StoreFull):
                store.inflight.enter_deliveries(range(1, 10 * SLOTS))
            assert not store.inflight.is_inflight("delivery", 1)
            (tmp_path / "disk/ballast").unlink()


def test_the_journal_of_an_earlier_release_is_read_and_a_grown_one_gets_that_size_again(tmp_path: Path) -> None:
    file = tmp_path / "inflight"
    file.write_bytes(struct.pack("<8sqq8x", b"esbring1", 3, 7) + bytes(32 * 8191) + struct.pack("<B7xQ16x", 1, 7))
    journal = InflightJournal(file)
    assert (journal.committed, [decode_row(mark) for _, mark in journal.left_over]) == ((3, 7), [7])
    journal.reset()
    take_slots(journal, SLOTS + 1)
    journal.close()
    os.truncate(file, file.stat().st_size + 4100)  # a full disk has interrupted its growth
    journal = InflightJournal(file)
    assert len(journal.left_over) == SLOTS + 1
    journal.reset()
    journal.close()
    assert file.read_bytes() == struct.pack("<8sqq8x", b"esbring1", 3, 7) + bytes(32 * 8192)
