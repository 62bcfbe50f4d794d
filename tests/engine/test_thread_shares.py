"""Calls that hang in threads hold up only the target, source or route that has made them."""

import asyncio
import socket
import sys
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import uvloop
from msgspec import Struct
from support.small_configs import HEAD
from support.waiting import until

import esb
from esb.cli.run import _run_loop
from esb.plugin.thread_shares import MAX_IDLE_THREADS, THREADS_OF_OWNER, SharedThreads, threads_of
from esb.plugin.watchdog import allow_waiting
from esb.testing.harness import open_harness

MANY = 2 * THREADS_OF_OWNER
TARGETS = f"""[target.lost]
memory = "lost"
concurrency = {MANY}
[target.good]
memory = "good"
[route.lost]
from = {{ memory = "lost" }}
to = ["lost"]
[route.good]
from = {{ memory = "good" }}
to = ["good"]
"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    main: str


class LostMount:
    """Each call blocks until the mount is back."""

    def __init__(self) -> None:
        self.calls: list[object] = []
        self.is_back = threading.Event()

    def touch(self, value: object = None) -> object:
        self.calls.append(value)
        self.is_back.wait()
        return value

    async def until_share_is_used(self) -> None:
        await until(lambda: len(self.calls) >= THREADS_OF_OWNER)


@pytest.fixture
async def mount() -> AsyncIterator[LostMount]:
    asyncio.get_running_loop().set_default_executor(SharedThreads())
    yield (lost := LostMount())
    lost.is_back.set()


async def test_a_target_that_hangs_in_threads_delays_no_other_target(mount: LostMount) -> None:
    async with open_harness(HEAD + TARGETS) as bus:
        bus.targets["lost"].on_delivered = lambda: asyncio.to_thread(mount.touch)
        for _ in range(MANY):
            await bus.send("lost", "{}")
        await mount.until_share_is_used()
        await bus.send("good", bytes(100_000))  # the store writes and reads a large body in threads
        await until(lambda: bus.targets["good"].bodies)
        assert len(mount.calls) == THREADS_OF_OWNER
        mount.is_back.set()
        await bus.settled()
        assert len(mount.calls) == MANY


def waiting_step(mount: LostMount, *, blocking: bool = True) -> object:
    """A plugin with the step `wait`."""

    def wait_for_mount(message: esb.Message) -> list[esb.Message]:
        with allow_waiting(600):
            mount.touch()
        return [message]

    step = esb.Component(
        kind="step", name="wait", about="Waits", options=Options, main="main", example="{ wait = 'x' }",
        blocking=blocking, open=lambda *_: nullcontext(SimpleNamespace(apply=wait_for_mount)),
    )  # fmt: skip

    class Plugin:
        @esb.hook
        def esb_steps(self) -> list[esb.Component[Options]]:
            return [step]

    return Plugin()


@pytest.mark.parametrize(
    ("blocking", "size", "share"),
    [(True, 2, THREADS_OF_OWNER), (False, 300_000, THREADS_OF_OWNER // 2)],
    ids=["a blocking step", "large bodies"],
)
async def test_a_route_whose_step_hangs_in_threads_delays_no_other_route(
    mount: LostMount, blocking: bool, size: int, share: int
) -> None:
    text = TARGETS.replace('to = ["lost"]', 'do = [{ wait = "x" }]\nto = ["lost"]')
    text = text.replace('to = ["good"]', 'do = [{ read = "json" }]\nto = ["good"]')
    async with open_harness(HEAD + text, plugins=[waiting_step(mount, blocking=blocking)]) as bus:
        waiting = [asyncio.create_task(bus.send("lost", bytes(size))) for _ in range(MANY)]
        await until(lambda: len(mount.calls) >= share)
        waiting.append(asyncio.create_task(bus.send("good", "{}" + " " * 300_000)))
        try:
            await until(lambda: bus.targets["good"].bodies)
            assert len(mount.calls) == share
        finally:
            mount.is_back.set()
        await asyncio.gather(*waiting)


def test_connect_does_not_use_the_resolver_of_uvloop_which_all_targets_share(monkeypatch: pytest.MonkeyPatch) -> None:
    def find_nothing(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "asked in a thread")

    monkeypatch.setattr(socket, "getaddrinfo", find_nothing)
    with socket.create_server(("127.0.0.1", 0)) as server, pytest.raises(esb.Unavailable, match="asked in a thread"):
        uvloop.run(esb.connect(f"localhost:{server.getsockname()[1]}", esb.Frames()))


def test_the_loop_of_esb_run_shares_its_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> int:
        lost = LostMount()
        with threads_of("lost"):
            hanging = asyncio.gather(*(asyncio.to_thread(lost.touch) for _ in range(MANY)))
        releasing = asyncio.ensure_future(asyncio.to_thread(lost.is_back.set))
        try:
            await until(releasing.done)
        finally:
            lost.is_back.set()
        return len(await hanging)

    monkeypatch.setattr(sys, "setswitchinterval", lambda _: None)
    assert _run_loop(SimpleNamespace(bus=SimpleNamespace(egress=None)), main()) == MANY


async def test_the_members_of_a_group_have_a_share_each(mount: LostMount) -> None:
    group = f'[target.both]\nany_of = ["lost", "good"]\nconcurrency = {MANY}\n'
    async with open_harness(HEAD + TARGETS.replace('to = ["lost"]', 'to = ["both"]') + group) as bus:
        bus.targets["lost"].on_delivered = lambda: asyncio.to_thread(mount.touch)
        bus.targets["good"].on_delivered = lambda: asyncio.to_thread(mount.is_back.set)
        for _ in range(THREADS_OF_OWNER):
            await bus.send("lost", "{}")
        await mount.until_share_is_used()
        await bus.bus.pauses.pause("target", "lost", "test")
        await bus.send("lost", "{}")
        await until(mount.is_back.is_set)


@pytest.mark.parametrize(
    "work",
    ["staged.splitter.Splitter._split", "staged.request_reply.RequestReply._resume", "inbound.run_source"],
    ids=["a split", "requests", "a source"],
)
async def test_work_that_hangs_in_threads_leaves_the_store_its_threads(
    mount: LostMount, monkeypatch: pytest.MonkeyPatch, work: str
) -> None:
    async def hang(*_: object) -> None:
        await asyncio.gather(*(asyncio.to_thread(mount.touch) for _ in range(MANY)))
        await asyncio.Future()

    monkeypatch.setattr(f"esb.engine.{work}", hang)
    text = TARGETS.replace('to = ["lost"]', 'do = [{ read = "json" }, { split = "body" }]\nto = ["good"]')
    async with open_harness(HEAD + text) as bus:
        await bus.send("lost", "[]")
        await mount.until_share_is_used()
        sending = asyncio.create_task(bus.send("good", bytes(100_000)))
        try:
            await until(sending.done)
        finally:
            mount.is_back.set()
        await sending


async def test_a_bus_in_a_test_leaves_the_executor_of_the_loop_alone() -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(thread_name_prefix="own"))
    async with open_harness(HEAD + TARGETS):
        assert (await asyncio.to_thread(threading.current_thread)).name.startswith("own")


async def test_a_name_that_does_not_resolve_delays_no_other_connection(
    mount: LostMount, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *more, **named: resolve(host, *more, **named) if host else mount.touch([])
    )
    with threads_of("lost"):
        hanging = [asyncio.create_task(esb.connect_socket("", 1)) for _ in range(MANY)]
    await mount.until_share_is_used()
    with socket.create_server(("127.0.0.1", 0)) as server, await esb.connect_socket(*server.getsockname()) as connected:
        assert connected.getpeername() == server.getsockname()
    for task in hanging:
        task.cancel()
    mount.is_back.set()
    await asyncio.wait(hanging)


async def test_calls_beyond_the_share_wait_and_get_their_results_and_errors(mount: LostMount) -> None:
    loop = asyncio.get_running_loop()
    calls = [loop.run_in_executor(None, mount.touch, number) for number in range(MANY)]
    failing = loop.run_in_executor(None, int, "x")
    await mount.until_share_is_used()
    calls.pop().cancel()
    await asyncio.sleep(0)
    mount.is_back.set()
    assert await asyncio.gather(*calls) == list(range(MANY - 1))
    with pytest.raises(ValueError, match="invalid literal"):
        await failing
    assert sorted(mount.calls) == list(range(MANY - 1))


async def test_owners_that_call_one_after_the_other_use_the_same_threads() -> None:
    asyncio.get_running_loop().set_default_executor(SharedThreads())
    threads = set()
    for number in range(200):
        with threads_of(f"source {number}"):
            threads.add(await asyncio.to_thread(threading.get_ident))
    assert len(threads) < 100


@pytest.mark.parametrize(("burst_s", "kept"), [(600.0, THREADS_OF_OWNER), (0.0, MAX_IDLE_THREADS)])
async def test_the_threads_of_a_burst_end_and_later_calls_still_run(monkeypatch, burst_s, kept) -> None:
    monkeypatch.setattr("esb.plugin.thread_shares.BURST_S", burst_s)
    before = set(threading.enumerate())
    asyncio.get_running_loop().set_default_executor(SharedThreads())
    for _ in range(2):
        all_at_once = threading.Barrier(MANY)
        calls = []
        for number in range(all_at_once.parties):
            with threads_of(f"source {number}"):
                calls.append(asyncio.create_task(asyncio.to_thread(all_at_once.wait, 30)))
        await asyncio.gather(*calls)
        await until(lambda: len(set(threading.enumerate()) - before) == kept)
