"""Everyday jobs on esb, on the esb of another checkout, on a plain script and on Bento, in turns.

    python benchmarks/peers/everyday.py [--only gather] [--turns 3] [--scale 1] [--against CHECKOUT] [--bento PROGRAM]

Each output is checked. The table has the medians of the turns. In brackets is the median ratio to esb within a turn, so
esb is ahead where it is above 1. `routing_table` has only one turn."""

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from string import Template
from typing import Any
from urllib.parse import urljoin

import uvloop

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(path) for path in (HERE.parent, HERE.parents[1] / "tests")]

import everyday_table  # noqa: E402
from distance import DistantProxy  # noqa: E402
from everyday_jobs import HEAD, JOBS, Job, labels_table, write_labels  # noqa: E402
from process_usage import cpu_seconds  # noqa: E402
from products import NO_CLOUD  # noqa: E402
from sink import nginx  # noqa: E402
from support.bus_process import BusProcess  # noqa: E402
from support.servers.databases import PASSWORD, postgresql_server, sqlite_file  # noqa: E402
from support.servers.file_server import ACCOUNT, hand_over  # noqa: E402
from support.servers.sshd import Sshd, running_sshd  # noqa: E402
from support.waiting import until  # noqa: E402

FLOOR = "floor"
BENTO = "Bento"
WARM_UP_COUNT = 4
PAUSE_S = 0.01
Figures = dict[str, float]
"""The results of one turn, by what was measured. Less is better."""
Clock = Callable[[Callable[[], bool]], Awaitable[tuple[float, float]]]
"""Waits until a condition holds. Returns the seconds, and a product's processor time in them."""


@dataclass(frozen=True)
class Place:
    """Where one product does one job. The folders `drop` and `out` are below `folder`; `box` is on the SFTP server."""

    folder: Path
    environment: Mapping[str, str]
    proxy: DistantProxy | None = None

    def path(self, name: str) -> Path:
        return Path(self.environment["BOX"]) if name == "box" else self.folder / name


class Lines:
    """The JSON lines that a file gains from now on."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._start = file.stat().st_size if file.exists() else 0
        self._content = bytearray()
        self._count = 0

    def has(self, count: int) -> bool:
        with self._file.open("rb") as file:
            file.seek(self._start + len(self._content))
            more = file.read()
        self._content += more
        self._count += more.count(b"\n")
        return self._count >= count

    def values(self) -> list[Any]:
        self.has(0)
        return sorted(map(json.loads, self._content.splitlines()), key=lambda row: row["id"])


class Files:
    """The files with a JSON list that a folder gains from now on."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._earlier = set(list_files(folder))

    def has(self, count: int) -> bool:
        """Bento writes under the final name, so a file may be unfinished."""
        files = self._list_new()
        return len(files) >= count and all(file.read_bytes().rstrip().endswith(b"]") for file in files)

    def values(self) -> list[Any]:
        return [json.loads(file.read_bytes()) for file in self._list_new()]

    def _list_new(self) -> list[Path]:
        return sorted(set(list_files(self._folder)) - self._earlier)


def list_files(folder: Path) -> list[Path]:
    return [file for file in folder.glob("[!.]*") if file.suffix in (".json", ".csv", ".xml")]


def new_folder(stack: AsyncExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory()))


def start_server(job: Job, stack: AsyncExitStack) -> Sshd | dict[str, str]:
    """Returns the SFTP server, or the addresses of another server."""
    match job.server:
        case "sftp":
            return stack.enter_context(running_sshd())
        case "http":
            return {"API": urljoin(stack.enter_context(nginx()), "/labels")}
        case "sqlite":
            database = sqlite_file(new_folder(stack) / "labels.db")
            database.run(labels_table())
            return {"DATABASE": database.url, "DATABASE_FILE": str(database.file)}
        case "postgresql":
            database = stack.enter_context(postgresql_server())
            database.run(labels_table())
            return {"DATABASE": database.url, "PGPASSWORD": PASSWORD}
        case "":
            return {}


