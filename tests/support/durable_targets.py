"""Opens a shipped target against the stand-in of its sample, for the tests of what makes a delivery durable."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from support.waiting import TIMEOUT_S

from esb import Delivery, DeliveryError, Move, Script, StoreError
from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks.findings import Request
from esb.testing.plugin_checks.targets import TargetSession
from esb.testing.plugin_checks.trial import ComponentTrial

REGISTRY = load_plugins()
WAYS = ("deliver", "deliver_many", "deliver_pipelined")


@asynccontextmanager
async def target_with_peer(kind: str, folder: Path, **options: Any) -> AsyncIterator[TargetSession]:
    trial = ComponentTrial(REGISTRY.components["target", kind], REGISTRY, Request(), None)
    script = Script(folder)
    async with asyncio.timeout(TIMEOUT_S), trial.sample.target_peer(script) as of_peer:
        services = trial.configure(folder, {**of_peer, **options})
        async with services, trial.open(services) as target:
            yield TargetSession(trial, services, target, script)


def ways_of(target: Any) -> list[str]:
    return [way for way in WAYS if hasattr(target, way)]


async def is_delivered(target: Any, way: str, delivery: Delivery) -> bool:
    results: dict[int, Any] = {}
    try:
        if way == "deliver_pipelined":
            await target.deliver_pipelined({0: delivery}, results)
        elif way == "deliver_many":
            (results[0],) = await target.deliver_many([delivery])
        else:
            results[0] = await target.deliver(delivery)
    except DeliveryError:
        return False
    return not isinstance(results[0], Exception)


async def deliver_in_each_way(kind: str, folder: Path, **options: Any) -> None:
    async with target_with_peer(kind, folder, **options) as session:
        for way in ways_of(session.target):
            assert await is_delivered(session.target, way, session.new_delivery())


async def assert_awaits_confirmation(kind: str, folder: Path, refusal: Move = "no") -> None:
    """The peer takes the whole message, and only then refuses it. A target that does not wait reports a success."""
    async with target_with_peer(kind, folder) as session:
        for way in ways_of(session.target):
            for move in ("yes", refusal):
                session.script.seen.clear()
                session.script.moves.append(move)
                assert await is_delivered(session.target, way, session.new_delivery()) == (move == "yes"), way
                assert [made for _, made in session.script.seen] == [move], way


@contextmanager
def record_frames(peers: Any) -> Iterator[list[Any]]:
    """The frames that the stand-in of this module gets."""
    frames = []
    read = peers._frames

    async def recording(*streams: Any) -> AsyncIterator[Any]:
        async for frame in read(*streams):
            frames.append(frame)
            yield frame

    with mock.patch.object(peers, "_frames", recording):
        yield frames


def failing_counters() -> AbstractContextManager[Any]:
    """Lets each transaction of the counters fail."""
    return mock.patch("esb.features.counters.owner.serve", side_effect=StoreError("the disk fails"))
