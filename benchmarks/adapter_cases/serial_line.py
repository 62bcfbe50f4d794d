"""`serial` against the streams of pyserial-asyncio-fast, on a pseudo-terminal: each message waits for its ACK."""

import asyncio
import os
import tty

from adapter_cases.tcp import BODY, DIALECT, bare_sender, rate
from esb_plugins.adapters.stream.serial import SERIAL_TARGET
from serial_asyncio_fast import open_serial_connection
from support.plugin_context import FakeServices, make_context, options_of

from esb import Delivery


async def measure(count: int) -> dict[str, tuple[float, float]]:
    loop, (device, line) = asyncio.get_running_loop(), os.openpty()
    tty.setraw(line)
    loop.add_reader(device, lambda: os.write(device, b"\x06" * os.read(device, 65536).count(b"\x03")))
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=BODY)
    try:
        options = options_of(SERIAL_TARGET, device=os.ttyname(line), **DIALECT)
        async with SERIAL_TARGET.open(options, make_context(FakeServices())) as target:
            sent = await rate(count, lambda: target.deliver(delivery))
        streams = await open_serial_connection(url=os.ttyname(line))
        bare = await bare_sender(count, streams)
        await streams[1].wait_closed()
    finally:
        loop.remove_reader(device)
        os.close(device)
        os.close(line)
    return {"send": (sent, bare)}
