"""The jobs whose callers wait for a response, on esb, a plain program and Bento, in turn.

    python benchmarks/peers/waiting_callers.py [--runs 5] [--seconds 3] [--only lookup] [--bento PROGRAM]
    python benchmarks/peers/waiting_callers.py --against CHECKOUT

Each response is checked. The rate is that of 16 callers. The response times are those of 16 callers, and of one. The
table has medians of the runs. Its ratios are to the first product, within each turn.

With `--against`, this esb takes turns only with the esb in the `.venv` of another checkout, which is then the first."""

import argparse
import asyncio
import itertools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
import uvloop
from esb_plugins.adapters.http.client import Client

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(path) for path in (HERE.parent, HERE.parents[1] / "tests")]

from callers import median_and_p99, response_times  # noqa: E402
from lookup import ROWS, TABLE  # noqa: E402
from process_usage import cpu_seconds, peak_memory  # noqa: E402
from products import NO_CLOUD, Place, Product, esb, esb_counting, esb_of_checkout  # noqa: E402
from sink import free_port, nginx  # noqa: E402
from support.servers.databases import postgresql_server  # noqa: E402
from support.waiting import connect_when_open  # noqa: E402

PATHS = {"lookup": "prices", "passed_request": "old/articles"}
WARM_UP_S = 1.0


class Figures(NamedTuple):
    """The results of one run. Response times are in milliseconds."""

    rate: float
    processor_us: float
    memory_mb: float
    median_of_many: float
    p99_of_many: float
    median_of_one: float
    p99_of_one: float


def list_products(job: str, bento: str, against: Path | None) -> list[Product]:
    if against is not None:
        return [esb_of_checkout(against), esb()]
    plain = Product("plain program", "", "", lambda job, place: [sys.executable, str(HERE / "bare_http.py"), job])
    peer = Product("Bento", "", "", lambda job, place: [bento, "-c", str(HERE / "bento" / f"{job}.yaml")])
    direct = Product("the same without enrich", "", "", lambda _, place: esb_counting().command("lookup_direct", place))
    return [plain, esb_counting(), *([direct] if job == "lookup" else []), esb(), *([peer] if bento else [])]


async def measure(job: str, port: int, pid: int, seconds: float) -> Figures:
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
        times = await response_times(call, seconds)
        rate = len(times) / (time.perf_counter() - started)
        processor_us = (cpu_seconds(pid) - before) / len(times) * 1e6
        times_of_one = await response_times(call, seconds, callers=1)
    response_ms = [figure * 1000 for figure in (*median_and_p99(times), *median_and_p99(times_of_one))]
    return Figures(rate, processor_us, sum(peak_memory(pid)), *response_ms)


def run_once(job: str, product: Product, database: str, sink: str, seconds: float) -> Figures:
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


def describe(runs: Sequence[Figures], first_runs: Sequence[Figures]) -> str:
    """The cells of a product's row. `first_runs` are those of the product to which it is compared."""
    medians = Figures(*map(statistics.median, zip(*runs, strict=True)))
    ratios = [run.rate / first.rate for run, first in zip(runs, first_runs, strict=True)]
    cells = [
        f"{medians.rate:,.0f}",
        f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
        f"{medians.processor_us:,.0f}",
        f"{medians.memory_mb:.0f}",
        f"{medians.median_of_many:.2f} / {medians.p99_of_many:.2f}",
        f"{medians.median_of_one:.2f} / {medians.p99_of_one:.2f}",
    ]
    return " | ".join(cells)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--only", action="append", choices=list(PATHS), help="a job")
    parser.add_argument("--bento", default=os.environ.get("PEERS_BENTO", ""), help="the program")
    parser.add_argument("--against", type=lambda text: Path(text).absolute(), help="another checkout of esb")
    given = parser.parse_args()
    print("| job | product | responses/s | ratio | processor, µs each | MB ", end="")
    print("| 16 callers: median / p99, ms | one caller: median / p99, ms |\n" + "| --- " * 8 + "|")
    with postgresql_server() as server, nginx() as sink:
        server.run(TABLE)
        for job in given.only or PATHS:
            products = list_products(job, given.bento, given.against)
            runs = [[run_once(job, it, server.url, sink, given.seconds) for it in products] for _ in range(given.runs)]
            by_product = list(zip(*runs, strict=True))
            for product, own_runs in zip(products, by_product, strict=True):
                print(f"| {job} | {product.name} | {describe(own_runs, by_product[0])} |")


if __name__ == "__main__":
    main()
