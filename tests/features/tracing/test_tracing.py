"""Spans reach a receiver of OTLP, and the trace context goes from the sender to the targets."""

import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import aio_pika
import aiohttp
import pytest
from support import amqp_bus, command_bus
from support.http_peer import answer, peer
from support.otlp_receiver import Receiver, receiving
from support.ports import free_port
from support.servers.rabbit import Rabbit
from support.waiting import block_until, until

from esb import Accepted, Incoming, Invalid, Position, Problem
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.plugin.extras import install_hint
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.slow

TRACE, SENDER = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
CONTEXT = {"traceparent": f"00-{TRACE}-{SENDER}-01", "tracestate": "shop=7"}
TO_FILES = '[target.erp]\nfile = "out"\n[route.orders]\nfrom = { memory = "in" }\nto = ["erp"]\n'


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with receiving() as found:
        yield found


def config_text(receiver: Receiver, text: str, *, bus: str = "", tracing: str = "", retry: str = "20ms") -> str:
    return (
        f'esb = 2\n[bus]\n{bus}\n[bus.tracing]\notlp = "{receiver.url}"\n{tracing}\n[defaults]\nowner = "a@example.org"\n'
        f'[retry.patient]\ntransient = {{ first = "{retry}", cap = "{retry}" }}\n{text}'
    )


def to_http(url: str, target: str = "", route: str = "") -> str:
    return f'[target.erp]\nhttp = "POST {url}"\n{target}\n[route.orders]\nfrom = {{ memory = "in" }}\n{route}\nto = ["erp"]\n'


@asynccontextmanager
async def traced(folder: Path, text: str) -> AsyncIterator[Bus]:
    """The receiver has all spans after the block."""
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    assert config.bus.tracing is not None
    async with open_bus(config, registry) as bus:
        yield bus


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


async def send(bus: Bus, body: bytes = b"{}", headers: dict[str, str] = CONTEXT) -> str:
    return (await bus.inbound.inject("orders", Incoming(body=body, headers=headers))).id


async def test_a_trace_goes_from_an_http_sender_through_each_stage_and_attempt(tmp_path: Path, receiver: Receiver):
    port = free_port()
    async with peer(answer(500), answer()) as erp:
        text = to_http(erp.url()).replace('memory = "in"', 'http = "POST /orders"')
        async with traced(tmp_path, config_text(receiver, text, bus=f'name = "plant"\nhttp = "127.0.0.1:{port}"')):
            await until(lambda: listens(port))
            url = f"http://127.0.0.1:{port}/orders"
            async with aiohttp.ClientSession() as session, session.post(url, json={}, headers=CONTEXT) as response:
                uid = (await response.json())["id"]
            await until(lambda: len(erp.seen) == 2)
    accept, first, second = *receiver.spans("accept"), *receiver.spans("deliver")
    assert (accept.name, accept.trace, accept.parent) == ("accept orders", TRACE, SENDER)
    assert accept.attributes.items() >= {"messaging.message.id": uid, "service.name": "plant"}.items()
    below = sorted(span.name for span in receiver.spans() if span.parent == accept.id)
    assert below == ["commit orders", "deliver erp", "deliver erp", "plan orders"]
    assert (first.failed, second.failed) == (True, False)
    assert first.attributes.items() >= {"esb.attempt": 1, "esb.status": 500, "esb.outcome": "transient"}.items()
    assert second.attributes.items() >= {"esb.attempt": 2, "esb.outcome": "delivered"}.items()
    assert [seen.headers["traceparent"] for seen in erp.seen] == [first.traceparent + "01", second.traceparent + "01"]
    assert erp.seen[1].headers["tracestate"] == "shop=7"
    assert receiver.requests[0].path == "/v1/traces"


