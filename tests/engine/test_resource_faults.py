"""Short of disk, locks, file descriptors, memory or processor time, the bus refuses or waits, and resumes by itself."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support import forked
from support.bus_process import ESB, BusProcess, Peer
from support.faulty_bus import (
    ORDERS,
    OUT,
    cpu_seconds,
    drained,
    injected,
    make,
    post,
    resident,
    run_after,
    running,
    send_signal,
    small_disk,
    taken,
    under_load,
)
from support.full_disk import Small, check_full_disk, fill, status_becomes
from support.ports import free_port
from support.waiting import measure_for, prolong_fault, until

pytestmark = pytest.mark.slow

PEER = """
[target.peer]
http = "POST {address}/in"
id_header = "Idempotency-Key"
timeout = "1s"
[route.orders]
from = {{ http = "POST /orders" }}
to = ["peer"]
"""


async def test_a_full_disk_refuses_and_resumes_by_itself(tmp_path: Path) -> None:
    await check_full_disk(tmp_path, "embedded")


async def _admin_answers(running_bus: BusProcess) -> bool:
    """The sources open before the admin API."""
    try:
        return bool(await running_bus.ask("/health"))
    except aiohttp.ClientConnectorError:
        return False


async def test_a_bus_starts_on_a_full_disk_and_sends_what_waits_r9(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", "110m"):
        port = make(tmp_path, bus='data = "disk/var"')
        running_bus, ballast = Small(tmp_path), tmp_path / "disk" / "ballast"
        (tmp_path / "out").touch()
        async with running(running_bus, port):
            assert await post(port, b"waits") == 202
            assert running_bus.stop() == 0
        (tmp_path / "out").unlink()
        fill(ballast)
        with subprocess.Popen([*ESB, "run"], cwd=tmp_path) as process:
            try:
                await status_becomes(port, 503, b"refused")
                await until(lambda: _admin_answers(running_bus))
                await drained(running_bus)
            finally:
                process.terminate()
        assert list(taken(tmp_path)) == [b"waits"]
        fill(ballast)
        ended = await asyncio.to_thread(
            subprocess.run, [*forked.esb(), "run"], cwd=tmp_path, capture_output=True, timeout=60
        )
        assert b"S520" in ended.stderr
        assert b"Traceback" not in ended.stderr


@pytest.mark.strace
async def test_a_failed_fdatasync_is_never_an_acknowledgement(tmp_path: Path) -> None:
    port = make(tmp_path)
    running_bus = BusProcess(tmp_path, injected(tmp_path, "fsync,fdatasync:error=EIO:when=22..24"))
    answers = {}

    async def is_next_accepted() -> bool:
        body = f"order-{len(answers)}".encode()
        answers[body] = await post(port, body)
        return answers[body] == 202

    async with running(running_bus, port):
        for _ in range(25):
            await is_next_accepted()
        assert "disk I/O error): it is opened again" in running_bus.tail(1000)
        # strace counts the calls of each thread, so the fault comes again for each new connection.
        await until(is_next_accepted, "a new connection goes on")
        assert set(answers.values()) <= {202, 503}
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port):
        await drained(running_bus)
        assert await running_bus.balanced()
    assert {body for body, status in answers.items() if status == 202} <= set(taken(tmp_path))


async def test_a_store_locked_by_another_program_is_waited_for_then_refused(tmp_path: Path) -> None:
    port = make(tmp_path)
    impatient = "import sys, esb.engine.store.writer as w; w.LOCK_TIMEOUT_S = 8.0; from esb.cli import main; sys.argv[0] = 'esb'; main()"
    running_bus = BusProcess(tmp_path, [sys.executable, "-c", impatient, "run", "-f", "routes.toml"])
    async with running(running_bus, port):
        other = sqlite3.connect(tmp_path / "var" / "esb.db", isolation_level=None)
        other.execute("BEGIN IMMEDIATE")
        waiting = asyncio.ensure_future(post(port, b"waits"))
        code, _ = await running_bus.ask("/health")
        assert code == 200
        assert not waiting.done(), "the lock holds the loop"
        other.execute("COMMIT")
        assert await waiting == 202
        other.execute("BEGIN IMMEDIATE")
        assert await post(port, b"refused") == 503
        other.execute("COMMIT")
        other.close()
        assert await post(port, b"after") == 202
        second = subprocess.run([*forked.esb(), "run"], cwd=tmp_path, capture_output=True, text=True)
        assert second.returncode == 3
        assert "S540" in second.stderr
        assert running_bus.process is not None
        assert str(running_bus.process.pid) in second.stderr, "it names who has the store"
        await drained(running_bus)
        assert taken(tmp_path) == [b"after", b"waits"]
        assert await running_bus.balanced()


async def test_without_file_descriptors_the_bus_does_not_spin_and_recovers(
    tmp_path: Path,
) -> None:
    port = make(tmp_path)
    running_bus = BusProcess(tmp_path, ["prlimit", "--nofile=64:64", *ESB, "run", "-f", "routes.toml"])
    async with running(running_bus, port):
        assert await post(port, b"before") == 202
        crowd = []
        for _ in range(120):
            try:
                crowd.append((await asyncio.wait_for(asyncio.open_connection("127.0.0.1", port), 1))[1])
            except OSError, TimeoutError:
                break
        assert len(crowd) > 50
        assert running_bus.process is not None
        begun = cpu_seconds(running_bus.process.pid)
        await measure_for(1)
        assert cpu_seconds(running_bus.process.pid) - begun < 0.6, "it spins"
        assert running_bus.process.poll() is None
        for writer in crowd:
            writer.close()
        await status_becomes(port, 202, b"after")
        await drained(running_bus)
        assert {b"before", b"after"} <= set(taken(tmp_path))
        assert running_bus.stop() == 0


async def test_a_process_that_was_stopped_goes_on_and_repeats_only_with_the_same_id(tmp_path: Path) -> None:
    peer = Peer()
    sent: set[bytes] = set()
    async with peer.serving():
        port = make(tmp_path, PEER.format(address=peer.address))
        running_bus = BusProcess(tmp_path)
        async with running(running_bus, port):
            async with under_load(port, 4, sent):
                await until(lambda: len(sent) > 40, "a load")
                send_signal(running_bus, signal.SIGSTOP)
                # Longer than the target's timeout: what was under way looks late when the process goes on.
                await prolong_fault(1.5)
                before = len(sent)
                send_signal(running_bus, signal.SIGCONT)
                await until(lambda: len(sent) > before + 40, "the load goes on")
            await drained(running_bus)
            assert await running_bus.balanced()
            assert running_bus.stop() == 0
    bodies = [set(found) for found in peer.bodies.values()]
    assert all(len(found) == 1 for found in bodies), "one id is one message"
    arrived = [next(iter(found)) for found in bodies]
    assert sent <= set(arrived)
    assert len(arrived) == len(set(arrived)), "one message is one id"
    assert sum(peer.taken.values()) - len(peer.taken) <= 16, "only what was under way comes twice"


class Unheard(BusProcess):
    """A bus whose output nobody reads any more."""

    def start(self) -> None:
        reading, writing = os.pipe()
        with self.log.open("ab"):
            self.process = subprocess.Popen(
                self._command, cwd=self.folder, env=self._env, stdout=writing, stderr=writing, start_new_session=True
            )
        os.close(writing)
        os.close(reading)


async def test_a_bus_whose_output_is_closed_keeps_routing(tmp_path: Path) -> None:
    files = '[route.files]\nfrom = { file = "away", settled = "50ms", every = "50ms" }\nto = ["lost"]\n'
    lost = '[target.lost]\nfile = "routes.toml/no"\nname = "x"\n'
    port = make(tmp_path, OUT + ORDERS + lost + files.replace('to = ["lost"]', 'to = ["out", "lost"]'))
    running_bus = Unheard(tmp_path)
    async with running(running_bus, port):
        for number in range(5):
            assert await post(port, f"{number}".encode()) == 202
        await until(lambda: len(taken(tmp_path)) == 5, "they arrive")
        (tmp_path / "away").mkdir()
        (tmp_path / "away" / "one.txt").write_text("from a file")
        await until(lambda: b"from a file" in taken(tmp_path), "files too")
        second = subprocess.run(
            [*forked.esb(), "pause", "orders", "--reason", "night"], cwd=tmp_path, capture_output=True
        )
        assert second.returncode in (0, 2)
        _, status = await running_bus.ask("/status")
        assert status["log_lines_lost"] > 0, "what could not be written is counted"
        _, metrics = await running_bus.ask("/metrics")
        (figure,) = [line for line in metrics.splitlines() if line.startswith("esb_log_lines_lost ")]
        assert float(figure.split()[1]) >= status["log_lines_lost"]
        output = subprocess.run([*forked.esb(), "status"], cwd=tmp_path, capture_output=True, text=True)
        assert "log lines were lost" in output.stdout
        assert running_bus.stop() == 0


JUMPING = """
import sys, time
from pathlib import Path
real, place = time.time, Path("jump")
def moved():
    try:
        return real() + float(place.read_text())
    except (OSError, ValueError):
        return real()
