"""The same jobs on esb, Apache Camel, Bento and FastStream, in turn, and tables of what each did.

    python benchmarks/peers/run.py [--runs 3] [--kills 1] [--only from_queue] [--product esb] [--no-slow]
                                   [--bento PROGRAM] [--faststream PYTHON] [--stores FOLDER] [--against CHECKOUT]

Products that are not installed are named and left out. Each run starts with an empty RabbitMQ, Kafka or PostgreSQL of
the benchmark's own; the outputs of all are held against the same expectation."""

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import uvloop

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path[:0] = [str(path) for path in (HERE.parent, ROOT / "tests")]

from jobs import JOBS, Job  # noqa: E402
from judge import Verdict  # noqa: E402
from products import Product, esb_of_checkout, found  # noqa: E402
from sql_tables import running_postgres  # noqa: E402
from support.servers.kafka import running_kafka  # noqa: E402
from support.servers.rabbit import rabbit  # noqa: E402
from table import Result, python_build, ratios, table  # noqa: E402
from trial import Broker, Figures, kill, measure  # noqa: E402


def counts(job: Job, product: Product, given: argparse.Namespace) -> tuple[int, int]:
    """The messages that are measured, and those before them. A slow product needs fewer for the same time."""
    count, warm = (job.count // 5, job.warm // 2) if job.name in product.slow_jobs else (job.count, job.warm)
    return given.count or count, given.warm or min(warm, given.count or warm)


def takes_part(job: Job, product: Product, given: argparse.Namespace) -> bool:
    if given.no_slow and job.name in product.slow_jobs:
        return False
    if job.name in product.optional_jobs:
        return product.name in given.product
    return job.name in product.jobs


async def compare(job: Job, products: Sequence[Product], node: Broker, given: argparse.Namespace) -> list[Result]:
    """Each product in turn, so many times; and then each is killed."""
    if given.warm and job.warm_s:
        job = replace(job, warm_s=0.0)
    figures: dict[str, list[Figures]] = {product.name: [] for product in products}
    verdicts: dict[str, Verdict] = {}
    for _ in range(given.runs):
        for product in products:
            with tempfile.TemporaryDirectory(dir=given.folder) as name:
                output, verdict = await measure(job, product, Path(name), node, *counts(job, product, given))
            if not verdict.equal:
                raise SystemExit(f"{job.name}: what {product.name} made is not what the others make: {verdict}")
            figures[product.name].append(output)
            print(f"{job.name} {product.name}: {output}", file=sys.stderr, flush=True)
    for product in products if given.kills else ():
        with tempfile.TemporaryDirectory(dir=given.folder) as name:
            count, _ = counts(job, product, given)
            verdicts[product.name] = await kill(job, product, Path(name), node, count, given.kills)
        if verdicts[product.name].wrong or verdicts[product.name].overtaken:
            raise SystemExit(f"{job.name}: {product.name} made other messages after a kill: {verdicts[product.name]}")
        print(f"{job.name} {product.name}: {verdicts[product.name]}", file=sys.stderr, flush=True)
    return [
        Result(
            job.name, product.name, product.keeps, figures[product.name], verdicts.get(product.name), product.is_ours
        )
        for product in products
    ]


async def main(given: argparse.Namespace, stores: Path) -> None:
    products = found(given.kept, stores, given.environment)
    if unknown := set(given.product) - {product.name for product in products}:
        raise SystemExit(f"no such product: {', '.join(unknown)}; there are: {'; '.join(p.name for p in products)}")
    products = [product for product in products if product.name in given.product or not given.product]
    if given.against:
        products.append(esb_of_checkout(given.against))
    for product in products:
        if product.missing:
            print(f"{product.name} is left out: {product.missing} is not installed", file=sys.stderr)
    there = [product for product in products if not product.missing]
    results: list[Result] = []
    jobs = [JOBS[name] for name in given.only or JOBS]
    for server, start in (("rabbitmq", rabbit), ("kafka", running_kafka), ("postgres", running_postgres)):
        if chosen := [job for job in jobs if job.server == server]:
            with tempfile.TemporaryDirectory() as name, start(Path(name)) as node:
                for job in chosen:
                    able = [product for product in there if takes_part(job, product, given)]
                    results += await compare(job, able, node, given)
    print(python_build(), table(results), ratios(results), sep="\n\n")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, help="messages that are measured; by default each job has its number")
    parser.add_argument("--warm", type=int, help="messages that go before them, however short a time they take")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument(
        "--kills", type=int, choices=range(100), metavar="KILLS", default=0, help="adds a pass with so many SIGKILLs"
    )
    parser.add_argument("--only", action="append", choices=list(JOBS), help="a job")
    parser.add_argument("--product", action="append", default=[], help="a name as in the table, such as Bento")
    parser.add_argument("--no-slow", action="store_true", help="leaves a peer out of the jobs where it is far behind")
    parser.add_argument("--kept", type=int, default=1_000_000, help="messages in the full store")
    parser.add_argument("--stores", help="a folder that keeps the full store for later calls")
    parser.add_argument("--bento", default="", help="the program")
    parser.add_argument("--faststream", default="", help="the Python that has it")
    parser.add_argument("--folder", help="where the products keep what they keep; a disk, not memory")
    parser.add_argument("--against", type=lambda text: Path(text).absolute(), help="another checkout of esb")
    given = parser.parse_args()
    named = {"PEERS_BENTO": given.bento, "PEERS_FASTSTREAM": given.faststream}
    given.environment = {**os.environ, **{name: value for name, value in named.items() if value}}
    return given


if __name__ == "__main__":
    options = arguments()
    with tempfile.TemporaryDirectory(dir=options.folder) as temporary:
        uvloop.run(main(options, Path(options.stores or temporary).resolve()))
