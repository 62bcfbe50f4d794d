"""Calls that hang in threads hold up only the target, source or route that has made them."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from esb_plugins.adapters.http.address import connect_socket
from msgspec import Struct
from support.small_configs import HEAD
from support.waiting import until

import esb
from esb.plugin.thread_shares import THREADS_OF_OWNER, share_threads, threads_of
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
def mount() -> Iterator[LostMount]:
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


async def test_a_route_whose_step_hangs_in_threads_delays_no_other_route(mount: LostMount) -> None:
    def wait_for_mount(message: esb.Message) -> list[esb.Message]:
        with allow_waiting(600):
            mount.touch()
        return [message]

    step = esb.Component(
        kind="step", name="wait", about="Waits", options=Options, main="main", example="{ wait = 'x' }", blocking=True,
        open=lambda *_: nullcontext(SimpleNamespace(apply=wait_for_mount)),
    )  # fmt: skip

    class Plugin:
        @esb.hook
        def esb_steps(self) -> list[esb.Component[Options]]:
            return [step]

    text = TARGETS.replace('to = ["lost"]', 'do = [{ wait = "x" }]\nto = ["lost"]')
    async with open_harness(HEAD + text, plugins=[Plugin()]) as bus:
        waiting = [asyncio.create_task(bus.send("lost", "{}")) for _ in range(MANY)]
        await mount.until_share_is_used()
        await bus.send("good", bytes(100_000))
        await until(lambda: bus.targets["good"].bodies)
        mount.is_back.set()
        await asyncio.gather(*waiting)


async def test_a_name_that_does_not_resolve_delays_no_other_connection(
    mount: LostMount, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *more, **named: resolve(host, *more, **named) if host else mount.touch([])
    )
    share_threads()
    with threads_of("lost"):
        hanging = [asyncio.create_task(connect_socket("", 1)) for _ in range(MANY)]
    await mount.until_share_is_used()
    with socket.create_server(("127.0.0.1", 0)) as server, await connect_socket(*server.getsockname()) as connected:
        assert connected.getpeername() == server.getsockname()
    for task in hanging:
        task.cancel()
    mount.is_back.set()
    await asyncio.wait(hanging)


async def test_calls_beyond_the_share_wait_and_get_their_results_and_errors(mount: LostMount) -> None:
    share_threads()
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
    share_threads()
    threads = set()
    for number in range(200):
        with threads_of(f"source {number}"):
            threads.add(await asyncio.to_thread(threading.get_ident))
    assert len(threads) < 100
