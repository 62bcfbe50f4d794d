"""The broker's side of a job: queues that are new, filled, counted and emptied. It uses esb's AMQP client, because
filling and emptying would otherwise take longer than the jobs."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import batched

from esb_plugins.adapters.amqp.client import Client, Login, publish_frame
from esb_plugins.adapters.amqp.properties import HeaderPattern, Properties, encode_short_string
from judge import Came
from pamqp import commands

AT_ONCE = 1000
TAKE_TIMEOUT_S = 120.0


class Queues:
    """Some queues of one broker."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._numbers = itertools.count()

    async def fresh(self, *names: str) -> None:
        """They are there and empty. They are quorum queues, so confirmed means fsynced."""
        for name in names:
            await self._client.call(commands.Queue.Delete(queue=name), commands.Queue.DeleteOk)
            declare = commands.Queue.Declare(queue=name, durable=True, arguments={"x-queue-type": "quorum"})
            await self._client.call(declare, commands.Queue.DeclareOk)

    async def fill(self, name: str, bodies: Sequence[bytes]) -> None:
        """Returns when all are confirmed."""
        method = publish_frame(encode_short_string("exchange", ""), encode_short_string("queue", name))
        header = HeaderPattern(Properties(content_type="application/xml", delivery_mode=2))
        for batch in batched(bodies, AT_ONCE, strict=False):
            named = [(body, f"{name}-{next(self._numbers)}") for body in batch]
            confirms = self._client.publish([(method, header.encode(len(body), id, 0), body, id) for body, id in named])
            await confirms.complete
            if failure := next(filter(None, confirms.outcomes.values()), None):
                raise failure

    async def count(self, *names: str) -> int:
        """Messages that wait in them together."""
        found = 0
        for name in names:
            queue = await self._client.call(commands.Queue.Declare(queue=name, passive=True), commands.Queue.DeclareOk)
            found += queue.message_count or 0
        return found

    async def take(self, *names: str) -> list[Came]:
        """Everything that is in them, each with its queue."""
        taken: list[Came] = []
        for name in names:
            count = len(taken) + await self.count(name)
            self._client.on_message = lambda got, name=name: taken.append(  # type: ignore[misc]
                Came(name, got.properties.message_id, got.body)
            )
            await self._client.call(commands.Basic.Consume(queue=name, no_ack=True), commands.Basic.ConsumeOk)
            async with asyncio.timeout(TAKE_TIMEOUT_S):
                while len(taken) < count:
                    await asyncio.sleep(0.02)
        return taken


@asynccontextmanager
async def connected(port: int) -> AsyncIterator[Queues]:
    client = Client()
    try:
        await client.open(Login("127.0.0.1", port, "/", "guest", "guest", heartbeat=0, name="benchmark"))
        await client.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
        yield Queues(client)
    finally:
        await client.close()