time.time = moved
from esb.cli import main
sys.argv = ["esb", "run", "-f", "routes.toml"]
main()
"""


async def test_a_jump_of_the_wall_clock_by_a_year_expires_and_repeats_nothing(tmp_path: Path) -> None:
    peer = Peer(failing=1.0)
    config = PEER.format(address=peer.address).replace("timeout =", 'expires = "1h"\ntimeout =')
    port = make(tmp_path, config)
    command = [sys.executable, "-c", JUMPING]
    async with peer.serving():
        running_bus = BusProcess(tmp_path, command)
        async with running(running_bus, port):
            begun = time.monotonic()
            for number in range(5):
                assert await post(port, f"{number}".encode()) == 202
            (tmp_path / "jump").write_text(str(365 * 86400))
            assert await post(port, b"during") == 202
            await measure_for(1)
            attempts = await attempts_when(running_bus, lambda counts: 0 not in counts)
            assert len(attempts) == 6, "nothing expired"
            assert time.monotonic() - begun >= max(attempts) / 15, "a wait of up to 400 ms between two tries stays one"
            assert running_bus.stop() == 0
        running_bus = BusProcess(tmp_path, command)
        async with running(running_bus, port):
            assert "the clock jumped by" in running_bus.tail(), "a start after a jump says so"
            begun = time.monotonic()
            before = [row["attempts"] for row in await waiting(running_bus)]
            await measure_for(1)
            after = await attempts_when(running_bus, lambda counts: counts != before)
            assert len(before) == len(after) == 6, "and nothing expires or is too old before a person agrees (R12)"
            assert time.monotonic() - begun >= (sum(after) - sum(before)) / (6 * 15) > 0, "tried, and not in a storm"
            peer.failing = 0.0
            await drained(running_bus)
            assert await running_bus.balanced()
            assert running_bus.stop() == 0
    assert sorted(b"".join(set(bodies)) for bodies in peer.bodies.values()) == [b"0", b"1", b"2", b"3", b"4", b"during"]


async def attempts_when(running_bus: BusProcess, holds: Callable[[list[int]], bool]) -> list[int]:
    """The attempts of each waiting delivery, once the condition holds for them."""

    async def matching() -> list[list[int]]:
        counts = [row["attempts"] for row in await waiting(running_bus)]
        return [counts] if holds(counts) else []

    return (await until(matching))[0]


async def waiting(running_bus: BusProcess) -> list[dict[str, Any]]:
    """The deliveries that wait."""
    _, found = await running_bus.ask("/waiting")
    rows: list[dict[str, Any]] = found["deliveries"]
    return rows


def burner() -> subprocess.Popen[bytes]:
    """A process that computes for ever on the first processor."""
    return subprocess.Popen(["taskset", "-c", "0", sys.executable, "-c", "while True: pass"])


async def test_every_sender_is_answered_on_one_processor_shared_with_four_busy_processes(tmp_path: Path) -> None:
    port = make(tmp_path)
    running_bus = BusProcess(tmp_path, run_after("import os; os.sched_setaffinity(0, [0])"))
    async with running(running_bus, port):
        burners = [burner() for _ in range(4)]
        try:
            for number in range(10):
                code, _ = await running_bus.ask("/health")
                assert code == 200
                assert await post(port, f"{number}".encode()) == 202
            await until(lambda: len(taken(tmp_path)) == 10, "they are delivered")
        finally:
            for process in burners:
                process.kill()
                process.wait()


async def test_a_backlog_costs_disk_and_not_memory(tmp_path: Path) -> None:
    """Many messages for a target that is away, at once: what is over the window waits in the store."""
    port = make(tmp_path, PEER.format(address=f"http://127.0.0.1:{free_port()}"))
    body = bytes(60_000)
    running_bus = BusProcess(tmp_path, fork=False)
    async with running(running_bus, port):
        assert running_bus.process is not None
        assert await post(port, body) == 202
        before = resident(running_bus.process.pid)
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=200)) as session:

            async def send() -> int:
                async with session.post(f"http://127.0.0.1:{port}/orders", data=body) as answer:
                    return answer.status

            statuses = await asyncio.gather(*(send() for _ in range(2500)))
        assert set(statuses) <= {202, 503}
        assert statuses.count(202) > 1000
        grown = resident(running_bus.process.pid) - before
        assert grown < 100_000_000, f"{statuses.count(202) * len(body)} bytes wait, {grown} of them in memory"
