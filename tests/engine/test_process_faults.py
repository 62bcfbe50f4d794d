"""Crashes and stops of the process: every acknowledged message is there afterwards, and none twice."""

import asyncio
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from support import forked
from support.bus_process import BusProcess, Peer
from support.faulty_bus import (
    FILES,
    ORDERS,
    OUT,
    books,
    drained,
    dying,
    ended,
    injected,
    make,
    post,
    run_after,
    running,
    send_signal,
    taken,
    under_load,
)
from support.ports import free_port
from support.waiting import until

pytestmark = pytest.mark.slow

PEER = """
[target.peer]
http = "POST {address}/in"
id_header = "Idempotency-Key"
timeout = "20s"
concurrency = 4
[route.orders]
from = {{ http = "POST /orders" }}
to = ["peer"]
"""
ENDLESS_DRAIN = 'drain = "1h"'
"""A stop that waits for this limit does not end within a test."""


@asynccontextmanager
async def never_answering() -> AsyncIterator[tuple[str, asyncio.Event]]:
    """A target that takes a request and says nothing; the event says that one is there."""
    port, asked, never = free_port(), asyncio.Event(), asyncio.Event()

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        asked.set()
        await never.wait()
        return web.Response()

    runner = web.ServerRunner(web.Server(handle), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        yield f"http://127.0.0.1:{port}", asked
    finally:
        never.set()
        await runner.cleanup()


async def test_sigterm_under_load_drains_and_exits_0(tmp_path: Path) -> None:
    peer = Peer()
    acknowledged: set[bytes] = set()
    async with peer.serving():
        port = make(tmp_path, PEER.format(address=peer.address), bus=ENDLESS_DRAIN)
        running_bus = BusProcess(tmp_path)
        async with running(running_bus, port):
            async with under_load(port, 8, acknowledged):
                await until(lambda: len(acknowledged) > 100, "a load")
                send_signal(running_bus, signal.SIGTERM)
                assert await ended(running_bus) == 0, running_bus.tail()
            assert all(count == 1 for count in peer.taken.values()), "a clean stop repeats nothing"
        async with running(running_bus, port):
            await drained(running_bus)
            assert await running_bus.balanced()
            assert running_bus.stop() == 0
    arrived = {body for bodies in peer.bodies.values() for body in bodies}
    assert acknowledged <= arrived
    assert all(count == 1 for count in peer.taken.values()), "a clean stop repeats nothing"


async def test_a_second_sigterm_stops_at_once_and_what_was_under_way_is_kept(tmp_path: Path) -> None:
    async with never_answering() as (address, asked):
        port = make(tmp_path, PEER.format(address=address).replace('"20s"', '"1h"'), bus=ENDLESS_DRAIN)
        running_bus = BusProcess(tmp_path)
        async with running(running_bus, port):
            assert await post(port, b"kept") == 202
            await asyncio.wait_for(asked.wait(), 60)
            send_signal(running_bus, signal.SIGTERM)
            await until(lambda: "stopping" in running_bus.tail(), "it says that it stops")
            assert running_bus.process is not None
            assert running_bus.process.poll() is None, "one SIGTERM waits for what is under way"
            send_signal(running_bus, signal.SIGTERM)
            assert await ended(running_bus) == 1
        async with running(running_bus, port):
            _, status = await running_bus.ask("/status")
            assert [target["waiting"] for target in status["targets"]] == [1]
            assert await running_bus.balanced()


def left_to_do(folder: Path) -> list[Path]:
    """Files that lie in the watched folder or in `work`."""
    drop = folder / "drop"
    return [path for path in [*drop.glob("*"), *drop.glob("work/*")] if path.is_file()]


MEMORY = """
[target.out]
memory = "out"
"""
MOVES = [("rename", 3), ("unlink", 3)]
"""strace counts the calls of each thread. At the start the main thread unlinks a temporary file and the socket."""


@pytest.mark.strace
async def test_a_file_is_in_one_place_whenever_its_move_is_cut_off(tmp_path: Path) -> None:
    make(tmp_path, MEMORY + FILES)
    (tmp_path / "drop").mkdir()
    names: list[str] = []
    for number, (call, when) in enumerate(MOVES):
        for name in (f"{number}-{count}.txt" for count in range(14)):
            (tmp_path / "drop" / name).write_text(f"{name}\n")
            names.append(name)
        running_bus = BusProcess(tmp_path, injected(tmp_path, f"{call}:signal=SIGKILL:when={when}"))
        running_bus.start()
        assert await ended(running_bus) == -signal.SIGKILL, running_bus.tail()
        assert "/drop/" in (tmp_path / "strace.log").read_text()[-1000:], "it was the move of a file"
        there = [path for path in (tmp_path / "drop").rglob("*.txt") if path.is_file()]
        assert len({path.stat().st_ino for path in there}) == len(names), "every file is there, and none as two"
    running_bus = BusProcess(tmp_path)
    async with running(running_bus):
        await until(lambda: left_to_do(tmp_path) == [], "every file is put away")
        await drained(running_bus)
        _, account = await running_bus.ask("/account")
        assert account["balanced"]
        assert books(account)["accepted"] == len(names), "each file is one message"
    assert sorted(path.name for path in (tmp_path / "drop" / "done").iterdir()) == sorted(names)
    assert not (tmp_path / "drop" / "bad").exists()


DEATHS = [
    ("esb.engine.store.store:Store.accept", "before", 3),  # nothing is stored, and the resend is accepted once
    ("esb.engine.store.store:Store.accept", "after", 3),  # it is stored, and the resend is a known repeat
    ("esb_plugins.adapters.http.caller:HttpCaller.deliver", "before", 4),  # every target still gets it
    ("esb_plugins.adapters.http.caller:HttpCaller.deliver", "after", 4),  # it is repeated with the same id
    ("esb.engine.store.store:Store.settle", "after", 2),  # a dead letter is neither lost nor doubled
]
THREE = """
[target.one]
http = "POST {address}/one/in"
id_header = "Idempotency-Key"
[target.two]
http = "POST {address}/two/in"
id_header = "Idempotency-Key"
[target.no]
http = "POST {address}/no"
id_header = "Idempotency-Key"
[route.orders]
from = {{ http = "POST /orders" }}
to = ["one", "two", "no"]
"""


@asynccontextmanager
async def three_targets(taken: dict[str, list[bytes]]) -> AsyncIterator[str]:
    """`/one/in` and `/two/in` take what comes, by its id; `/no` refuses for good."""
    port = free_port()

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        body = await request.read()
        if request.path == "/no":
            return web.Response(status=422, text="never")
        taken.setdefault(request.headers["Idempotency-Key"], []).append(body)
        return web.Response()

    runner = web.ServerRunner(web.Server(handle), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        await runner.cleanup()


async def send_until_known(port: int, keys: list[str], running_bus: BusProcess) -> set[str]:
    """Sends a message a key, each with its key as the body, and each when the one before has its outcome or the bus is
    dead: no more than one is under way. Gives those that were acknowledged."""
    acknowledged: set[str] = set()
    for key in keys:
        if await post(port, key.encode(), key=key) == 202:
            acknowledged.add(key)
        with suppress(OSError, aiohttp.ClientError, TimeoutError):
            await drained(running_bus)
    return acknowledged


@pytest.mark.parametrize(("place", "when", "count"), DEATHS)
@pytest.mark.soak(ci_step=1)
async def test_a_crash_at_any_point_loses_nothing_and_makes_no_second_message(
    tmp_path: Path, place: str, when: str, count: int
) -> None:
    keys = [f"order-{number}" for number in range(6)]
    taken_by: dict[str, list[bytes]] = {}
    async with three_targets(taken_by) as address:
        port = make(tmp_path, THREE.format(address=address))
        running_bus = BusProcess(tmp_path, dying(place, when, count))
        async with running(running_bus, port):
            acknowledged = await send_until_known(port, keys, running_bus)
            assert await ended(running_bus) == -signal.SIGKILL, running_bus.tail()
        running_bus = BusProcess(tmp_path)
        async with running(running_bus, port):
            if place.endswith("Store.accept"):
                assert acknowledged < set(keys), "it died before its answer"
            assert await send_until_known(port, keys, running_bus) == set(keys), (
                "the same again is recognised or accepted"
            )
            await drained(running_bus)
            _, account = await running_bus.ask("/account")
            _, dead = await running_bus.ask("/held/dead")
    assert account["balanced"]
    assert books(account)["accepted"] == len(keys), "each key is one message"
    assert books(account, "deliveries")["planned"] == 3 * len(keys)
    assert books(account, "deliveries")["dead"] == len(keys), "never gone, never twice dead"
    for target in ("one", "two"):
        ids = [name for name in taken_by if name.endswith(f".{target}")]
        assert sorted(taken_by[name][0] for name in ids) == sorted(key.encode() for key in keys)
    assert sum(len(bodies) for bodies in taken_by.values()) <= 2 * len(keys) + 2, "repeats only what was under way"
    assert len(dead) > 0


@pytest.mark.parametrize("when", [22])
@pytest.mark.strace
async def test_a_crash_at_an_fdatasync_loses_nothing_that_was_acknowledged(tmp_path: Path, when: int) -> None:
    keys = [f"order-{number}" for number in range(30)]
    port = make(tmp_path, OUT + ORDERS)
    running_bus = BusProcess(tmp_path, injected(tmp_path, f"fsync,fdatasync:signal=SIGKILL:when={when}"))
    async with running(running_bus, port):
        acknowledged = await send_until_known(port, keys, running_bus)
        assert await ended(running_bus) == -signal.SIGKILL, running_bus.tail()
    assert 0 < len(acknowledged) < len(keys)
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port):
        await drained(running_bus)
        assert acknowledged <= {body.decode() for body in taken(tmp_path)}
        assert await send_until_known(port, keys, running_bus) == set(keys)
        await drained(running_bus)
        assert await running_bus.balanced()
    assert taken(tmp_path) == sorted(key.encode() for key in keys)


def asked(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """The output of a command in this folder."""
    return subprocess.run([*forked.esb(), *words], cwd=folder, capture_output=True, text=True, timeout=60, check=False)


async def test_a_broken_file_on_disk_does_not_keep_commands_from_the_running_bus(tmp_path: Path) -> None:
    port = make(tmp_path)
    async with running(BusProcess(tmp_path), port):
        config = tmp_path / "routes.toml"
        config.write_text(config.read_text() + "\nx = [")
        output = await asyncio.to_thread(asked, tmp_path, "status")
        assert output.returncode == 0, output.stderr
        assert ": running" in output.stdout
        assert "E101" in output.stderr
        assert "the last valid one" in output.stderr
        output = await asyncio.to_thread(asked, tmp_path, "pause", "route", "orders", "--reason", "wrong map")
        assert output.returncode == 0, output.stderr
    config.unlink()
    assert (await asyncio.to_thread(asked, tmp_path, "status")).returncode == 2


def test_a_bus_whose_admin_key_is_missing_says_so_in_one_line(tmp_path: Path) -> None:
    admin = f'admin = "127.0.0.1:{free_port()}"\nadmin_key = "secret:nobody_set_it"\n'
    make(tmp_path, OUT + ORDERS + '[secrets]\nnobody_set_it = "env:NOBODY_SET_IT"\n', bus=admin)
    output = asked(tmp_path, "run")
    assert output.returncode == 2
    assert "E180" in output.stderr
    assert "Traceback" not in output.stderr


async def test_a_plugin_that_ends_the_process_at_start_lets_no_message_be_taken(tmp_path: Path) -> None:
    make(tmp_path, OUT + FILES, bus='plugins = "mine"')
    (tmp_path / "drop").mkdir()
    (tmp_path / "drop" / "order.txt").write_text("kept")
    (tmp_path / "mine").mkdir()
    deadly = tmp_path / "mine" / "deadly.py"
    deadly.write_text("import os\nos._exit(3)\n")
    for _ in range(3):
        running_bus = BusProcess(tmp_path)
        running_bus.start()
        assert await ended(running_bus) == 3
        assert [path.name for path in left_to_do(tmp_path)] == ["order.txt"]
    deadly.write_text("raise RuntimeError('not today')\n")
    running_bus = BusProcess(tmp_path)
    async with running(running_bus):
        await until(lambda: taken(tmp_path) == [b"kept"], "the others run")
        output = await asyncio.to_thread(asked, tmp_path, "plugin", "list")
        assert "not today" in output.stdout + output.stderr
        assert running_bus.stop() == 0


async def test_sighup_stops_the_bus_like_sigterm_and_is_logged(tmp_path: Path) -> None:
    port = make(tmp_path)
    running_bus = BusProcess(tmp_path, run_after("import signal; signal.signal(signal.SIGHUP, signal.SIG_DFL)"))
    async with running(running_bus, port):
        send_signal(running_bus, signal.SIGHUP)
        assert await ended(running_bus) == 0
    assert "SIGHUP stops the bus" in running_bus.tail()
    assert "drained" in running_bus.tail()
