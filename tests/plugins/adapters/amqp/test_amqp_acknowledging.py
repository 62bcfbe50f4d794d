"""The amqp source acknowledges stored messages, and no others (R24)."""

import asyncio
from contextlib import nullcontext

import pytest
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.properties import Properties
from esb_plugins.adapters.amqp.sessions import QueueSession
from esb_plugins.adapters.amqp.source import SOURCE
from esb_plugins.adapters.amqp.window import RecentSizes, acknowledge
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of
from support.waiting import until

from esb import Consumer
from esb.errors import Busy, Invalid


class Client:
    """Remembers what was acknowledged."""

    def __init__(self) -> None:
        self.acknowledged: list[tuple[int, bool]] = []
        self.ended: asyncio.Future[None] = asyncio.Future()

    async def call(self, method: object, reply_type: type) -> object:
        return reply_type()

    def set_reading(self, is_wanted: bool) -> None:
        assert is_wanted

    def acknowledge(self, tag: int, *, multiple: bool = False) -> None:
        self.acknowledged.append((tag, multiple))


@pytest.mark.parametrize(
    ("stored", "kept", "output"),
    [
        ([1, 2, 3], [], [(3, True)]),
        ([4, 5], [2], [(4, False), (5, False)]),
        ([4, 5, 7, 8], [6], [(5, True), (7, False), (8, False)]),
        ([], [6], []),
    ],
)
async def test_several_are_acknowledged_at_once_only_up_to_the_first_that_stays_open_r24(
    stored: list[int], kept: list[int], output: list[tuple[int, bool]]
) -> None:
    client = Client()
    acknowledge(client, stored, kept)  # type: ignore[arg-type]
    assert client.acknowledged == output


FATES = {
    "no room": Busy("full"),
    "refused": Invalid("bad"),
    "a fault of the bus's own": RuntimeError("broken"),
}


@pytest.mark.parametrize("case", FATES)
async def test_a_message_that_is_not_stored_is_never_acknowledged_with_its_neighbours_r24(case: str) -> None:
    client = Client()
    context = make_context(FakeServices())
    options = options_of(SOURCE, url="amqp://mq/", queue="q")
    session = QueueSession(client, options, context, RecentSizes())
    for tag in (1, 2, 3):
        client.on_message(ReceivedMessage(tag, False, "", "q", Properties(message_id=str(tag)), b"%d" % tag))
    source = Consumer(context, lambda: nullcontext(session), "queue q")
    task = asyncio.ensure_future(source.run(FakeAccept([None, FATES[case], None])))
    await until(lambda: client.acknowledged)
    task.cancel()
    [end] = await asyncio.gather(task, return_exceptions=True)
    assert isinstance(end, asyncio.CancelledError), "an end of the session would return the window"
    assert client.acknowledged == [(1, True), (3, False)]
