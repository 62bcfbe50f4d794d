"""Measures `sftp`, `ftp` or `smb` beside the bare library, for the benchmarks. No login counts."""

import time
from collections.abc import Awaitable, Callable
from typing import Any

from support.plugin_context import FakeAccept, running
from support.remote_folders import Server, delivery_of, opened, services_for
from support.waiting import until

BODY = b"LIN+1++4000862141404:SRS'QTY+21:48'" * 60


async def compare(
    server: Server, count: int, send: Callable[[str], Awaitable[None]], receive: Callable[[str, Any], Awaitable[None]]
) -> dict[str, tuple[float, float]]:
    """`send(path)` writes one file with the library, and `receive(folder, accept)` takes all files of a folder."""

    async def rate(work: Awaitable[object]) -> float:
        begun = time.perf_counter()
        await work
        return count / (time.perf_counter() - begun)

    async def each(call: Callable[[str], Awaitable[object]]) -> None:
        for number in range(count):
            await call(str(number))

    async def next_poll() -> None:
        polls = len(services.healths)
        await until(lambda: len(services.healths) > polls, pause=0.002)

    ours, bare, watched, services, accept = *(server.folder() for _ in range(3)), services_for(server), FakeAccept()
    async with opened("target", server, ours) as target:
        await target.deliver(delivery_of("0", BODY))
        (ours / "0").unlink()
        sent = await rate(each(lambda name: target.deliver(delivery_of(name, BODY, name))))
    bare_sent = await rate(each(lambda name: send(f"{bare}/{name}")))
    async with opened("source", server, watched, services, after="delete") as source, running(source, accept):
        await next_poll()
        ours.replace(watched)
        begun = time.perf_counter()
        while len(accept.taken) < count or any(watched.iterdir()):
            await next_poll()
        received = count / (time.perf_counter() - begun)
    return {"send": (sent, bare_sent), "receive": (received, await rate(receive(str(bare), FakeAccept())))}