async def open_place(server: Sshd | dict[str, str], stack: AsyncExitStack) -> Place:
    folder = new_folder(stack)
    (folder / "drop").mkdir()
    (folder / "out").mkdir()
    write_labels(folder)
    if not isinstance(server, Sshd):
        return Place(folder, server)
    proxy = await stack.enter_async_context(DistantProxy(server.port).serving())
    login = {"SFTP_USER": ACCOUNT.pw_name, "KEY": str(server.key), "HOST_KEY": server.host_key}
    return Place(folder, {**login, "SFTP_ADDRESS": f"127.0.0.1:{proxy.port}", "BOX": str(server.folder())}, proxy)


def write_routes(job: Job, place: Place) -> None:
    (place.folder / "routes.toml").write_text(HEAD + Template(job.routes).substitute(place.environment))


async def time_process(
    bus: BusProcess, settle: Callable[[], Awaitable[object]], is_done: Callable[[], bool]
) -> tuple[float, float]:
    """The processor time also has the work after the last output, until `settle` returns."""
    process = bus.process
    assert process is not None
    began = time.perf_counter()
    used = cpu_seconds(process.pid)
    try:
        await until(lambda: process.poll() is not None or is_done(), "the whole output", pause=PAUSE_S)
        assert process.poll() is None, "the product has ended"
    except Exception as error:
        error.add_note(bus.tail())
        raise
    seconds = time.perf_counter() - began
    await settle()
    return seconds, cpu_seconds(process.pid) - used


@asynccontextmanager
async def running_esb(program: str, job: Job, place: Place) -> AsyncIterator[Clock]:
    async def is_settled() -> bool:
        _, status = await bus.ask("/status")
        return not any(target["waiting"] for target in status["targets"])

    write_routes(job, place)
    async with BusProcess(place.folder, [program, "run"], place.environment, fork=False).running() as bus:
        yield partial(time_process, bus, partial(until, is_settled, pause=0.1))


@asynccontextmanager
async def running_bento(program: str, job: Job, place: Place) -> AsyncIterator[Clock]:
    command = [program, "-c", str(HERE / "bento" / f"{job.name}.yaml")]
    bento = BusProcess(place.folder, command, {**NO_CLOUD, **place.environment}, fork=False)
    bento.start()
    try:
        yield partial(time_process, bento, partial(asyncio.sleep, 0))
    finally:
        bento.kill()


@asynccontextmanager
async def running_floor(job: Job, place: Place) -> AsyncIterator[Clock]:
    """The floor times itself, because some of its turns are as short as one tick of the system's clock."""

    async def time_floor(is_done: Callable[[], bool]) -> tuple[float, float]:
        assert floor.stdin and floor.stdout
        floor.stdin.write(b"\n")
        line = await floor.stdout.readline()
        assert line and is_done(), "the floor has failed"
        seconds, processor_s = map(float, line.split())
        return seconds, processor_s

    command = [sys.executable, str(HERE / "bare_everyday.py"), job.name]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    floor = await asyncio.create_subprocess_exec(
        *command, cwd=place.folder, env=os.environ | place.environment, **pipes
    )
    try:
        yield time_floor
    finally:
        await floor.communicate(b"")


async def take_turn(job: Job, place: Place, clock: Clock, numbers: range) -> Figures:
    """Gives a product these items, and waits until it has taken them and its output is whole. Checks the output."""

    def is_done() -> bool:
        """One file may stay, because Bento deletes its last file on an SFTP server only when the next one comes."""
        if place.proxy:
            waits["waits, s"] = place.proxy.waits_s
        return output.has(len(made)) and len(list_files(source)) <= 1

    waits: Figures = {}
    made = job.made(numbers)
    source = place.path(job.source)
    output = Lines(place.path(job.target) / "all.jsonl") if job.appends else Files(place.path(job.target))
    waiting = source.parent / "waiting"
    waiting.mkdir(exist_ok=True)
    for name, text in job.given(numbers).items():
        (waiting / name).write_text(text)
    for file in sorted(waiting.iterdir()):
        hand_over(file).rename(source / file.name)
    if place.proxy:
        place.proxy.waits_s = 0.0
    seconds, processor_s = await clock(is_done)
    if output.values() != made:
        raise ValueError(f"{job.name}: the output is wrong. It begins with {str(output.values())[:500]}")
    return {"time, s": seconds, "processor, s": processor_s, **waits}


