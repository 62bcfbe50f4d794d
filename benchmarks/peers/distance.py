"""A relay that puts a local server 20 ms away."""

import asyncio
import time

from support.fault_proxy import CHUNK, Proxy

ROUND_TRIP_S = 0.02


class DistantProxy(Proxy):
    """Delays all that goes to the server. Unlike with `Proxy.delay`, a request does not wait for the one before it.

    `waits_s` is the time in which at least one request was on its way."""

    waits_s = 0.0
    _last_arrival = 0.0

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, to_server: bool) -> None:
        if not to_server:
            await super()._pipe(reader, writer, to_server=False)
            return
        on_the_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
        forwarding = asyncio.create_task(_forward(on_the_way, writer))
        try:
            while data := await reader.read(CHUNK):
                arrival = time.monotonic() + ROUND_TRIP_S
                self.waits_s += min(ROUND_TRIP_S, arrival - self._last_arrival)
                self._last_arrival = arrival
                on_the_way.put_nowait((arrival, data))
        finally:
            forwarding.cancel()
        raise ConnectionResetError


async def _forward(on_the_way: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter) -> None:
    while True:
        arrival, data = await on_the_way.get()
        await asyncio.sleep(arrival - time.monotonic())
        if writer.is_closing():
            return
        writer.write(data)
