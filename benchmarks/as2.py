"""Processor time and peak memory of AS2: one bus sends a document to another, which verifies and stores it.

python benchmarks/as2.py [--megabytes 5 50] [--small 300]
"""

import argparse
import asyncio
import os
import random
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from esb_plugins.adapters.as2.peers import make_identity, to_pem
from support.as2_bus import HEAD, As2Bus, partner_text
from support.waiting import until

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def read_usage(bus: As2Bus) -> tuple[float, float]:
    """The seconds of processor time and the peak megabytes of a bus so far."""
    assert bus.process is not None
    process = Path("/proc", str(bus.process.pid))
    fields = (process / "stat").read_text().rpartition(")")[2].split()
    peak_kb = (process / "status").read_text().partition("VmHWM:")[2].split()[0]
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S, int(peak_kb) / 1000


def make_buses(folder: Path) -> tuple[As2Bus, As2Bus]:
    """MILL, which sends the files of its folder `out`, and BOLT."""
    mill = As2Bus(folder / "mill")
    bolt = As2Bus(folder / "bolt")
    (mill.folder / "out").mkdir()
    (bolt.folder / "secrets" / "as2").write_bytes(to_pem(make_identity("BOLT")))
    files = '[route.files]\nfrom = { file = "out", every = "0.2s" }\nto = ["bolt"]\n'
    mill.configure(partner_text("BOLT", bolt.url), files)
    other_side = partner_text("MILL", mill.url, certificate='"certificates/mill.pem"')
    bolt.table.write_text(HEAD.format(port=bolt.port) + other_side.replace('us = "MILL"', 'us = "BOLT"'))
    return mill, bolt


async def send(mill: As2Bus, bolt: As2Bus, documents: Sequence[bytes]) -> None:
    inbox = bolt.folder / "in" / "mill"
    total = len(list(inbox.glob("[!.]*"))) + len(documents)
    for number, document in enumerate(documents):
        (mill.folder / "part").write_bytes(document)
        (mill.folder / "part").rename(mill.folder / "out" / f"{total}-{number}.pdf")

    async def has_ended() -> bool:
        targets = (await mill.ask("/status"))[1]["targets"]
        return len(list(inbox.glob("[!.]*"))) == total and not any(target["waiting"] for target in targets)

    await until(has_ended, seconds=600, pause=0.5)


async def measure(size: int, count: int) -> str:
    """Returns the row of the table for documents of this size."""
    documents = [random.Random(number).randbytes(size) for number in range(count)]
    with tempfile.TemporaryDirectory() as folder:
        buses = mill, bolt = make_buses(Path(folder))
        async with bolt.running(bolt.port), mill.running(mill.port):
            await send(mill, bolt, [b"%PDF-1.4 warms up"])
            before = [read_usage(bus) for bus in buses]
            await send(mill, bolt, documents)
            after = [read_usage(bus) for bus in buses]
    cells = [
        f"{(end_s - start_s) / count * 1000:.0f} ms | {end_mb - start_mb:.0f} MB"
        for (start_s, start_mb), (end_s, end_mb) in zip(before, after, strict=True)
    ]
    return f"| {size / 1e6:g} MB | {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, nargs="*", default=[5, 50])
    parser.add_argument("--small", type=int, default=300, help="the number of documents of 2 kB")
    arguments = parser.parse_args()
    print("| document | time to send | more memory | time to receive | more memory |\n| --- | --- | --- | --- | --- |")
    for size, count in [(2000, arguments.small), *((megabytes * 10**6, 1) for megabytes in arguments.megabytes)]:
        print(asyncio.run(measure(size, count)), flush=True)


if __name__ == "__main__":
    main()
