"""The source and the target `tcp`, against socat."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest
import uvloop
from esb_plugins.adapters.stream.tcp import TCP_SOURCE, TCP_TARGET
from support.certificates import Authority
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.ports import free_port
from support.servers.socat import client, is_listening, listening, read, server, socat
from support.waiting import pace, until

from esb import Busy, Delivery, Invalid, MaybeSent, OptionError, Rejected, Reply, Unavailable
from esb.admin.store import message_queries
from esb.testing.harness import open_harness

HANDSHAKE = {"frame": "stx-etx", "ack": "<ACK>", "nak": "<NAK>"}
FRAMINGS = {
    "stx-etx": ("stx-etx", b"\x02one\x03\x02two\x03"),
    "delimiter": ({"end": "|<0xFF>"}, b"one|\xfftwo|\xff"),
    "line": ("crlf", b"one\r\ntwo\r\n"),
    "length": ({"length": 2}, b"\x00\x03one\x00\x03two"),
    "digits": ({"length": {"size": 4, "order": "digits", "inclusive": True}}, b"0007one0007two"),
    "fixed": ({"size": 3}, b"onetwo"),
}


@asynccontextmanager
async def source(accept, port, services=None, **given):
    options = options_of(TCP_SOURCE, address=f"127.0.0.1:{port}", **given)
    async with TCP_SOURCE.open(options, make_context(services or FakeServices())) as opened, running(opened, accept):
        yield


def target(port, **given):
    return TCP_TARGET.open(options_of(TCP_TARGET, address=f"127.0.0.1:{port}", **given), make_context(FakeServices()))


def delivery(body):
    return Delivery(id="d", message_id="m", route="r", target="t", content=body)


def bodies(accept):
    return [item.body for item in accept.taken]


def config_text(port, options, route="", target='memory = "erp"'):
    return (
        f'esb = 2\n[target.erp]\n{target}\n[route.scale]\nowner = "a"\nto = ["erp"]\n{route}\n'
        f'from = {{ tcp = "127.0.0.1:{port}", {options} }}\n'
    )


@pytest.mark.parametrize("name", FRAMINGS)
@pytest.mark.socat
async def test_each_framing_is_read_and_written(name):
    (frame, wire), accept, port = FRAMINGS[name], FakeAccept(), free_port()
    async with source(accept, port, frame=frame), socat("-", client(port)) as peer:
        peer.stdin.write(wire)
        await until(lambda: bodies(accept) == [b"one", b"two"])
    async with listening(port, server(port), "-") as peer, target(port, frame=frame) as opened:
        for body in (b"one", b"two"):
            await opened.deliver(delivery(body))
        assert await read(peer, len(wire)) == wire


@pytest.mark.socat
async def test_ack_follows_the_commit_and_a_refusal_is_a_nak():
    accept, port = FakeAccept([None, Busy("full"), Invalid("wrong")]), free_port()
    async with source(accept, port, max_body="8B", **HANDSHAKE), socat("-", client(port)) as peer:
        peer.stdin.write(b"\x02a\x03\x02b\x03\x02c\x03\x02much too large\x03\x02d\x03")
        assert await read(peer, 5) == b"\x06\x15\x15\x15\x06"
    assert bodies(accept) == [b"a", b"d"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, [b"page 1\fpage 2\r\n"]), ({"frame": {"end": "<FF>", "keep_rest": True}}, [b"page 1", b"page 2\r\n"])],
)
@pytest.mark.socat
async def test_a_print_job_is_captured_whole_or_by_pages(options, expected):
    accept, port = FakeAccept(), free_port()
    async with source(accept, port, **options), socat("-", client(port)) as peer:
        await peer.communicate(b"page 1\fpage 2\r\n")
        assert bodies(accept) == expected


@pytest.mark.socat
async def test_pauses_separate_messages_also_while_the_bus_is_slow():
    accept, port = FakeAccept(), free_port()
    accept.hold = asyncio.Event()
    async with source(accept, port, frame={"quiet": "10ms"}):
        await until(lambda: is_listening(port))
        # Not socat, which joins two messages when it is late. Each write is read in the next turn of the loop.
        with socket.create_connection(("127.0.0.1", port)) as peer:
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            peer.sendall(b"one")
            await accept.arrived.wait()
            for body in (b"two", b"three"):
                peer.sendall(body)
                for _ in range(3):
                    await pace(0.02)
            accept.hold.set()
            await until(lambda: b"".join(bodies(accept)) == b"onetwothree")
    assert bodies(accept) == [b"one", b"two", b"three"]


@pytest.mark.socat
async def test_a_dialling_source_connects_again():
    accept, port = FakeAccept(), free_port()
    async with source(accept, port, dial=True, frame="lf"):
        for count in (1, 2):
            async with socat(server(port), "-") as device:
                device.stdin.write(b"%d\n" % count)
                await until(lambda count=count: len(accept.taken) == count)
    assert bodies(accept) == [b"1", b"2"]


@pytest.mark.socat
async def test_a_sender_that_cannot_repeat_loses_nothing_to_a_busy_bus():
    accept, services, port = FakeAccept([Busy("full")] * 3), FakeServices(), free_port()
    async with source(accept, port, services, frame="lf"), socat("-", client(port)) as peer:
        await peer.communicate(b"1\n2\n\n3\n")
    assert bodies(accept) == [b"1", b"2", b"3"]
    assert [state for _, state, _ in services.healths][-2:] == ["degraded", "up"]


@pytest.mark.socat
async def test_an_invalid_message_of_such_a_sender_is_quarantined():
    port = free_port()
    async with open_harness(config_text(port, 'frame = "lf"', 'do = [{ read = "json" }]'), sources=True) as bus:
        async with socat("-", client(port)) as peer:
            await peer.communicate(b'{"kg": 1}\n{"kg\n{"kg": 2}\n')
        await until(lambda: len(bus.targets["erp"].bodies) == 2)
        rows = await bus.bus.store.query(message_queries.messages, state="quarantined")
        assert len(rows) == 1


@pytest.mark.socat
async def test_messages_that_wait_for_a_full_backlog_are_stored_when_the_bus_stops():
    port = free_port()
    text = config_text(port, 'frame = "lf"', target='memory = "erp"\npaused = "repair"\nbacklog = { rows = 1 }')
    async with open_harness(text, sources=True) as bus, socat("-", client(port)) as peer:
        await bus.send("scale", "0")
        peer.stdin.write(b"1\n2\n")
        await until(lambda: any("wait in memory" in item.reason for item in bus.bus.services.healths.values()))
        await bus.bus.drain()
        assert len(await bus.bus.store.query(message_queries.messages)) == 3


@pytest.mark.socat
async def test_a_sender_gets_the_reply_of_a_tcp_host():
    port, host = free_port(), free_port()
    text = config_text(
        port, 'frame = "stx-etx", reply = "from:erp"', target=f'tcp = "127.0.0.1:{host}"\nframe = "lf"\nanswer = true'
    )
    async with (
        listening(host, server(host), "EXEC:sed -u s/^/re-/"),
        open_harness(text, sources=True, real=["erp"]),
        socat("-", client(port)) as peer,
    ):
        peer.stdin.write(b"\x02a\x03\x02b\x03")
        assert await read(peer, 12) == b"\x02re-a\x03\x02re-b\x03"


@pytest.mark.socat
async def test_a_waiting_sender_gets_one_answer_also_for_an_invalid_message():
    port = free_port()
    text = config_text(port, 'frame = "lf", reply = "from:erp"', 'do = [{ read = "json" }]')
    async with open_harness(text, sources=True) as bus, socat("-", client(port)) as peer:
        bus.targets["erp"].answer(Reply(body=b"fine"))
        refusal, reply = (await peer.communicate(b"{\n{}\n"))[0].splitlines()
    assert b'"id"' in refusal
    assert reply == b"fine"


@pytest.mark.parametrize(
    ("answer", "options", "error"),
    [
        (b"\x15", {}, Unavailable),
        (b"\x15", {"on_nak": "reject"}, Rejected),
        (b"?", {}, MaybeSent),
        (b"", {}, MaybeSent),
    ],
)
@pytest.mark.socat
async def test_only_an_ack_counts_as_delivered(answer, options, error):
    port = free_port()
    async with listening(port, server(port), "-") as peer, target(port, **HANDSHAKE, **options) as opened:
        sending = asyncio.create_task(opened.deliver(delivery(b"a")))
        await read(peer, 3)
        peer.stdin.write(b"\x06")
        assert (await sending).note == "acknowledged"
        sending = asyncio.create_task(opened.deliver(delivery(b"b")))
        await read(peer, 3)
        peer.stdin.write(answer)
        peer.stdin.close()
        with pytest.raises(error):
            await sending


@pytest.mark.socat
async def test_a_body_that_would_be_cut_in_two_is_rejected_and_a_closed_port_is_unavailable():
    port = free_port()
    async with target(port, frame="lf") as opened:
        with pytest.raises(Unavailable):
            await opened.deliver(delivery(b"a"))
        async with listening(port, server(port), "-"):
            with pytest.raises(Rejected, match="contains the end of a frame"):
                await opened.deliver(delivery(b"a\nb"))


@pytest.mark.socat
async def test_without_a_frame_each_message_and_its_reply_have_a_connection():
    port = free_port()
    async with listening(port, server(port) + ",fork", "EXEC:tr a-z A-Z"):
        async with target(port, answer=True) as opened:
            assert [(await opened.deliver(delivery(body))).reply.body for body in (b"a", b"b")] == [b"A", b"B"]
        async with target(port) as opened:
            assert (await opened.deliver(delivery(b"a"))).note == "sent, not acknowledged"


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.socat
def test_both_sides_speak_tls_on_both_event_loops(new_loop, tmp_path):
    authority, large = Authority(tmp_path), b"x" * 3_000_000
    pair = authority.issue("server")

    async def talk():
        accept, port = FakeAccept(), free_port()
        async with source(accept, port, tls={"cert": str(pair.cert), "key": str(pair.key)}, **HANDSHAKE):
            async with socat("-", client(port).replace("TCP", "OPENSSL") + f",cafile={authority.cert}") as peer:
                peer.stdin.write(b"\x02one\x03")
                assert await read(peer, 1) == b"\x06"
            async with target(port, tls={"ca": str(authority.cert)}, **HANDSHAKE) as opened:
                await opened.deliver(delivery(large))
        secure = server(port).replace("TCP", "OPENSSL") + f",cert={pair.cert},key={pair.key},verify=0"
        async with listening(port, "-u", secure, "-") as peer, target(port, tls={"ca": str(authority.cert)}) as opened:
            _, received = await asyncio.gather(opened.deliver(delivery(large)), read(peer, len(large)))
            assert received == large
        async with source(accept, port), socat("-", client(port)) as peer:
            await peer.communicate(large)
            async with target(port) as opened:
                await opened.deliver(delivery(large))
        assert bodies(accept) == [b"one", large, large, large]

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(talk())


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"frame": {"end": "\\r\\n"}}, "not clear which bytes"),
        ({"frame": {"start": "STX", "end": "ETX"}}, "not clear which bytes"),
        ({"frame": {"length": 2, "size": 3}}, "not both"),
        ({"frame": {"length": 0}}, "1 to 10 bytes"),
        ({"nak": "<NAK>"}, "needs ack"),
        ({"ack": "OK", "nak": "OK?"}, "told apart"),
        ({"tls": {}, "answer": True}, "no answer can follow"),
    ],
)
def test_options_that_cannot_work_are_refused(options, words):
    with pytest.raises(OptionError, match=words):
        TCP_TARGET.check(options_of(TCP_TARGET, address="host:1", **options))
