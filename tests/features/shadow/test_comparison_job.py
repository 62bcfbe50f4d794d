"""The comparison is a periodic job, and runs although an earlier job meets a codec that crashes."""

import json
from contextlib import nullcontext
from typing import Any

from msgspec import Struct
from support.waiting import until

from esb import Component, Decoded, hook
from esb.features.shadow import queries
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.old]
memory = "old"
[target.new]
memory = "new"
[target.erp]
any_of = ["old", "new"]
by = "share:{body.id}"
shares = { new = "100%" }
compare = true
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
to = ["erp"]
[route.odd]
from = { memory = "odd" }
do = [{ read = "odd" }]
to = ["old"]
"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    odd: str = ""


class Odd:
    media_type = "text/odd"

    def decode(self, data: bytes) -> Decoded:
        raise KeyError("it knows no such letter")

    def encode(self, tree: Any, memory: Any = None) -> bytes:
        return b""


class Plugin:
    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        return [
            Component(
                kind="codec", name="odd", about="Chokes.", options=Options, main="odd",
                open=lambda options, context: nullcontext(Odd()), example='do = [{ read = "odd" }]',
            )
        ]  # fmt: skip


async def test_a_message_that_crashes_a_codec_affects_no_other() -> None:
    async with open_harness(CONFIG, plugins=[Plugin()]) as bus:
        await bus.send("odd", "?")
        await bus.send("orders", json.dumps({"id": 1}))

        async def is_compared() -> bool:
            await bus.advance(10)
            return bool(await bus.bus.store.query(queries.read_differences))

        await until(is_compared)
        assert [item.n for item in await bus.bus.store.query(queries.read_differences)] == [1]