async def test_a_request_that_only_reads_has_the_spans_of_a_stored_one(tmp_path: Path, receiver: Receiver):
    async with peer(*[answer(200, "{}", content_type="application/json")] * 2) as erp:
        text = f"""[target.erp]
        http = "GET {erp.url()}"
        [route.orders]
        from = {{ http = "GET,POST /orders", reply = "from:route:orders" }}
        do = [{{ enrich = "erp", with = {{}}, into = "local.order" }}, {{ reply = "{{local.order}}" }}]
        """
        async with traced(tmp_path, config_text(receiver, text, bus=f'http = "127.0.0.1:{free_port()}"')) as bus:
            for method in ("GET", "POST"):
                await bus.inbound.inject("orders", Incoming(body=b"{}", about={"method": method}))
    for accept in receiver.spans("accept"):
        below = {span.name for span in receiver.spans() if span.parent == accept.id}
        assert below == {"plan orders", "reply orders", "request orders", "deliver erp"}
    assert len(receiver.spans("accept")) == 2


async def test_a_delivery_after_a_restart_continues_the_trace(tmp_path: Path, receiver: Receiver):
    async with peer() as erp:
        async with traced(tmp_path, config_text(receiver, to_http(erp.url(), 'off = "later"'))) as bus:
            await send(bus)
        async with traced(tmp_path, config_text(receiver, to_http(erp.url()))):
            await until(lambda: erp.seen)
    assert [span.parent for span in receiver.spans("deliver")] == [span.id for span in receiver.spans("accept")]
    assert TRACE in erp.seen[0].headers["traceparent"]


async def test_parts_groups_and_other_routes_stay_in_the_trace(tmp_path: Path, receiver: Receiver):
    async with peer(answer(200, "{}", content_type="application/json")) as erp:
        text = to_http(erp.url()).replace("route.orders", "route.next").replace('memory = "in"', "route = true") + (
            '[route.orders]\nfrom = { memory = "in" }\nto = ["route:next"]\n'
            'do = [{ read = "json" }, { split = "body.lines" }, { gather = "split" }]\n'
        )
        async with traced(tmp_path, config_text(receiver, text)) as bus:
            await send(bus, b'{"lines": [{"n": 1}, {"n": 2}]}')
            await until(lambda: erp.seen)
    assert {span.name for span in receiver.spans()} >= {"split orders", "aggregate orders", "deliver erp"}
    assert {span.trace for span in receiver.spans()} == {TRACE}


async def test_a_request_of_a_step_and_a_subscriber_stay_in_the_trace(tmp_path: Path, receiver: Receiver):
    async with peer(answer(200, "{}", content_type="application/json")) as erp:
        text = to_http(erp.url()).replace("route.orders", "route.next").replace('memory = "in"', 'topic = "paid"') + (
            '[route.orders]\nfrom = { memory = "in" }\nto = ["topic:paid"]\n'
            'do = [{ read = "json" }, { ask = ["erp"], into = "body.price" }]\n'
        )
        async with traced(tmp_path, config_text(receiver, text)) as bus:
            await send(bus)
            await until(lambda: len(erp.seen) == 2)
    assert {span.name for span in receiver.spans()} >= {"request orders", "accept next"}
    assert [span.attributes["esb.route"] for span in receiver.spans("deliver")] == ["orders", "next"]
    assert {span.trace for span in receiver.spans()} == {TRACE}


async def test_a_batch_carries_the_context_of_its_first_delivery_and_the_others_link_to_it(tmp_path, receiver):
    async with peer() as erp:
        text = to_http(erp.url(), 'batch = { count = 2, wait = "1m" }')
        async with traced(tmp_path, config_text(receiver, text)) as bus:
            await send(bus)
            await send(bus, headers={})
            await until(lambda: erp.seen)
    first, second = receiver.spans("deliver")
    assert first.trace == TRACE != second.trace
    assert second.links == [first.id]
    assert erp.seen[0].headers["traceparent"].startswith(first.traceparent)


async def test_a_file_carries_the_context_in_and_out(tmp_path: Path, receiver: Receiver):
    (tmp_path / "in").mkdir()
    (file := tmp_path / "in" / "a.json").write_text("{}")
    try:
        os.setxattr(file, "user.traceparent", CONTEXT["traceparent"].encode())
    except OSError:
        pytest.skip("the file system of the temporary folder has no extended attributes")
    text = TO_FILES.replace('memory = "in"', 'file = "in", every = "20ms", settled = "20ms"')
    async with traced(tmp_path, config_text(receiver, text)):
        await until(lambda: list(tmp_path.glob("out/[!.]*")))
    [deliver], [written] = receiver.spans("deliver"), tmp_path.glob("out/*")
    assert [(span.trace, span.parent) for span in receiver.spans("accept")] == [(TRACE, SENDER)]
    assert os.getxattr(written, "user.traceparent").decode() == deliver.traceparent + "01"


