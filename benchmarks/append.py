"""The rate at which a file target with `append = true` writes waiting lines, beside that of another checkout of esb.

    python benchmarks/append.py [--pairs 5] [--beside CHECKOUT]

Each run fills a paused target, resumes it, and ends when all outcomes are on disk. It then checks that the file has
each line once and in order. The other checkout has its own `.venv`, and gets fewer lines."""

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import uvloop

from esb import Incoming
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.engine.process_memory import tune_gc
from esb.plugin.registry import load_plugins

CONFIG = """
esb = 2
[defaults]
owner = "bench"
[target.out]
file = "out"
name = "all.jsonl"
append = true
paused = "filling"
[route.lines]
from = { memory = "in" }
to = ["out"]
"""


async def drain(count: int) -> float:
    """Lines a second."""
    lines = [b'{"id":%d,"text":"%b"}\n' % (number, b"x" * 80) for number in range(count)]
    with tempfile.TemporaryDirectory(dir=Path(__file__).parent) as name:
        folder, registry = Path(name), load_plugins()
        (folder / "routes.toml").write_text(CONFIG)
        async with open_bus(load(folder / "routes.toml", registry), registry) as bus:
            for at in range(0, count, 500):
                await asyncio.gather(
                    *(bus.inbound.inject("lines", Incoming(body=line)) for line in lines[at : at + 500])
                )
            began = time.perf_counter()
            await bus.pauses.resume("target", "out")
            while not bus.outbound.lanes["out"].is_idle or bus.store.backlog.count_waiting():
                await asyncio.sleep(0.01)
            took = time.perf_counter() - began
        if (folder / "out" / "all.jsonl").read_bytes() != b"".join(lines):
            raise SystemExit("the file does not have each line once and in order")
    return count / took


def rate(python: str | Path, count: int) -> float:
    done = subprocess.run([python, "-P", __file__, "--run", str(count)], stdout=subprocess.PIPE, check=True)
    return float(json.loads(done.stdout))


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--pairs", type=int, default=5)
    options.add_argument("--count", type=int, default=20_000)
    options.add_argument("--beside", type=Path, metavar="CHECKOUT", help="compare with another checkout of esb")
    options.add_argument("--run", type=int, help=argparse.SUPPRESS)
    given = options.parse_args()
    if given.run:
        tune_gc()
        print(uvloop.run(drain(given.run)))
    elif given.beside is None:
        print(f"append: {rate(sys.executable, given.count):,.0f}/s")
    else:
        from onebox import compare

        other = given.beside.resolve() / ".venv" / "bin" / "python"
        compare(
            "append", given.pairs, lambda: rate(sys.executable, given.count), lambda: rate(other, given.count // 10)
        )


if __name__ == "__main__":
    main()
