"""Requests between workers over a real socket: out of order, to an absent worker, and to one that ends."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from msgspec import Raw

from esb.errors import Busy, StoreError
from esb.features.workers.rpc import WorkerClient, serve


async def test_many_requests_share_one_connection_and_none_waits_for_another(tmp_path: Path) -> None:
    first = asyncio.Event()
    begun: list[int] = []

    async def answer(asked: Raw) -> int:
        number = msgspec.msgpack.decode(asked, type=int)
        begun.append(number)
        if number == 0:
            await first.wait()
        return number * 2

    other = WorkerClient("worker 2", tmp_path / "sock")
    async with serve(tmp_path / "sock", answer):
        slow = asyncio.ensure_future(other.request(0, int))
        assert await asyncio.gather(*(other.request(number, int) for number in range(1, 200))) == [*range(2, 400, 2)]
        assert not slow.done()
        first.set()
        assert await slow == 0
        assert begun == [*range(200)], "they were begun in their order"


async def test_an_absent_worker_gets_no_request_and_is_asked_again_when_it_is_back(tmp_path: Path) -> None:
    async def answer(asked: Raw) -> str:
        return "here"

    other = WorkerClient("worker 2", tmp_path / "sock")
    for _ in range(2):
        with pytest.raises(Busy, match="worker 2 is not available"):
            await other.request("there?", str)
        async with serve(tmp_path / "sock", answer):
            assert await other.request("there?", str) == "here"
        while other._connection is not None:  # the end of the connection arrives
            await asyncio.sleep(0)


async def test_a_request_to_a_worker_that_ends_before_it_answers_has_an_unknown_outcome(tmp_path: Path) -> None:
    asked_it = asyncio.Event()

    async def answer(asked: Raw) -> None:
        asked_it.set()
        await asyncio.Event().wait()

    other = WorkerClient("worker 2", tmp_path / "sock")
    async with serve(tmp_path / "sock", answer):
        asked = asyncio.ensure_future(other.request("?", str))
        await asked_it.wait()
    with pytest.raises(StoreError, match="ended before it answered"):
        await asked


async def test_a_failed_request_is_reported_to_the_caller_and_the_next_is_answered(tmp_path: Path) -> None:
    async def answer(asked: Raw) -> int:
        return 1 // msgspec.msgpack.decode(asked, type=int)

    other = WorkerClient("worker 2", tmp_path / "sock")
    async with serve(tmp_path / "sock", answer):
        with pytest.raises(StoreError):
            await other.request(0, int)
        assert await other.request(1, int) == 1


@pytest.mark.slow
async def test_a_frame_of_many_megabytes_arrives_whole(tmp_path: Path) -> None:
    async def answer(asked: Raw) -> int:
        return len(msgspec.msgpack.decode(asked, type=bytes))

    other = WorkerClient("worker 2", tmp_path / "sock")
    async with serve(tmp_path / "sock", answer):
        assert await other.request(b"x" * 20_000_000, int) == 20_000_000
