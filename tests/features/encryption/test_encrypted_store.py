"""Commands and workers on an encrypted store: they work with its key, and say so when it is missing."""

import asyncio
import subprocess
from pathlib import Path

import pytest
from support import forked
from support.command_bus import CommandBus
from support.encryption import NEW_KEY, OLD_KEY, cipher_of, encrypting, is_converted
from support.store_builders import opened
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "shop"
[target.out]
file = "out"
paused = "until Monday"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
keys = { order = "{body.order}" }
to = ["out"]
"""
OLD_ID, NEW_ID = cipher_of(OLD_KEY).key_id, cipher_of(NEW_KEY).key_id


def with_keys(folder: Path, *keys: str) -> CommandBus:
    return CommandBus(folder, encrypting(CONFIG, folder, *keys) if keys else CONFIG)


def read_files(folder: Path) -> dict[Path, bytes]:
    """A reader makes an empty -wal file and its index."""
    files = (path for path in folder.rglob("*") if path.is_file() and not path.name.endswith("-shm"))
    return {path: content for path in files if (content := path.read_bytes())}


def refusal(bus: CommandBus, *words: str) -> tuple[int, str]:
    """The exit code and the output in one line. `esb run` changes its process, and so gets its own."""
    if words[0] == "run":
        done = subprocess.run(
            [*forked.esb(), *words], cwd=bus.folder, capture_output=True, text=True, timeout=90, check=False
        )
        return done.returncode, " ".join(done.stderr.split())
    result = bus.call(*words)
    return result.exit_code, " ".join(result.output.split())


def test_commands_read_a_stopped_store_with_its_key_and_change_nothing_without(tmp_path: Path) -> None:
    bus, backup = with_keys(tmp_path, OLD_KEY), str(tmp_path / "backup")
    with bus.running():
        uid = bus.accepted("orders", '{"order": "A-4711"}')
    assert uid in bus.call("trace", "A-4711").output
    assert [bus.call(*words).exit_code for words in (("plan",), ("backup", backup))] == [0, 0]
    commands = [
        ("run",), ("run", "--workers", "2"), ("status",), ("trace", "A-4711"), ("plan",),
        ("subject", "find", "order=A-4711"),
        ("audit", "verify"), ("backup", f"{backup}2"), ("restore", backup),
    ]  # fmt: skip
    for keys, words in (((), "[bus] encrypt is not set"), ((NEW_KEY,), f"has only {NEW_ID}")):
        bus = with_keys(tmp_path, *keys)
        before = read_files(tmp_path)
        for command in commands:
            code, text = refusal(bus, *command)
            assert code == 3, (command, text)
            assert all(part in text for part in ("S650", f"is encrypted with the key {OLD_ID}", words)), (command, text)
            if command[0] == "backup":  # each failed backup is recorded for the status
                record = tmp_path / "var" / "backup-failure"
                assert record.read_text().startswith("S650")
                record.unlink()
            assert read_files(tmp_path) == before, command
    (tmp_path / "store.key").unlink()
    for command in (("run",), ("status",), ("plan",), ("restore", backup)):
        code, text = refusal(bus, *command)
        assert (code in (2, 3), "store.key cannot be read" in text) == (True, True), (command, text)


def test_workers_convert_their_stores_and_the_status_shows_the_progress(tmp_path: Path) -> None:
    bus = with_keys(tmp_path)
    with bus.running("--workers", "2"):
        uid = bus.accepted("orders", '{"order": "A-4711"}')
    bus = with_keys(tmp_path, OLD_KEY)

    async def begin() -> None:
        async with opened(tmp_path / "var" / "workers" / "1", cipher=cipher_of(OLD_KEY)):
            pass

    asyncio.run(begin())
    assert f"converting to the key {OLD_ID}: 0%" in bus.call("status").output
    with bus.running("--workers", "2"):
        block_until(lambda: is_converted(tmp_path / "var"))
        block_until(lambda: not any("encryption" in item["component"] for item in bus.json("status")["problems"]))
        assert uid in bus.call("trace", "A-4711").output
    assert [path for path, content in read_files(tmp_path / "var").items() if b"A-4711" in content] == []


def test_running_workers_take_a_new_key_and_accept_all_the_while(tmp_path: Path) -> None:
    bus, uids = with_keys(tmp_path, OLD_KEY), []

    def is_rotated() -> bool:
        uids.append(bus.accepted("orders", f'{{"order": "A-{len(uids)}"}}'))
        return not any("encryption" in item["component"] for item in bus.json("status")["problems"])

    with bus.running("--workers", "2"):
        assert is_rotated()
        encrypting("", tmp_path, NEW_KEY, OLD_KEY)
        assert not is_rotated()
        block_until(is_rotated, pause=0.5)
    bus = with_keys(tmp_path, NEW_KEY)
    for at in (0, len(uids) // 2, len(uids) - 1):
        assert uids[at] in bus.call("trace", f"A-{at}").output
