"""Sources of framed protocols: accepting, refusing, reporting and stopping."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from support.certificates import Authority
from support.plugin_context import FakeAccept, FakeServices, make_context, make_listener, running
from support.ports import free_port
from support.waiting import record_calls, until

from esb import (
    Connection,
    Duration,
    Frames,
    Incoming,
    OptionError,
    PortOptions,
    Size,
    StoreError,
    Tls,
    Unavailable,
    serve_frames,
)
from esb import connect as dial

STX = Frames(start=b"\x02", end=b"\x03")


async def handle(message, connection, accept):
    await accept(Incoming(body=message))
    await connection.send(b"ok " + message[:10])


async def refuse(error, connection):
    await connection.send(b"no " + error.head[:3])


@asynccontextmanager
async def serving(accept, services=None, frames=STX, address="127.0.0.1:0", **given):
    source = serve_frames(
        PortOptions(address=address, **given), frames, make_context(services or FakeServices()), handle, refuse
    )
    async with running(source, accept) as task:
        await until(lambda: source.port)
        yield f"127.0.0.1:{source.port}", task


@asynccontextmanager
async def client(address, frames=STX, **given):
    connection = await dial(address, frames, **given)
    try:
        yield connection
    finally:
        await connection.aclose()


async def test_frames_of_one_packet_are_answered_in_order_and_connections_are_counted():
    accept, services = FakeAccept(), FakeServices()
    async with serving(accept, services) as (address, _):
        async with client(address) as peer:
            await peer.send_raw(b"\x02a\x03\x02b\x03\x02c")
            assert [await peer.receive(), await peer.receive()] == [b"ok a", b"ok b"]
            await peer.send_raw(b"d\x03")
            assert (await peer.receive(), services.open_connections) == (b"ok cd", 1)
        await until(lambda: services.open_connections == 0)


async def test_a_large_message_and_many_without_waiting_arrive_whole():
    accept, messages = FakeAccept(), [b"x" * 3_000_000, *(b"%d" % n * 300 for n in range(1000))]
    async with serving(accept) as (address, _), client(address) as peer:
        await peer.send_raw(b"".join(map(STX.wrap, messages)))
        await until(lambda: len(accept.taken) == len(messages))
    assert [item.body for item in accept.taken] == messages


async def test_a_frame_over_the_limit_is_refused_and_reported_until_the_next_is_accepted():
    services = FakeServices()
    async with serving(FakeAccept(), services, max_body=Size(5)) as (address, _), client(address) as peer:
        assert await peer.request(b"too long") == b"no too"
        assert services.healths[-1][1] == "degraded"
        assert "M700 from 127.0.0.1:" in services.healths[-1][2]
        assert await peer.request(b"short") == b"ok short"
        await until(lambda: services.healths[-1][1] == "up")


async def test_half_a_frame_is_given_up_after_the_frame_timeout():
    accept, services = FakeAccept(), FakeServices()
    async with serving(accept, services, frame_timeout=Duration(0.05)) as (address, _), client(address) as peer:
        await peer.send_raw(b"\x02half")
        await until(lambda: "no byte came for 0.05s" in services.healths[-1][2])
        assert await peer.request(b"whole") == b"ok whole"
    assert [item.body for item in accept.taken] == [b"whole"]


async def test_a_sender_with_another_framing_is_reported():
    services = FakeServices()
    async with serving(FakeAccept(), services) as (address, _):
        async with client(address) as peer:
            await peer.send_raw(b"plain\n")
        await until(lambda: "sent 5 bytes outside of a frame" in services.healths[-1][2])


async def test_an_idle_connection_is_closed():
    async with serving(FakeAccept(), idle_timeout=Duration(0.05)) as (address, _), client(address) as peer:
        with pytest.raises(ConnectionError):
            await peer.receive()


async def test_a_message_with_an_unknown_outcome_gets_no_answer():
    async with serving(FakeAccept([StoreError("disk")])) as (address, _), client(address) as peer:
        with pytest.raises(ConnectionError):
            await peer.request(b"a")


@pytest.mark.parametrize(
    ("given", "reason"),
    [({"max_connections": 1}, "max_connections is 1"), ({"allow": ("192.0.2.0/24",)}, "it is not in allow")],
)
async def test_a_connection_beyond_the_limits_is_refused_and_reported(given, reason):
    services = FakeServices()
    async with serving(FakeAccept(), services, **given) as (address, _), client(address), client(address) as second:
        with pytest.raises(ConnectionError):
            await second.request(b"a")
        assert services.healths[-1][2].endswith(reason)


async def test_a_source_that_ends_answers_what_has_arrived(monkeypatch):
    monkeypatch.setattr("esb.network.serving.GRACE_S", 60)
    accept = FakeAccept()
    accept.hold = asyncio.Event()
    async with serving(accept) as (address, task), client(address) as peer:
        await peer.send_raw(b"\x02a\x03\x02b\x03")
        await accept.arrived.wait()
        with record_calls(Connection, "stop_reading") as stops:
            task.cancel()
            await until(lambda: stops.ended)
        accept.hold.set()
        assert [await peer.receive(), await peer.receive()] == [b"ok a", b"ok b"]
        with pytest.raises(Unavailable):
            await dial(address, STX)


async def test_a_message_without_marks_ends_with_the_senders_side_or_after_a_pause():
    async with serving(FakeAccept(), frames=Frames()) as (address, _), client(address, Frames()) as peer:
        await peer.send(b"page")
        peer.end_sending()
        assert await peer.receive() == b"ok page"
    quiet = Frames(quiet=0.05)
    async with serving(FakeAccept(), frames=quiet) as (address, _), client(address, quiet) as peer:
        assert await peer.request(b"page") == b"ok page"


@pytest.mark.slow
async def test_tls_with_client_certificates_by_option_and_by_listener(tmp_path):
    authority = Authority(tmp_path)
    server, own = authority.issue("server"), authority.issue("client")
    files = {"cert": str(server.cert), "key": str(server.key), "client_ca": str(authority.cert)}
    services = FakeServices(listeners={"lab": make_listener(tls=files)})
    for given in ({"tls": Tls(**files)}, {"address": "listener:lab"}):
        async with serving(FakeAccept(), services, **given) as (address, _):
            async with client(address, tls=Tls(ca=str(authority.cert), cert=str(own.cert), key=str(own.key))) as peer:
                assert await peer.request(b"x" * 1_000_000) == b"ok xxxxxxxxxx"
            with pytest.raises(Unavailable, match="is not trusted"):
                await dial(address, STX, tls=Tls())
            with pytest.raises((ConnectionError, Unavailable)):
                async with client(address, tls=Tls(ca=str(authority.cert))) as peer:
                    await peer.request(b"a")


async def test_a_source_that_dials_is_down_until_its_peer_listens_and_dials_again():
    accept, services, port, peers = FakeAccept(), FakeServices(), free_port(), asyncio.Queue()
    source = serve_frames(PortOptions(address=f"127.0.0.1:{port}", dial=True), STX, make_context(services), handle)
    async with running(source, accept):
        await until(lambda: services.healths and services.healths[-1][1] == "down")
        server = await asyncio.get_running_loop().create_server(
            lambda: Connection(STX, on_open=peers.put_nowait), "127.0.0.1", port
        )
        for message in (b"a", b"b"):
            peer = await peers.get()
            assert await peer.request(message) == b"ok " + message
            if message == b"b":
                server.close()
            await peer.aclose()


@pytest.mark.parametrize(
    "given",
    [
        {"address": "2575"},
        {"address": "lab:99999"},
        {"address": ":1", "dial": True},
        {"address": ":1", "allow": ("lab",)},
        {"address": ":1", "tls": Tls()},
        {"address": ":1", "tls": Tls(cert="c", key="k", ca="ca")},
    ],
)
def test_options_that_cannot_work_are_refused(given):
    with pytest.raises(OptionError):
        PortOptions(**given).check()
