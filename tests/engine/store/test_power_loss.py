"""A power cut loses no acknowledged message, although any write that no fdatasync has covered may be missing.

One run under strace gives every write, every sync and every 202 in order; the files are then made again as a power cut
could have left them at many moments, and opened.
"""

import random
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.encryption import OLD_KEY, cipher_of, encrypting
from support.faulty_bus import OUT, drained, make, post, running, under_strace

from esb.clock import SystemClock
from esb.engine.store.opening import open_store
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.engine.store.sqlite.open_checks import DATABASE_NAME

pytestmark = pytest.mark.slow

ORDERS = """
[route.orders]
from = { http = "POST /orders" }
do = [{ read = "json" }]
to = ["out"]
"""
CALLS = "pwrite64,ftruncate,fsync,fdatasync,write,writev,sendto,sendmsg"

Write = tuple[int, bytes]


class Disk:
    """The store's files: what is certainly on disk, and what was written since and may be."""

    def __init__(self, folder: Path) -> None:
        self.safe = {
            path.name: path.read_bytes() for path in folder.glob(f"{DATABASE_NAME}*") if not path.name.endswith("-shm")
        }
        self.loose: dict[str, list[Write]] = {}

    def write(self, name: str, at: int, data: bytes) -> None:
        self.loose.setdefault(name, []).append((at, data))

    def cut(self, name: str, size: int) -> None:
        self.loose.setdefault(name, []).append((size, b""))

    def sync(self, name: str, count: int) -> None:
        """The first `count` of the loose writes are on disk."""
        loose = self.loose.get(name, [])
        self.safe[name] = _with(self.safe.get(name, b""), loose[:count])
        self.loose[name] = loose[count:]

    def after_a_cut(self, chance: random.Random) -> dict[str, bytes]:
        """The files as a power cut may leave them now: some of what is loose is there, in no order."""
        share = chance.choice([0.0, 0.5, 0.9])
        return {
            name: _with(
                self.safe.get(name, b""), [item for item in self.loose.get(name, []) if chance.random() < share]
            )
            for name in {*self.safe, *self.loose}
        }


def _with(content: bytes, writes: list[Write]) -> bytes:
    made = bytearray(content)
    for at, data in writes:
        if not data:
            del made[at:]
            continue
        made.extend(b"\0" * (at - len(made)))
        made[at : at + len(data)] = data
    return bytes(made)


def moments(log: Path, disk: Disk) -> Iterator[str | None]:
    """Goes through a run: after each event, the id of the message that was acknowledged by it, else None."""
    syncing: dict[str, tuple[str, int]] = {}
    store = rf"\d+<[^>]*/var/({re.escape(DATABASE_NAME)}[^>]*)>"
    for line in log.read_text(errors="replace").splitlines():
        pid, _, call = re.sub(r"<((?:\\x..)+)>", _path, line).partition(" ")
        if found := re.match(rf'\s*pwrite64\({store}, "([^"]*)", \d+, (\d+)', call):
            disk.write(found[1], int(found[3]), _bytes(found[2]))
        elif found := re.match(rf"\s*ftruncate\({store}, (\d+)", call):
            disk.cut(found[1], int(found[2]))
        elif found := re.match(rf"\s*f(?:data)?sync\({store}", call):
            syncing[pid] = (found[1], len(disk.loose.get(found[1], [])))
            if call.endswith("= 0"):
                disk.sync(*syncing.pop(pid))
        elif re.search(r"f(data)?sync resumed.*= 0", call) and pid in syncing:
            disk.sync(*syncing.pop(pid))
        elif ACCEPTED in call:
            yield re.findall(rb'"id": ?"([^"]+)"', _bytes(call))[0].decode()
            continue
        else:
            continue
        yield None


ACCEPTED = "".join(f"\\x{byte:02x}" for byte in b"202 Accepted")


def _bytes(text: str) -> bytes:
    return bytes.fromhex("".join(re.findall(r"\\x([0-9a-f]{2})", text)))


def _path(found: re.Match[str]) -> str:
    return f"<{_bytes(found[1]).decode()}>"


async def traced(folder: Path, messages: int, *, is_encrypted: bool) -> tuple[Disk, Path]:
    """A store that already exists, as a clean stop left it; then a run of a few messages, and the log of it."""
    port, file = make(folder, OUT + ORDERS), folder / "routes.toml"
    if is_encrypted:
        file.write_text(encrypting(file.read_text(), folder))
    running_bus = BusProcess(folder)
    async with running(running_bus, port):
        assert running_bus.stop() == 0
    disk = Disk(folder / "var")
    log = folder / "strace.log"
    running_bus = BusProcess(folder, under_strace(folder, "-y", "-xx", "-s", "70000", "-e", f"trace={CALLS}"))
    async with running(running_bus, port):
        for number in range(messages):
            assert await post(port, b'{"n": %d}' % number) == 202
        await drained(running_bus)
        running_bus.kill()
    return disk, log


@pytest.mark.strace
@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "encrypted"])
@pytest.mark.parametrize(("messages", "cuts"), [(8, 15), pytest.param(16, 30, marks=pytest.mark.soak)])
async def test_a_power_cut_at_any_moment_loses_nothing_that_was_acknowledged(
    tmp_path: Path, is_encrypted: bool, messages: int, cuts: int
) -> None:
    disk, log = await traced(tmp_path, messages, is_encrypted=is_encrypted)
    cipher = cipher_of(OLD_KEY) if is_encrypted else None
    chance = random.Random(13)
    acknowledged: list[str] = []
    pictures: list[tuple[list[str], dict[str, bytes]]] = []
    for uid in moments(log, disk):
        if uid is not None:
            acknowledged.append(uid)
        if acknowledged:
            pictures.append(([*acknowledged], disk.after_a_cut(chance)))
    assert len(acknowledged) == messages
    assert len(pictures) > 5 * messages, "the writes of the store are seen"
    assert any(b'{"n": ' in content for _, files in pictures for content in files.values()) != is_encrypted
    for number, (known, files) in enumerate(chance.sample(pictures, cuts)):
        folder = tmp_path / f"cut-{number}"
        folder.mkdir()
        for name, content in files.items():
            (folder / name).write_bytes(content)
        async with open_store(folder, clock=SystemClock(), durable=False, cipher=cipher) as store:
            assert (await store.query(check_accounting_now)).balanced
            for uid in known:
                assert await store.read(message_state, uid) is not None, f"{uid} was acknowledged before the cut"
        with closing(sqlite3.connect(folder / DATABASE_NAME)) as db:
            assert db.execute("PRAGMA integrity_check").fetchone()[0] == "ok"


def test_the_check_sees_a_commit_that_was_not_synced(tmp_path: Path) -> None:
    disk = Disk(tmp_path)
    disk.write(DATABASE_NAME, 0, b"synced")
    disk.sync(DATABASE_NAME, 1)
    disk.write(DATABASE_NAME, 6, b" or not")
    left = {disk.after_a_cut(random.Random(seed))[DATABASE_NAME] for seed in range(20)}
    assert left == {b"synced", b"synced or not"}
