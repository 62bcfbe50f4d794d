"""The pass that checks a whole body before its first part has the time limit for each part, as the split itself has."""

import time
from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any

import pytest
from msgspec import Struct
from support import held_items

from esb import Component, Decoded, DecodeError, Part, hook
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
step_timeout = "1s"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.r]
from = { memory = "in" }
do = [{ read = "slow" }, { split = "rows", whole = true }]
to = ["erp"]
"""
PARTS = 20


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    format: str


class Slow:
    """Its first pass takes longer than `step_timeout`."""

    media_type = "text/plain"
    is_first_pass = True

    def decode(self, body: bytes) -> Decoded:
        return Decoded({})

    decode_part = decode

    def encode(self, tree: Any, memory: Any = None) -> bytes:
        return b""

    def parts(self, chunks: Any, path: str) -> Iterator[Part]:
        for number in range(PARTS):
            end = time.thread_time() + 0.08 * self.is_first_pass
            while time.thread_time() < end:
                pass
            yield Part({"n": number}, b"%d" % number)
        self.is_first_pass = False


class SlowAfterError(Slow):
    """Its first pass is quick and ends with an error. The second, which skips those parts, is slow."""

    is_first_pass = False
    has_failed = False

    def parts(self, chunks: Any, path: str) -> Iterator[Part]:
        yield from super().parts(chunks, path)
        if not self.has_failed:
            self.has_failed = self.is_first_pass = True
            raise DecodeError("cut off")
        yield Part({"n": PARTS}, b"%d" % PARTS)


class Plugin:
    def __init__(self, codec: type[Slow] = Slow) -> None:
        self._codec = codec

    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        return [
            Component(
                kind="codec", name="slow", about="Numbers", options=Options, main="format",
                open=lambda options, context: nullcontext(self._codec()), example='do = [{ read = "slow" }]',
            )
        ]  # fmt: skip


async def test_a_body_of_many_parts_is_not_stopped_for_the_sum_of_their_times() -> None:
    async with open_harness(CONFIG, plugins=[Plugin()]) as bus:
        await bus.send("r", "numbers")
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == PARTS


async def test_a_split_that_continues_is_not_stopped_for_the_time_of_the_parts_that_it_skips() -> None:
    async with open_harness(CONFIG.replace(", whole = true", ""), plugins=[Plugin(SlowAfterError)]) as bus:
        await bus.send("r", "numbers")
        await bus.settled()
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="test"))
        bus.bus.outbound.wake()
        await bus.advance(1)
        assert len(bus.targets["erp"].bodies) == PARTS + 1
