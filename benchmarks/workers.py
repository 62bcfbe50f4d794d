"""Several workers on one machine against one, as a ratio within one run: file in, XML to JSON by content, memory out.

    python benchmarks/workers.py [--count 6000] [--runs 5] [--workers 2]

`esb run --workers N` as it is started by hand. One folder is filled in one moment; the time goes until the last file
lies in `done` and its delivery is settled. Runs of one worker and of several take turns.

Beside it stands the CPU time a file of the process that has most to do: it bounds the rate on a machine with a core for
each worker, and depends little on what else the machine does."""

import argparse
import asyncio
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import aiohttp
from workloads import ORDER

HERE = Path(__file__).resolve().parent
ESB = str(Path(sys.executable).parent / "esb")
WARM = 200
"""Files that go through before the clock starts."""
PATIENCE = 120.0
"""Seconds that one run may take."""
CONFIG = """
esb = 2
[bus]
name = "bench"
[defaults]
owner = "bench"
[target.out]
memory = "out"
[route.orders]
from = { file = "drop", match = "*.xml", settled = "0s", every = "50ms" }
do = [{ read = "xml", arrays = ["Order.Lines.Line"] }, { write = "json" }]
cases = [
  { name = "big", when = 'decimal(body.Order.Total) >= 10000', to = ["out"] },
  { name = "local", when = 'body.Order.Country in ["DE", "AT", "CH"]', to = ["out"] },
  { name = "rest", otherwise = true, to = ["out"] },
]
"""


async def ask(folder: Path, path: str) -> Any:
    connector = aiohttp.UnixConnector(path=str(folder / "var" / "admin.sock"))
    async with aiohttp.ClientSession(connector=connector) as session, session.get(f"http://esb{path}") as answer:
        return await answer.json()


async def until_ready(folder: Path) -> None:
    while True:
        try:
            found = await ask(folder, "/ready")
            if found.get("state") == "ready" and "absent" not in found:
                return
        except OSError, aiohttp.ClientError:
            pass
        await asyncio.sleep(0.05)


def write(folder: Path, first: int, count: int) -> None:
    """So many orders: the source looks at no name that begins with a dot."""
    for number in range(first, first + count):
        (folder / f".{number}").write_text(ORDER.replace("{id}", str(number)))


def show(folder: Path, first: int, count: int) -> None:
    """They are there for the source."""
    for number in range(first, first + count):
        (folder / f".{number}").rename(folder / f"{number:07}.xml")


async def through(folder: Path, count: int) -> None:
    """Returns when so many files are put away and their deliveries settled."""
    done = folder / "drop" / "done"
    while not done.is_dir() or sum(1 for _ in os.scandir(done)) < count:
        await asyncio.sleep(0.02)
    while sum(target["delivered"] for target in (await ask(folder, "/status"))["targets"]) < count:
        await asyncio.sleep(0.01)


def cpu(folder: Path, workers: int, supervisor: int) -> list[float]:
    """CPU seconds of each worker so far; one alone is the process that was started."""
    locks = [folder / "var" / "workers" / str(number) / "lock" for number in range(1, workers + 1)]
    pids = [supervisor] if workers == 1 else [int(lock.read_text()) for lock in locks]
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return [(int(item[11]) + int(item[12])) / os.sysconf("SC_CLK_TCK") for item in fields]


async def run(workers: int, count: int) -> dict[str, Any]:
    """Files a second through so many workers, and whether the books hold."""
    with tempfile.TemporaryDirectory(dir=HERE) as name:
        folder = Path(name)
        (folder / "drop").mkdir()
        (folder / "routes.toml").write_text(CONFIG)
        with (folder / "log").open("wb") as log:
            words = [ESB, "run", "-f", str(folder / "routes.toml"), "--workers", str(workers)]
            process = subprocess.Popen(words, cwd=folder, stdout=log, stderr=log)
        try:
            async with asyncio.timeout(PATIENCE):
                await until_ready(folder)
                write(folder / "drop", 0, WARM + count)
                show(folder / "drop", 0, WARM)
                await through(folder, WARM)
                before, began = cpu(folder, workers, process.pid), time.perf_counter()
                show(folder / "drop", WARM, count)
                await through(folder, WARM + count)
                took, after = time.perf_counter() - began, cpu(folder, workers, process.pid)
                account = await ask(folder, "/account")
        finally:
            process.send_signal(signal.SIGTERM)
            process.wait(60)
        most = max(later - earlier for earlier, later in zip(before, after, strict=True))
        return {"rate": count / took, "cpu": most / count * 1e6, "balanced": account["balanced"]}


async def main(runs: int, count: int, workers: int) -> None:
    one, several = [], []
    for _ in range(runs):
        one.append(await run(1, count))
        several.append(await run(workers, count))
    alone, together = (statistics.median(item["rate"] for item in found) for found in (one, several))
    print(f"one worker {alone:,.0f} files/s, {workers} workers {together:,.0f} files/s", end=": ")
    print(f"{together / alone:.2f} times (bar 1.3)")
    busiest = [statistics.median(item["cpu"] for item in found) for found in (one, several)]
    print(f"    CPU a file in the busiest process {busiest[0]:.0f} us, {busiest[1]:.0f} us", end=": ")
    print(f"{busiest[0] / busiest[1]:.2f} times")
    rates = [[round(item["rate"]) for item in found] for found in (one, several)]
    print(f"    balanced: {all(item['balanced'] for item in (*one, *several))}; {os.cpu_count()} cores; runs: {rates}")


if __name__ == "__main__":
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--count", type=int, default=6000)
    options.add_argument("--runs", type=int, default=5)
    options.add_argument("--workers", type=int, default=2)
    given = options.parse_args()
    asyncio.run(main(given.runs, given.count, given.workers))
