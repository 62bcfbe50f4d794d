"""The store on a disk that fails: errors are put into its system calls by strace, a full disk is one."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.paths import SUPPORT

from esb.admin.store import message_queries
from esb.clock import SystemClock
from esb.engine.store.opening import open_store
from esb.engine.store.outbox.accounting import check_accounting_now

pytestmark = pytest.mark.strace

SCRIPT = SUPPORT / "store_on_a_bad_disk.py"


def run(folder: Path, fault: str, messages: int = 40) -> list[dict[str, Any]]:
    """The outcome of each message in a process with these failing calls. The store exists before.

    strace counts the calls of each thread separately: those of the writer reach these numbers.
    """
    command = [
        "strace",
        "-f",
        "--seccomp-bpf",
        "-o",
        str(folder / "strace.log"),
        "-e",
        "trace=fdatasync,fsync,pwrite64",
    ]
    command += ["-e", f"inject={fault}", sys.executable, str(SCRIPT), str(folder / "var"), str(messages)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert "ptrace" not in done.stderr, f"ptrace is forbidden here, so this fault cannot be shown: {done.stderr}"
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


async def made(folder: Path) -> None:
    """An empty store."""
    async with open_store(folder / "var", clock=SystemClock(), reserve=0):
        pass


async def kept(folder: Path) -> tuple[set[str], bool]:
    """The messages that are on disk afterwards, and whether the accounting balances."""
    async with open_store(folder / "var", clock=SystemClock(), durable=False) as store:
        rows = await store.query(message_queries.messages, limit=1000)
        return {row.uid for row in rows}, (await store.query(check_accounting_now)).balanced


@pytest.mark.parametrize("at", [6, 7, 20, 30])
async def test_after_a_failed_fsync_no_lost_message_is_acknowledged(tmp_path: Path, at: int) -> None:
    await made(tmp_path)
    outcomes = await asyncio.to_thread(run, tmp_path, f"fsync,fdatasync:error=EIO:when={at}")
    there, balanced = await kept(tmp_path)
    assert {item["uid"] for item in outcomes if item["said"] == "stored"} <= there
    assert balanced
    assert any("opened again" in line for line in outcomes[-1]["log"])
    last_two = [item["said"] for item in outcomes[-3:-1]]  # the fault returns in the thread of each new connection
    assert "stored" in last_two, "after one failed fsync it goes on with a new connection"


async def test_a_disk_whose_fsync_fails_again_and_again_is_never_believed(tmp_path: Path) -> None:
    await made(tmp_path)
    outcomes = await asyncio.to_thread(run, tmp_path, "fsync,fdatasync:error=EIO:when=8+", 30)
    there, balanced = await kept(tmp_path)
    assert sum("opened again" in line for line in outcomes[-1]["log"]) > 2
    assert {item["uid"] for item in outcomes if item["said"] == "stored"} <= there
    assert balanced


async def test_a_disk_that_is_full_for_a_while_refuses_and_then_resumes(tmp_path: Path) -> None:
    await made(tmp_path)
    outcomes = await asyncio.to_thread(run, tmp_path, "pwrite64:error=ENOSPC:when=40..60", 60)
    there, balanced = await kept(tmp_path)
    output = [item["said"] for item in outcomes[:-1]]
    assert "StoreFull" in output
    assert not any("opened again" in line for line in outcomes[-1]["log"]), "senders wait for no check of the file"
    assert output[-1] == "stored"
    assert {item["uid"] for item in outcomes if item["said"] == "stored"} <= there
    assert balanced
