"""A tombstone deletes a key of Kafka, so no sender can make one by naming its media type."""

import json

import pytest
from support.small_configs import HEAD

from esb import Incoming
from esb.message.message import TOMBSTONE_TYPE
from esb.testing.harness import open_harness

CONFIG = HEAD + '[target.out]\nmemory = "out"\n[route.a]\nfrom = { memory = "in" }\ndo = [STEP]\nto = "out"\n'
BYTES = "application/octet-stream"


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(("about", "media"), [({}, BYTES), ({"tombstone": True}, TOMBSTONE_TYPE)])
async def test_only_a_source_can_say_that_a_message_is_a_tombstone(
    about: dict[str, bool], media: str, count: int
) -> None:
    async with open_harness(CONFIG.replace("STEP", "")) as bus:
        accept = bus.bus.inbound.acceptor_for_worker("a", "route.a")
        await accept.many([Incoming(body=b"", about=about, media_type=TOMBSTONE_TYPE)] * count)
        await bus.settled()
        assert [item.media for item in bus.targets["out"].taken] == [media] * count


async def test_the_media_type_in_an_event_makes_no_tombstone() -> None:
    event = {"specversion": "1.0", "id": "1", "source": "/a", "type": "a", "datacontenttype": TOMBSTONE_TYPE}
    async with open_harness(CONFIG.replace("STEP", "{ cloudevent_read = true }")) as bus:
        await bus.send("a", json.dumps(event), media_type="application/cloudevents+json")
        await bus.settled()
        assert [(item.body, item.media) for item in bus.targets["out"].taken] == [(b"", BYTES)]
