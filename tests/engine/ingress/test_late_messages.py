"""A message that its source has read late is as old as its `as_of`, so it overwrites no newer value."""

import json

from esb import Incoming
from esb.engine.ingress.source_runner import SourceState
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "a"
target.stock.http = "PUT https://shop.example.org/stock/{body.sku}"
route.r = { from.memory = "r", do = [{ read = "json" }], to = ["stock"] }
"""


async def test_a_late_message_is_sent_only_if_its_record_has_no_newer_value() -> None:
    async with open_harness(CONFIG) as harness:
        route = harness.bus.config.routes["r"]
        source = SourceState(route=route, spec=route.sources[0], name="route.r")
        accept = harness.bus.inbound._acceptor_for_source(source)
        as_of = harness.clock.now()
        await harness.advance(60)
        await harness.send("r", '{"sku": "a", "count": 1}')
        await harness.advance(60)
        for body in (b'{"sku": "a", "count": 2}', b'{"sku": "b", "count": 3}'):
            await accept(Incoming(body=body, as_of=as_of))
        await harness.settled()
        assert [json.loads(body)["count"] for body in harness.targets["stock"].bodies] == [1, 3]
