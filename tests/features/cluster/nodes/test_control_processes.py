"""The group's control bus over real processes: workers of one machine beside another node (R19, R27)."""

import asyncio
import json
import signal
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

from click.testing import CliRunner, Result
from support.bus_process import ESB, BusProcess
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.cli import esb

CONFIG = """
esb = 2
[bus]
homes = false
name = "{group}"
drain = "2s"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
[route.orders]
from = {{ timer = "new year", cron = "0 0 1 1 *" }}
to = ["out"]
"""


def running_bus(folder: Path, group: str, broker: Rabbit, *words: str) -> BusProcess:
    folder.mkdir()
    (folder / "routes.toml").write_text(CONFIG.format(group=group))
    command = [*ESB, "run", "-f", str(folder / "routes.toml"), "--broker", broker.url, *words]
    return BusProcess(folder, command, {"ESB_NODE": folder.name})


async def typed(at: BusProcess, *words: str) -> Result:
    return await asyncio.to_thread(CliRunner().invoke, esb, [*words, "-f", str(at.table)], prog_name="esb")


async def repeat_command(at: BusProcess, true: Any, *words: str) -> Result:
    """Types a command until its answer is so."""

    async def matching() -> Result | None:
        return found if true(found := await typed(at, *words)) else None

    return await until(matching, " ".join(words), pause=0.1)


async def test_workers_and_nodes_each_answer_once_whichever_is_asked_r19_r27(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    left, right = (
        running_bus(tmp_path / "left", group, broker, "--workers", "2"),
        running_bus(tmp_path / "right", group, broker),
    )
    async with AsyncExitStack() as stack:
        for item in (left, right):
            item.start()
            stack.callback(item.stop)
        await asyncio.gather(left.ready(), right.ready())
        for item in (left, right):
            nodes = await repeat_command(item, lambda found: found.stdout.count("\n") == 3, "nodes")
            assert {line.split("\t")[0] for line in nodes.stdout.splitlines()} == {"left/1", "left/2", "right"}
        (tmp_path / "order").write_text("an order")
        sent = [await typed(item, "send", "orders", str(tmp_path / "order")) for item in (left, right, right)]
        assert [item.exit_code for item in sent] == [0, 0, 0]
        for item in (left, right):
            books = json.loads((await typed(item, "account", "--json")).stdout)
            assert books["balanced"]
            assert [book["came"] for book in books["books"]] == [3, 3], "nobody is counted twice"
            assert (await typed(item, "trace", sent[2].stdout.strip())).stdout.count("by node right") == 1

        assert right.process is not None
        right.process.send_signal(signal.SIGSTOP)
        found = await typed(left, "account")
        assert "! no reply from node right since" in found.stderr
        assert "worker" not in found.stderr
        right.process.send_signal(signal.SIGCONT)
        await repeat_command(left, lambda found: "no reply" not in found.stderr, "account")

        right.kill()
        done = await typed(left, "pause", "target", "out", "--reason", "the disk is changed")
        assert "! no reply from node right since" in done.stderr
        right.start()
        await repeat_command(right, lambda found: "the disk is changed" in found.stdout, "status")
