"""The `accept` of a source with `keep = "undelivered"`, whose requests leave no record."""

import asyncio
from collections.abc import AsyncIterable
from io import BytesIO
from pathlib import Path
from typing import Final

from esb.engine.ingress.acceptor import Acceptor
from esb.engine.unstored.responder import Responder
from esb.errors import Busy, EsbError, OverLimit
from esb.plugin.sources import Accepted, Incoming

MAX_HELD_BYTES: Final = 32_000_000
"""The large bodies of one source that are in memory together. A single one is limited only by its source."""


class UnstoredAcceptor:
    """The `accept` of a source whose requests are answered in memory, without being stored. It passes batches and files
    on to the wrapped `Acceptor`.
    """

    def __init__(self, acceptor: Acceptor, responder: Responder) -> None:
        self.close = acceptor.close
        self.many = acceptor.many
        self.many_after = acceptor.many_after
        self._acceptor = acceptor
        self._responder = responder
        self._held_bytes: dict[int, int] = {}

    async def __call__(self, message: Incoming, /) -> Accepted:
        """Plans and answers one request in memory, and returns its reply. A file is accepted as usual."""
        if isinstance(message.body, Path):
            return await self._acceptor(message)
        acceptor = self._acceptor
        context = self._acceptor.context
        started = context.clock.now()
        try:
            if message.only_repeat:
                raise OverLimit("no response is kept for a repeat", retry_after=1.0, code="A631")
            data = message.body if isinstance(message.body, bytes) else await self._collect(id(message), message.body)
            await asyncio.sleep(0)  # requests that pass a step together find its code in the processor's cache
            planned = await acceptor.preparer.prepare_unstored(message, data, started)
            answering = self._responder.answer_unrecorded(planned, acceptor.reply, message.is_abandoned)
            reply = await context.wrapper.wrap("reply", message, answering)
        except EsbError as error:
            context.counters.refused(acceptor.route, error.code)
            raise
        finally:
            self._held_bytes.pop(id(message), None)
        context.counters.accepted(acceptor.route, context.clock.now() - started)
        return Accepted(id=planned.message.uid, reply=reply, version=planned.version)

    async def _collect(self, request: int, stream: AsyncIterable[bytes]) -> bytes:
        """Reads a large body. Raises Busy when others have taken the memory."""
        body = BytesIO()
        async for chunk in stream:
            body.write(chunk)
            self._held_bytes[request] = body.tell()
            if len(self._held_bytes) > 1 and sum(self._held_bytes.values()) > MAX_HELD_BYTES:
                raise Busy("too many large requests are in memory")
        return body.getvalue()