@pytest.mark.rabbitmq
async def test_amqp_carries_the_context_in_and_out(tmp_path: Path, receiver: Receiver, broker: Rabbit):
    url, source, target = f"amqp://127.0.0.1:{broker.port}/", uuid4().hex, uuid4().hex
    await amqp_bus.publish(broker, target)
    await amqp_bus.publish(broker, source, aio_pika.Message(b"{}", headers=dict(CONTEXT)))
    text = TO_FILES.replace('file = "out"', f'amqp = "{url}"\nrouting_key = "{target}"')
    async with traced(
        tmp_path, config_text(receiver, text.replace('memory = "in"', f'amqp = "{url}", queue = "{source}"'))
    ):
        await until(lambda: amqp_bus.waiting(broker, target))
    async with amqp_bus.channel(broker) as channel:
        message = await (await channel.get_queue(target)).get(no_ack=True)
    assert [(span.trace, span.parent) for span in receiver.spans("accept")] == [(TRACE, SENDER)]
    assert message.headers["traceparent"] == receiver.spans("deliver")[0].traceparent + "01"


@pytest.mark.rabbitmq
async def test_another_node_continues_the_trace(tmp_path: Path, receiver: Receiver, broker: Rabbit, monkeypatch):
    group = f'name = "g{uuid4().hex[:8]}"\nhomes = false\nbroker = "{broker.url.replace("guest:guest@", "")}"'
    async with peer() as erp:
        text = config_text(receiver, to_http(erp.url()), bus=group)
        monkeypatch.setenv("ESB_NODE", "a")
        async with traced(tmp_path / "a", text) as accepting:
            await send(accepting, headers={"traceparent": f"00-{'1' * 32}-{SENDER}-00"})
            await until(lambda: erp.seen)
            await accepting.outbound.manager.drain(60)  # its own lane has worked, and takes nothing from now on
            monkeypatch.setenv("ESB_NODE", "b")
            async with traced(tmp_path / "b", text):
                await send(accepting)
                await until(lambda: any(TRACE in seen.headers["traceparent"] for seen in erp.seen))
    [accept], [deliver] = receiver.spans("accept"), receiver.spans("deliver")
    assert (accept.attributes["host.name"], deliver.attributes["host.name"]) == ("a", "b")
    assert (deliver.trace, deliver.parent) == (TRACE, accept.id)


async def test_spans_have_no_payload_key_address_answer_or_secret(tmp_path: Path, receiver: Receiver):
    (tmp_path / "token").write_text("private-token")
    async with peer(answer(422, "private-answer")) as erp:
        route = 'do = [{ read = "json" }]\nkeys = { order = "{body.id}" }\nbad = "reply 400"'
        text = to_http(erp.url("/private-path/{body.id}"), 'auth = "erp"', route)
        text += '[secrets]\ntoken = "file:token"\n[auth.erp]\nbearer = "secret:token"\n'
        async with traced(
            tmp_path, config_text(receiver, text, tracing='headers = { api-key = "secret:token" }')
        ) as bus:
            await send(bus, b'{"id": "private-order"}', {"x-customer": "private-header"})
            with pytest.raises(Invalid):
                await send(bus, b"private-garbage")
            await until(lambda: erp.seen)
    assert {span.name for span in receiver.spans() if span.failed} == {"accept orders", "plan orders", "deliver erp"}
    assert not any(b"private" in request.body for request in receiver.requests)
    assert receiver.requests[0].headers["api-key"] == "private-token"


@pytest.mark.parametrize(
    "header", ["", "garbage", f"00-{'0' * 32}-{SENDER}-01", f"ff-{TRACE}-{SENDER}-01", "0" * 9000], ids=len
)
async def test_an_invalid_context_begins_a_new_trace(tmp_path: Path, receiver: Receiver, header: str):
    async with traced(tmp_path, config_text(receiver, TO_FILES)) as bus:
        await send(bus, headers={"TraceParent": header, "tracestate": "=\n"})
    assert [(span.trace != TRACE, span.parent) for span in receiver.spans("accept")] == [(True, "")]


