"""The source and the target `serial`, against pseudo-terminals of socat."""

import asyncio
import os
import termios
from contextlib import asynccontextmanager

import pytest
import uvloop
from esb_plugins.adapters.stream.serial import SERIAL_SOURCE, SERIAL_TARGET
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.servers.socat import read, serial_device
from support.waiting import until

from esb import Busy, Delivery, OptionError, Unavailable


@asynccontextmanager
async def source(accept, services, path, **given):
    options = options_of(SERIAL_SOURCE, device=str(path), **given)
    async with SERIAL_SOURCE.open(options, make_context(services)) as opened, running(opened, accept):
        yield


def target(path, **given):
    return SERIAL_TARGET.open(options_of(SERIAL_TARGET, device=str(path), **given), make_context(FakeServices()))


def delivery(body):
    return Delivery(id="d", message_id="m", route="r", target="t", content=body)


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.socat
def test_a_scale_is_read_while_the_bus_is_busy_and_after_it_was_plugged_in_again(new_loop, tmp_path):
    async def weigh():
        accept, services, path = FakeAccept([Busy("full")]), FakeServices(), tmp_path / "tty"
        async with source(accept, services, path, frame="crlf"):
            await until(lambda: any("no such file" in reason for _, _, reason in services.healths))
            for count in (1, 2):
                async with serial_device(path) as scale:
                    await until(lambda: services.open_connections == 1)
                    scale.stdin.write(b"%d kg\r\n" % count)
                    await until(lambda count=count: len(accept.taken) == count)
                await until(lambda: services.open_connections == 0)
        assert [item.body for item in accept.taken] == [b"1 kg", b"2 kg"]

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(weigh())


@pytest.mark.socat
async def test_a_device_gets_its_ack_at_the_configured_speed_and_nobody_else_gets_the_line(tmp_path):
    services, path = FakeServices(), tmp_path / "tty"
    async with (
        serial_device(path) as device,
        source(FakeAccept(), services, path, frame="stx-etx", ack="<ACK>", baud=2400),
    ):
        await until(lambda: services.open_connections == 1)
        device.stdin.write(b"noise\x02a\x03")
        assert await read(device, 1) == b"\x06"
        line = os.open(path, os.O_RDONLY | os.O_NOCTTY)
        speed = termios.tcgetattr(line)[4]
        os.close(line)
        assert speed == termios.B2400
        async with target(path, frame="lf") as opened:
            with pytest.raises(Unavailable, match="another program has it"):
                await opened.deliver(delivery(b"a"))


@pytest.mark.socat
async def test_a_request_gets_its_reply(tmp_path):
    path = tmp_path / "tty"
    async with serial_device(path, "EXEC:sed -u s/^/re-/"), target(path, frame="lf", answer=True) as opened:
        assert [(await opened.deliver(delivery(body))).reply.body for body in (b"a", b"b")] == [b"re-a", b"re-b"]


@pytest.mark.socat
async def test_a_line_that_was_silent_is_used_again_and_takes_more_than_its_buffer(tmp_path):
    path, large = tmp_path / "tty", b"x" * 300_000
    async with serial_device(path) as device, target(path, frame="stx-etx", ack="<ACK>") as opened:
        unanswered = asyncio.create_task(opened.deliver(delivery(b"a")))
        await read(device, 3)
        unanswered.cancel()
        sending = asyncio.create_task(opened.deliver(delivery(large)))
        assert await read(device, len(large) + 2) == b"\x02" + large + b"\x03"
        device.stdin.write(b"\x06")
        assert (await sending).note == "acknowledged"


def test_a_line_needs_an_end_of_its_messages():
    with pytest.raises(OptionError, match="nothing ends a message"):
        SERIAL_SOURCE.check(options_of(SERIAL_SOURCE, device="/dev/ttyS0", frame={"start": "<STX>"}))
