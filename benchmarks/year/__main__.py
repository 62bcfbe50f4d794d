"""Runs the years, and ends with 1 if an event has failed, the account does not balance, or something has grown."""

import argparse
import asyncio
import os
import shutil
import signal
import tempfile
import time
from pathlib import Path

import msgspec
import uvloop

import benchmarks.year
from benchmarks.peers.process_usage import cpu_seconds
from benchmarks.year import plot, verdict
from benchmarks.year.days import Days
from benchmarks.year.samples import Sample
from benchmarks.year.site import Failure, Node, Site, open_site, wait_until
from benchmarks.year.traffic import Traffic

MAX_FAILURES = 10
MAX_DAY_S = 60
"""The run ends when its days take longer than this on average."""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=benchmarks.year.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--days", type=int, default=730, help="growth is judged from 35 days on")
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--cores", type=float, default=1.0, help="the run rests, so that it uses no more on average")
    parser.add_argument("--out", type=Path, default=Path(".build/year"), help="gets the samples, the plot and the logs")
    return parser.parse_args()


async def live_days(days: Days, options: argparse.Namespace, samples: list[Sample]) -> None:
    """Adds each sample to the list and to a file. Raises Failure when the run cannot go on."""
    began = time.monotonic()
    used_before_s = cpu_seconds(os.getpid())
    await days.events.wait_for_first_lookups()
    with (options.out / "samples.jsonl").open("wb", buffering=0) as file:
        for day in range(1, options.days + 1):
            sample = await days.live(day)
            samples.append(sample)
            file.write(msgspec.json.encode(sample) + b"\n")
            used_s = cpu_seconds(os.getpid()) - used_before_s
            passed_s = time.monotonic() - began
            figures = ", ".join(f"{name} {value:.6g}" for name, value in sample.figures.items())
            print(f"day {day} after {passed_s:.0f} s, {used_s:.0f} s of a core: {figures}", flush=True)
            if len(days.failures) >= MAX_FAILURES or passed_s > MAX_DAY_S * max(options.days, 10):
                raise Failure("the run has too many failures, or is too slow")
            await asyncio.sleep(max(0.0, used_s / options.cores - passed_s))


async def check_account(site: Site, traffic: Traffic) -> list[str]:
    """Prints the account, and returns its faults."""
    faults = []
    delivered = 0
    for node in site.nodes:
        await _wait_for_other_members(node)
        account = await node.get("/account")
        if not account["balanced"]:
            faults.append(f"the account of esb does not balance: {account}")
        status = await node.get("/status")
        faults += [f"the status has a problem: {problem}" for problem in status.get("all_problems", status["problems"])]
        partners = [target for target in status["targets"] if not target["name"].startswith(("route:", "reports"))]
        delivered += sum(target["delivered"] for target in partners)
    print(f"messages: {traffic.sent:,} sent, {delivered:,} delivered in esb's account, {traffic.arrived:,} arrived")
    print(f"repeated arrivals: {traffic.repeated}; reports of the nightly timer: {site.partners.api.reports}")
    if not traffic.sent == delivered == traffic.arrived:
        faults.append(f"the numbers of messages differ; the first missing ones: {traffic.missing[:10]}")
    return faults


async def _wait_for_other_members(node: Node) -> None:
    """After a skip of the clock, workers and nodes seem silent until their next sign of life."""

    async def are_all_heard() -> bool:
        return all(member["state"] != "silent" for member in (await node.get("/nodes"))["nodes"])

    await wait_until(are_all_heard, "a sign of life from all workers and nodes")


async def run(options: argparse.Namespace, folder: Path, samples: list[Sample]) -> list[str]:
    """Returns the faults of the run, apart from growth."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, signal.raise_signal, signal.SIGINT)
    async with open_site(folder, nodes=options.nodes, workers=options.workers) as site:
        days = Days(site)
        try:
            await live_days(days, options, samples)
        except Failure as error:
            days.failures.append(f"the run has ended on day {len(samples) + 1}: {error}")
        counts = days.events.counts
        print("\n" + ", ".join(f"{counts[kind]:,} {kind}" for kind in verdict.KINDS))
        missing = [f"none of the {kind} has succeeded" for kind in verdict.list_missing_kinds(counts)]
        return [*days.failures, *missing, *await check_account(site, days.traffic)]


def main() -> int:
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    samples: list[Sample] = []
    with tempfile.TemporaryDirectory(prefix="esb-year-") as folder:
        try:
            faults = uvloop.run(run(options, Path(folder), samples))
        finally:
            for log in Path(folder).glob("node*/run.log"):
                shutil.copy(log, options.out / f"{log.parent.name}.log")
    if samples:
        (options.out / "year.svg").write_text(plot.draw(samples))
    if verdict.can_compare(len(samples)):
        comparison = verdict.Comparison.of(samples)
        print("", *comparison.describe(), sep="\n")
        faults += [f"grown by more than a twentieth: {label}" for label in comparison.list_grown()]
    else:
        print("The run is too short to judge growth.")
    print("", *faults, "FAILED" if faults else "PASSED", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    raise SystemExit(main())
