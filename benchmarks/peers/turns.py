"""Compares esb with the esb of another checkout in many short turns, for a machine whose speed changes.

    python benchmarks/peers/turns.py CHECKOUT JOB... [--turns 12]

Both run at once, each with a server of its own, and get a quarter of the job's messages in turn. There is no pause
between the turns, because idle planners end. A process that starts or ends during the turns is reported. Compare the
rates only if both have as many processes."""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack
from pathlib import Path

import uvloop

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(path) for path in (HERE.parent, HERE.parents[1] / "tests")]

from jobs import JOBS, Job  # noqa: E402
from process_usage import peak_memory  # noqa: E402
from products import Product, esb, esb_of_checkout  # noqa: E402
from sql_tables import running_postgres  # noqa: E402
from support.servers.kafka import running_kafka  # noqa: E402
from support.servers.rabbit import rabbit  # noqa: E402
from trial import Broker, Mark, Trial, trial  # noqa: E402

SHARE_OF_MESSAGES = 4
PRUNING_S = 10.0
"""The time after which the messages of a job are deleted. From then on a product deletes as many as it gets."""
Turn = tuple[Mark, Mark]


def start_server(name: str, folder: Path) -> AbstractContextManager[Broker]:
    if name == "kafka":
        return running_kafka(folder)
    return running_postgres(folder) if name == "postgres" else rabbit(folder)


def new_folder(stack: ExitStack | AsyncExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory()))


def seconds_of(turns: Sequence[Turn]) -> float:
    return sum(end.at - begin.at for begin, end in turns)


def processor_us(turns: Sequence[Turn]) -> float:
    """The processor time for a message, from the first turn to the last. It includes the work between the turns."""
    first, last = turns[0][0], turns[-1][1]
    return (last.cpu - first.cpu) / (last.count - first.count) * 1e6


def describe_rate(turns: Sequence[Turn], of_esb: Sequence[Turn]) -> list[str]:
    """The cells with a product's rate, and with the median and the quartiles of esb's rate to it."""
    rate = (turns[-1][1].count - turns[0][0].count) / seconds_of(turns)
    ratios = [seconds_of([own]) / seconds_of([other]) for own, other in zip(turns, of_esb, strict=True)]
    low, median, high = statistics.quantiles(ratios)
    return [f"{rate:,.0f}", f"{median:.2f} ({low:.2f} to {high:.2f})"]


def describe_memory(run: Trial) -> str:
    assert run.running_bus.process is not None
    return " + ".join(f"{size:.0f}" for size in peak_memory(run.running_bus.process.pid)) + " MB"


async def warm_up_in_turns(runs: Sequence[Trial], job: Job) -> None:
    """Gives long turns until the first messages are deleted. They bring back planners that were idle."""
    ends_at = time.monotonic() + PRUNING_S
    while time.monotonic() < ends_at:
        for run in runs:
            await run.feed(max(job.count, job.warm))


async def compare(job: Job, products: Sequence[Product], servers: Sequence[Broker], count: int) -> None:
    """Prints a row for each product, after `count` turns. Fails if a product's messages are wrong."""
    async with AsyncExitStack() as stack:
        runs = []
        for product, server in zip(products, servers, strict=True):
            runs.append(await stack.enter_async_context(trial(job, product, new_folder(stack), server)))
        for run in reversed(runs):  # a planner for batches would end while the other product warms up
            await run.start(job.warm)
        await warm_up_in_turns(runs, job)
        turns: list[list[Turn]] = [[] for _ in runs]
        for _ in range(count):
            for run, own in zip(runs, turns, strict=True):
                own.append(await run.time_messages(job.count // SHARE_OF_MESSAGES))
        costs = [processor_us(own) for own in turns]
        for product, run, own, cost in zip(products, runs, turns, costs, strict=True):
            if own[0][0].pids != own[-1][1].pids:
                print(f"{job.name} {product.name}: a process started or ended during the turns", file=sys.stderr)
            cells = [f"`{job.name}`", product.name, *describe_rate(own, turns[0])]
            cells += [f"{cost:,.0f} µs", f"{costs[0] / cost:.2f}", describe_memory(run)]
            print(f"| {' | '.join(cells)} |", flush=True)
            verdict = await run.verdict()
            if not verdict.equal:
                raise SystemExit(f"{job.name}: what {product.name} made is not what the others make: {verdict}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=lambda text: Path(text).absolute(), help="another checkout of esb")
    parser.add_argument("jobs", nargs="+", choices=esb().jobs, metavar="JOB")
    parser.add_argument("--turns", type=int, default=12)
    given = parser.parse_args()
    products = [esb(), esb_of_checkout(given.checkout)]
    print("| job | product | a second | esb's rate to it | CPU for a message | esb's CPU to it | memory |")
    print("| --- " * 7 + "|")
    jobs = [JOBS[name] for name in given.jobs]
    for name in dict.fromkeys(job.server for job in jobs):
        with ExitStack() as stack:
            servers = [stack.enter_context(start_server(name, new_folder(stack))) for _ in products]
            for job in jobs:
                if job.server == name:
                    uvloop.run(compare(job, products, servers, given.turns))


if __name__ == "__main__":
    main()
