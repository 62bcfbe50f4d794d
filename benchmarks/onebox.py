"""The bus on one machine, compared with bare loops or with another version in the same run.

    python benchmarks/onebox.py [--quick] [--only a,b,c,d,e]
    python benchmarks/onebox.py [--quick] --beside CHECKOUT
    python benchmarks/onebox.py [--quick] --variants NAME,NAME

(a) XML in, content route, JSON out, durable, delivered to a memory target that gives a note, and settled; (b) HTTP
in to HTTP out over 64 connections with nginx as the sink; (c) a backlog draining; (d) memory when idle, time to
ready, `esb check` of 500 routes, cost by number of routes; (e) the cost of keeping what was sent, for the work of
(a) and of (b). Each figure is taken in a process of its own; medians of interleaved runs.

`--beside` compares the rates of (a), (b) and (c) with those of another checkout of esb, which has its own `.venv`.
`--variants` compares the rate of (b) with one feature on (`variants.py`) with that of the plain bus."""

import argparse
import asyncio
import compileall
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import esb_plugins
from sink import nginx
from variants import PLAIN, VARIANTS, Variant

import esb

HERE = Path(__file__).resolve().parent
PYTHON = sys.executable
ESB = str(Path(sys.executable).parent / "esb")
WORKLOADS = str(HERE / "workloads.py")
LATENCY_S = 10
LIBRARIES = "aiohttp.web, aiosqlite, click, msgspec, pluggy, tomllib, uvloop"

HTTP_TABLE = """
esb = 2
[bus]
name = "bench"
http = "127.0.0.1:{port}"
[defaults]
owner = "bench"
[target.sink]
http = "POST {sink}"
id_header = "Idempotency-Key"
concurrency = 64
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "xml", arrays = ["Order.Lines.Line"] }}, {{ write = "json" }}]
cases = [
  {{ name = "big", when = 'decimal(body.Order.Total) >= 10000', to = ["sink"] }},
  {{ name = "local", when = 'body.Order.Country in ["DE", "AT", "CH"]', to = ["sink"] }},
  {{ name = "rest", otherwise = true, to = ["sink"] }},
]
"""


def run(*words: str, python: str = PYTHON) -> dict[str, Any]:
    """One workload in a process of its own; its last line is JSON."""
    done = subprocess.run([python, *words], cwd=HERE, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(words)} failed:\n{done.stdout}{done.stderr}")
    found: dict[str, Any] = json.loads(done.stdout.strip().splitlines()[-1])
    return found


def interleaved(runs: int, **what: Callable[[], dict[str, Any]]) -> dict[str, list[dict[str, Any]]]:
    """Each in turn, so many times."""
    found: dict[str, list[dict[str, Any]]] = {name: [] for name in what}
    for _ in range(runs):
        for name, call in what.items():
            found[name].append(call())
    return found


def median(found: list[dict[str, Any]], key: str) -> float:
    return float(statistics.median(item[key] for item in found))


def part_a(runs: int, count: int) -> None:
    found = interleaved(
        runs,
        floor=lambda: run(WORKLOADS, "floor", str(count)),
        bus=lambda: run(WORKLOADS, "bus", str(count)),
    )
    floor, bus = median(found["floor"], "rate"), median(found["bus"], "rate")
    print(f"(a) floor {floor:,.0f}/s, bus {bus:,.0f}/s: {bus / floor:.2f} of the floor")
    pruned, balanced = median(found["bus"], "pruned"), found["bus"][-1]["balanced"]
    print(f"    pruned while it ran: {pruned:,.0f} messages; balanced: {balanced}")