async def compare(job: Job, count: int, programs: Mapping[str, str], turns: int) -> dict[str, list[Figures]]:
    """All products run during all turns, and only one has work at a time."""
    async with AsyncExitStack() as stack:
        server = start_server(job, stack)
        takers = {}
        for name, program in programs.items():
            place = await open_place(server, stack)
            start = {FLOOR: running_floor, BENTO: partial(running_bento, program)}.get(
                name, partial(running_esb, program)
            )
            takers[name] = partial(take_turn, job, place, await stack.enter_async_context(start(job, place)))
            await takers[name](range(WARM_UP_COUNT))
        figures: dict[str, list[Figures]] = {name: [] for name in programs}
        for first in range(WARM_UP_COUNT, WARM_UP_COUNT + turns * count, count):
            for name, take in takers.items():
                figures[name].append(await take(range(first, first + count)))
        return figures


async def compare_table(count: int, programs: Mapping[str, str]) -> dict[str, list[Figures]]:
    figures: dict[str, list[Figures]] = {name: [{}] for name in programs}
    async with AsyncExitStack() as stack:
        for name, program in programs.items():
            if name == FLOOR:
                figures[name] = [everyday_table.measure_floor(new_folder(stack), count)]
            elif name != BENTO:
                figures[name] = [await everyday_table.measure_esb(program, new_folder(stack), count)]
    return figures


def round_figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def describe(measure: str, turns: Sequence[Figures], of_esb: Sequence[Figures]) -> str:
    """The cell of a product. It is empty if the product has no such figure."""
    if measure not in turns[0]:
        return ""
    median = round_figure(statistics.median(turn[measure] for turn in turns))
    if turns is of_esb or not all(turn[measure] for turn in of_esb):
        return median
    ratio = statistics.median(turn[measure] / own[measure] for turn, own in zip(turns, of_esb, strict=True))
    return f"{median} ({ratio:,.1f})" if ratio >= 1 else f"{median} ({ratio:.2g})"


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def list_programs(against: Path | None, bento: str) -> dict[str, str]:
    """The program of each product, by its name in the table."""
    programs = {"esb": str(Path(sys.executable).parent / "esb")}
    if against:
        programs[f"esb of {against.name}"] = str(against / ".venv" / "bin" / "esb")
    programs[FLOOR] = sys.executable
    if bento:
        programs[BENTO] = bento
    return programs


async def main(given: argparse.Namespace) -> None:
    programs = list_programs(given.against, given.bento)
    print_row("job", "items", "measure", *programs)
    print_row(*["---"] * (3 + len(programs)))
    for name in given.only or (*JOBS, everyday_table.NAME):
        job = JOBS.get(name)
        count = max(round((job.count if job else everyday_table.ROWS) * given.scale), WARM_UP_COUNT)
        figures = await (compare(job, count, programs, given.turns) if job else compare_table(count, programs))
        for measure in figures["esb"][0]:
            cells = (describe(measure, turns, figures["esb"]) for turns in figures.values())
            print_row(f"`{name}`", f"{count:,}", measure, *cells)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", choices=[*JOBS, everyday_table.NAME], help="a job")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the number of items of each job")
    parser.add_argument("--against", type=lambda text: Path(text).absolute(), help="another checkout of esb")
    parser.add_argument("--bento", default=os.environ.get("PEERS_BENTO", ""), help="the program")
    return parser.parse_args()


if __name__ == "__main__":
    uvloop.run(main(arguments()))