async def test_the_sender_decides_about_sampling_before_the_configuration(tmp_path: Path, receiver: Receiver):
    async with (
        peer() as erp,
        traced(tmp_path, config_text(receiver, to_http(erp.url()), tracing='sample = "0%"')) as bus,
    ):
        for headers in (CONTEXT, {}, {"traceparent": f"00-{'1' * 32}-{SENDER}-00"}):
            await send(bus, headers=headers)
        await until(lambda: len(erp.seen) == 3)
    assert {span.trace for span in receiver.spans()} == {TRACE}
    assert sorted(int(seen.headers["traceparent"][-2:], 16) & 1 for seen in erp.seen) == [0, 0, 1]


async def test_without_tracing_no_context_is_made_or_handed_on():
    async with peer() as erp:
        text = 'esb = 2\n[defaults]\nowner = "a@example.org"\n' + to_http(erp.url())
        async with open_harness(text, real=["erp"]) as bus:
            await bus.send("orders", "{}", headers=CONTEXT)
            await until(lambda: erp.seen)
    assert "traceparent" not in erp.seen[0].headers


def test_the_commands_do_not_import_opentelemetry_or_rich():
    code = "import sys, esb.cli.run, esb.cli.authoring.check; print({'opentelemetry', 'rich'} & set(sys.modules))"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stdout == "set()\n"


def test_a_receiver_that_fails_is_logged_once_and_holds_up_no_message(tmp_path: Path, receiver: Receiver, monkeypatch):
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "20")
    monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "1")  # the library logs that its queue is full
    monkeypatch.setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1")
    receiver.status = 400
    bus = command_bus.CommandBus(tmp_path, config_text(receiver, TO_FILES))
    with bus.running() as process:
        for count in range(2):
            bus.accepted("orders", "{}")
            block_until(lambda count=count: receiver.refused > count)
        receiver.status = 200
        bus.accepted("orders", "{}")
        block_until(lambda: len(list(tmp_path.glob("out/[!.]*"))) == 3 and "takes spans again" in process.tail())
    assert process.tail().count("takes no spans") == 1
    assert "Traceback" not in process.tail()


@pytest.mark.parametrize(
    ("old", "new", "reported"),
    [
        ('otlp = "http://', 'otlp = "', "E112 otlp is not the address"),
        ('otlp = "http://', 'otlp = "http://me:pw@', "Put a login in headers"),
        ("otlp =", 'sample = "200%"\notlp =', "E112 sample is over 100%"),
        ("otlp =", 'headers = { authorization = "Bearer x" }\notlp =', "E172"),
        ("otlp =", 'headers = { x = "secret:none" }\notlp =', "E213"),
    ],
)
def test_check_names_a_wrong_setting(tmp_path: Path, receiver: Receiver, old: str, new: str, reported: str):
    output = command_bus.CommandBus(tmp_path, config_text(receiver, TO_FILES).replace(old, new)).call("check")
    assert (output.exit_code, reported in output.output) == (2, True), output.output


def test_check_names_the_missing_extra(tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk", None)
    output = command_bus.CommandBus(tmp_path, config_text(receiver, TO_FILES)).call("check")
    assert output.exit_code == 2
    assert f"E204 tracing needs a package that is not installed. Hint: {install_hint('otel')}" in output.output


async def test_a_traced_batch_has_its_spans_and_its_position(tmp_path: Path, receiver: Receiver) -> None:
    records = [
        Incoming(body=b"{}", source_id=f"0:{offset}", position=Position("0", offset), problem=problem)
        for offset, problem in enumerate([None, Problem("M200", "the transfer broke off"), None])
    ]
    async with traced(tmp_path, config_text(receiver, TO_FILES)) as bus:
        results = await bus.inbound.acceptor_for_worker("orders", "route.orders").many(records)
        assert [type(result) for result in results] == [Accepted] * 3
        assert await bus.services.positions("route.orders") == {"0": 2}
    assert len(receiver.spans("commit orders")) == 3