class Served:
    """A process that listens: the bus, or the bare loop."""

    def __init__(self, command: list[str], folder: Path, port: int | None) -> None:
        self._log = (folder / "log").open("wb")
        out = subprocess.PIPE if port is None else self._log
        self.process = subprocess.Popen(command, cwd=folder, stdout=out, stderr=self._log)
        self.port = port or self._printed_port()

    def _printed_port(self) -> int:
        assert self.process.stdout is not None
        return int(self.process.stdout.readline().split()[1])

    def end(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(60)
        self._log.close()


def free_port() -> int:
    import socket

    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def http_run(
    kind: str, sink: str, seconds: float, rate: float | None = None, *, sent: bool = True, program: str = ESB,
    variant: Variant = PLAIN,
) -> dict[str, Any]:  # fmt: skip
    """Accepted and settled a second over 64 connections, and the latency of the answers."""
    with tempfile.TemporaryDirectory(dir=HERE) as name:
        folder = Path(name)
        if kind == "bus":
            port = free_port()
            text = variant.set_up(HTTP_TABLE.format(port=port, sink=sink), folder)
            off = text.replace("[defaults]", '[defaults]\nretain = { sent = "0" }')
            (folder / "routes.toml").write_text(text if sent else off)
            served = Served([program, "run"], folder, port)
            wait_ready(folder)
        else:
            served = Served([PYTHON, str(HERE / "bare_http.py"), "--sink", sink, "--client", kind], folder, None)
        try:
            words = [str(HERE / "load.py"), f"http://127.0.0.1:{served.port}/orders", "--seconds", str(seconds)]
            words += [f"--header={name}: {value}" for name, value in variant.headers.items()]
            found = run(*words, *(["--rate", str(rate)] if rate else []))
            if variant is not PLAIN and found["failed"]:
                raise SystemExit(f"{found['failed']} requests were refused:\n{(folder / 'log').read_text()[-2000:]}")
            settle(kind, folder, served.port, found["sent"])
            found["settled"] = found["sent"] / (time.perf_counter() - found["began"])
        finally:
            served.end()
        return found


def ask(folder: Path, path: str) -> Any:
    async def call() -> Any:
        connector = aiohttp.UnixConnector(path=str(folder / "var" / "admin.sock"))
        async with aiohttp.ClientSession(connector=connector) as session, session.get(f"http://esb{path}") as answer:
            return await answer.json()

    return asyncio.run(call())


def wait_ready(folder: Path) -> float:
    """Seconds until the bus answers that it is ready."""
    began = time.perf_counter()
    while time.perf_counter() - began < 30:
        try:
            if (folder / "var" / "admin.sock").exists() and ask(folder, "/ready")["state"] == "ready":
                return time.perf_counter() - began
        except OSError, aiohttp.ClientError:
            pass
        time.sleep(0.002)
    raise SystemExit(f"the bus is not ready:\n{(folder / 'log').read_text()}")


def settle(kind: str, folder: Path, port: int, sent: int) -> None:
    """Until everything sent is settled."""
    while True:
        if kind == "bus":
            done = sum(target["delivered"] for target in ask(folder, "/status")["targets"])
        else:
            import urllib.request

            with urllib.request.urlopen(f"http://127.0.0.1:{port}/counts") as answer:
                done = json.load(answer)["settled"]
        if done >= sent:
            return
        time.sleep(0.05)


def half_load(sink: str, seconds: float) -> dict[str, Any]:
    """The latency at half of the highest load. That is measured directly before: the speed of a machine varies."""
    highest = http_run("bus", sink, seconds)["settled"]
    return http_run("bus", sink, LATENCY_S, rate=max(highest / 2, 1))


def part_b(runs: int, seconds: float) -> None:
    with nginx() as sink:
        found = interleaved(
            runs,
            ours=lambda: http_run("ours", sink, seconds),
            aiohttp=lambda: http_run("aiohttp", sink, seconds),
            bus=lambda: http_run("bus", sink, seconds),
        )
        ours, other, bus = (median(found[name], "settled") for name in ("ours", "aiohttp", "bus"))
        half = [half_load(sink, seconds) for _ in range(runs + 2)]
    print(f"(b) bare loop {ours:,.0f}/s, bare loop on aiohttp's client {other:,.0f}/s, bus {bus:,.0f}/s settled")
    print(f"    bus / bare loop {bus / ours:.2f} (bar 0.6), bus / aiohttp's {bus / other:.2f}")
    p50, p99, each = median(half, "p50"), median(half, "p99"), ", ".join(f"{item['p99']:.0f}" for item in half)
    print(f"    at half of that load p50 {p50:.1f} ms, p99 {p99:.1f} ms (bar 20 ms); p99 of each run: {each}")


def part_c(backlog: int, count: int) -> None:
    full = run(WORKLOADS, "backlog", str(backlog), str(count))
    empty = run(WORKLOADS, "backlog", "0", str(count))
    print(f"(c) {backlog:,} waiting drain at {full['rate']:,.0f}/s, an empty store at {empty['rate']:,.0f}/s:", end=" ")
    print(f"{full['rate'] / empty['rate']:.2f} (bar 0.5); memory {full['memory'] - empty['memory']:+.0f} MB (bar 50)")


def idle_table(routes: int) -> str:
    head = f'esb = 2\n[bus]\nname = "idle"\nhttp = "127.0.0.1:{free_port()}"\n[defaults]\nowner = "bench"\n'
    head += '[target.out]\nfile = "out"\nname = "{message.id}"\n'
    route = (
        '[route.r{0}]\nfrom = {{ http = "POST /r{0}" }}\ndo = [{{ read = "json" }}]\n'
        'cases = [\n  {{ name = "a", when = \'body.kind == "k{0}" && body.n > {0}\', to = ["out"] }},\n'
        '  {{ name = "b", otherwise = true, drop = "no" }},\n]\n'
    )
    return head + "".join(route.format(number) for number in range(routes))


def first_start() -> dict[str, Any]:
    """Seconds until a bus with ten routes and no store yet is ready, and its memory then."""
    with tempfile.TemporaryDirectory(dir=HERE) as name:
        folder = Path(name)
        (folder / "routes.toml").write_text(idle_table(10))
        served = Served([ESB, "run"], folder, 1)
        try:
            ready = wait_ready(folder)
            time.sleep(0.3)
            status = Path(f"/proc/{served.process.pid}/status").read_text()
        finally:
            served.end()
    return {"seconds": ready, "memory": int(status.split("VmRSS:")[1].split()[0]) / 1000}


def import_libraries() -> dict[str, Any]:
    """The floor under a start: Python imports the libraries that every bus needs, and ends."""
    began = time.perf_counter()
    subprocess.run([PYTHON, "-c", f"import {LIBRARIES}, os; os._exit(0)"], check=True)
    return {"seconds": time.perf_counter() - began}


def count_up() -> dict[str, Any]:
    """Seconds for a fixed loop. Its spread shows how much a core's speed depends on other users of the host."""
    began = time.perf_counter()
    sum(number * number for number in range(1_000_000))
    return {"seconds": time.perf_counter() - began}


def spread(found: list[dict[str, Any]]) -> str:
    seconds = [item["seconds"] for item in found]
    return f"{min(seconds):.3f} s at best, {statistics.median(seconds):.3f} s in the median"


def part_d(runs: int) -> None:
    found = interleaved(10 * runs, bus=first_start, floor=import_libraries, loop=count_up)
    ratio = median(found["bus"], "seconds") / median(found["floor"], "seconds")
    print(f"(d) idle {median(found['bus'], 'memory'):.0f} MB (bar 70)")
    print(f"    with bytecode, ready after {spread(found['bus'])}")
    print(f"    importing only the libraries takes {spread(found['floor'])}; the start is {ratio:.1f} times that")
    print(f"    a fixed loop takes {spread(found['loop'])}")
    with tempfile.TemporaryDirectory(dir=HERE) as name:
        folder = Path(name)
        (folder / "routes.toml").write_text(idle_table(500))
        took = []
        for _ in range(5):
            began = time.perf_counter()
            subprocess.run([ESB, "check"], cwd=folder, check=True, capture_output=True)
            took.append(time.perf_counter() - began)
    print(f"    check of 500 routes {statistics.median(took):.2f} s (bar 1)")
    costs = interleaved(runs, **{count: partial(run, WORKLOADS, "routes", count) for count in ("10", "100", "1000")})
    by_routes = {int(count): median(each, "cost") for count, each in costs.items()}
    output = ", ".join(f"{count} routes {cost:.0f} us" for count, cost in by_routes.items())
    print(f"    a message costs: {output}; {by_routes[1000] / by_routes[10]:.2f} times at 1,000")


def part_e(runs: int, count: int, seconds: float) -> None:
    found = interleaved(
        runs, on=lambda: run(WORKLOADS, "bus", str(count)), off=lambda: run(WORKLOADS, "bus", str(count), "0")
    )
    rate, cpu = (median(found["on"], key) / median(found["off"], key) for key in ("rate", "cpu"))
    print(f'(e) keeping what was sent: {rate:.2f} of the rate with sent = "0" (bar 0.9), {cpu:.2f} of the CPU time')
    with nginx() as sink:
        found = interleaved(
            runs, on=lambda: http_run("bus", sink, seconds), off=lambda: http_run("bus", sink, seconds, sent=False)
        )
    print(f"    HTTP in, HTTP out: {median(found['on'], 'settled') / median(found['off'], 'settled'):.2f} (bar 0.9)")


def compare(name: str, pairs: int, ours: Callable[[], float], other: Callable[[], float]) -> None:
    """Prints the median of the ratios of pairs of runs. The two sides take turns in going first."""
    rates: dict[Callable[[], float], list[float]] = {ours: [], other: []}
    for number in range(pairs):
        for side in (ours, other) if number % 2 else (other, ours):
            rates[side].append(side())
    ratios = [one / two for one, two in zip(rates[ours], rates[other], strict=True)]
    low, middle, high = statistics.quantiles(ratios, n=4)
    print(f"{name}: {statistics.median(rates[ours]):,.0f}/s, beside {statistics.median(rates[other]):,.0f}/s;", end=" ")
    print(f"{middle:.2f} of its rate (half of {pairs} pairs within {low:.2f} to {high:.2f})")


def beside(checkout: Path, pairs: int) -> None:
    """Many short runs, because the speed of a machine changes within seconds."""
    programs = checkout.resolve() / ".venv" / "bin"

    def workload(*words: str) -> tuple[Callable[[], float], Callable[[], float]]:
        other = str(checkout.resolve() / "benchmarks" / "workloads.py")
        return (
            lambda: run(WORKLOADS, *words)["rate"],
            lambda: run(other, *words, python=str(programs / "python"))["rate"],
        )

    compare("(a) XML in, JSON out", pairs, *workload("bus", "10000"))
    with nginx() as sink:
        compare(
            "(b) HTTP in, HTTP out",
            pairs,
            lambda: http_run("bus", sink, 2)["settled"],
            lambda: http_run("bus", sink, 2, program=str(programs / "esb"))["settled"],
        )
    compare("(c) a backlog drains", pairs, *workload("backlog", "20000", "20000"))


def compare_variants(names: list[str], pairs: int) -> None:
    def rate(sink: str, variant: Variant) -> float:
        return float(http_run("bus", sink, 2, variant=variant)["settled"])

    with nginx() as sink:
        for name in names:
            compare(f"{name} (bar 0.9)", pairs, partial(rate, sink, VARIANTS[name]()), partial(rate, sink, PLAIN))


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--quick", action="store_true", help="shorter, fewer runs, a backlog of 100,000")
    options.add_argument("--only", default="a,b,c,d,e")
    options.add_argument("--beside", type=Path, metavar="CHECKOUT", help="compare with another checkout of esb")
    options.add_argument("--variants", metavar="NAMES", help=f"compare with the plain bus: {','.join(VARIANTS)}")
    given = options.parse_args()
    if given.variants and not set(given.variants.split(",")) <= VARIANTS.keys():
        options.error(f"the variants are {', '.join(VARIANTS)}")
    runs = 3 if given.quick else 5
    print(f"{os.cpu_count()} cores, Python {sys.version.split()[0]}")
    for package in (esb, esb_plugins):  # as pip does when it installs; a checkout may have no bytecode
        compileall.compile_dir(package.__path__[0], quiet=1)
    if given.beside:
        beside(given.beside, 8 if given.quick else 20)
        return
    if given.variants:
        compare_variants(given.variants.split(","), 6 if given.quick else 20)
        return
    parts = given.only.split(",")
    if "a" in parts:
        part_a(runs, 20_000 if given.quick else 60_000)
    if "b" in parts:
        part_b(runs, 4 if given.quick else 10)
    if "c" in parts:
        part_c(100_000 if given.quick else 1_000_000, 30_000)
    if "d" in parts:
        part_d(runs)
    if "e" in parts:
        part_e(runs, 10_000 if given.quick else 60_000, 3 if given.quick else 10)


if __name__ == "__main__":
    main()
