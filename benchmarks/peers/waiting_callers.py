"""The jobs whose 16 callers wait for a response, on esb, a plain program and Bento, in turn.

    python benchmarks/peers/waiting_callers.py [--runs 5] [--seconds 3] [--only lookup] [--bento PROGRAM]

Each response is checked. The table has medians; its ratios are to the plain program."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import msgspec
import uvloop
from esb_plugins.adapters.http.client import Client

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(path) for path in (HERE.parent, HERE.parents[1] / "tests")]

from callers import response_times  # noqa: E402
from lookup import ROWS, TABLE  # noqa: E402
from process_usage import cpu_seconds, peak_memory  # noqa: E402
from products import NO_CLOUD, Place, Product, esb, esb_counting  # noqa: E402
from sink import free_port, nginx  # noqa: E402
from support.servers.databases import postgresql_server  # noqa: E402
from support.waiting import connect_when_open  # noqa: E402

PATHS = {"lookup": "prices", "passed_request": "old/articles"}
WARM_UP_S = 1.0


def list_products(job: str, bento: str) -> list[Product]:
    plain = Product("plain program", "", "", lambda job, place: [sys.executable, str(HERE / "bare_http.py"), job])
    peer = Product("Bento", "", "", lambda job, place: [bento, "-c", str(HERE / "bento" / f"{job}.yaml")])
    direct = Product("the same without enrich", "", "", lambda _, place: esb_counting().command("lookup_direct", place))
    return [plain, esb_counting(), *([direct] if job == "lookup" else []), esb(), *([peer] if bento else [])]


async def measure(job: str, port: int, pid: int, seconds: float) -> tuple[float, float, float]:
    """Responses a second, microseconds of processor time for each, and MB."""
    skus = itertools.cycle(f"A-{number}" for number in range(ROWS))

    async def call(caller: int) -> None:
        sku = next(skus)
        response = await client.send("GET", f"http://127.0.0.1:{port}/{PATHS[job]}/{sku}?currency=EUR", {}, b"")
        status, field, value = (200, "sku", sku) if job == "lookup" else (201, "ok", True)
        assert response.status == status and msgspec.json.decode(response.body)[field] == value, response

    (await connect_when_open(port))[1].close()
    await asyncio.sleep(0.2)
    async with Client() as client:
        await response_times(call, WARM_UP_S)
        before = cpu_seconds(pid)
        started = time.perf_counter()
        count = len(await response_times(call, seconds))
        rate = count / (time.perf_counter() - started)
        return rate, (cpu_seconds(pid) - before) / count * 1e6, sum(peak_memory(pid))


def run_once(job: str, product: Product, database: str, sink: str, seconds: float) -> tuple[float, float, float]:
    with tempfile.TemporaryDirectory() as folder, Path(folder, "log").open("w") as log:
        place = Place(Path(folder), database, free_port(), sink)
        environment = {**os.environ, **NO_CLOUD, **place.environment}
        with subprocess.Popen(product.command(job, place), cwd=folder, env=environment, stdout=log, stderr=log) as one:
            try:
                return uvloop.run(measure(job, place.port, one.pid, seconds))
            except Exception as error:
                raise SystemExit(f"{job} {product.name}: {error!r}\n{Path(log.name).read_text()[-3000:]}") from error
            finally:
                one.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--only", action="append", choices=list(PATHS), help="a job")
    parser.add_argument("--bento", default=os.environ.get("PEERS_BENTO", ""), help="the program")
    given = parser.parse_args()
    print("| job | product | responses/s | ratio | processor, µs each | MB |\n" + "| --- " * 6 + "|")
    with postgresql_server() as server, nginx() as sink:
        server.run(TABLE)
        for job in given.only or PATHS:
            products = list_products(job, given.bento)
            runs = [[run_once(job, it, server.url, sink, given.seconds) for it in products] for _ in range(given.runs)]
            medians = [list(map(statistics.median, zip(*own, strict=True))) for own in zip(*runs, strict=True)]
            for product, (rate, used, memory) in zip(products, medians, strict=True):
                ratio = rate / medians[0][0]
                print(f"| {job} | {product.name} | {rate:,.0f} | {ratio:.2f} | {used:,.0f} | {memory:.0f} |")


if __name__ == "__main__":
    main()
