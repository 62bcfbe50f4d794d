"""The mqtt source and target with mosquitto."""

import asyncio
import subprocess
from pathlib import Path
from typing import Any

import pytest
from support.amqp_bus import BEGIN, codes, running, state
from support.bus_process import ESB, BusProcess, typed
from support.certificates import Authority
from support.mqtt_bus import health, send, source, target
from support.ports import free_port
from support.servers.mosquitto import Mosquitto, running_mosquitto
from support.waiting import until

VERSIONS = pytest.mark.parametrize("version", ["5", "3.1.1"])


async def subscribed(mosquitto: Mosquitto, times: int = 1, topic: str = "plant/#") -> None:
    await until(lambda: mosquitto.log.count(f"esb 1 {topic}\n") >= times)


async def publish(mosquitto: Mosquitto, topic: str, *bodies: bytes, **more: Any) -> None:
    await asyncio.to_thread(mosquitto.publish, topic, *bodies, **more)


@VERSIONS
async def test_the_session_keeps_messages_while_esb_or_the_broker_is_away(
    mosquitto: Mosquitto, tmp_path: Path, version: str
) -> None:
    text, bodies = source(mosquitto.url, f', version = "{version}"'), [b"%d" % n for n in range(300)]
    async with running(tmp_path, text) as (_, doubles):
        await subscribed(mosquitto)
        await publish(mosquitto, "plant/a", b"first")
        await until(lambda: doubles["erp"].bodies == [b"first"])
    await publish(mosquitto, "plant/a", *bodies)
    mosquitto.restart()
    async with running(tmp_path, text) as (bus, doubles):
        await until(lambda: len(doubles["erp"].bodies) >= 300)
        mosquitto.restart()
        await publish(mosquitto, "plant/a", b"last")
        await until(lambda: b"last" in doubles["erp"].bodies)
        assert sorted(doubles["erp"].bodies) == sorted([*bodies, b"last"])
        assert health(bus) == "up"


@VERSIONS
async def test_deliveries_wait_on_disk_while_the_broker_is_away(
    mosquitto: Mosquitto, tmp_path: Path, version: str
) -> None:
    text = target(
        mosquitto.url, f'topic = "plant/press"\nversion = "{version}"\nconcurrency = 128\nopen_after = "never"'
    )
    bodies = [b"%d" % n for n in range(300)]
    with mosquitto.subscribed("plant/#") as received:
        mosquitto.stop()
        async with running(tmp_path, text) as (bus, _):
            first, *_ = await asyncio.gather(*(send(bus, body) for body in bodies))
            await until(lambda: codes(bus, first))
            assert await state(bus, first) == "open"
        mosquitto.start()
        async with running(tmp_path, text):
            await until(lambda: len(received) >= 300)
    assert sorted(message.payload for message in received) == sorted(bodies)


@VERSIONS
async def test_equal_readings_are_all_delivered(mosquitto: Mosquitto, tmp_path: Path, version: str) -> None:
    for start in (1, 2):
        async with running(tmp_path, source(mosquitto.url, f', version = "{version}"')) as (_, doubles):
            await subscribed(mosquitto, start)
            for qos in (0, 1, 2):
                await publish(mosquitto, "plant/a", *[b"21.5"] * 20, qos=qos)
            await until(lambda doubles=doubles: len({item.id for item in doubles["erp"].taken}) == 60)


@VERSIONS
async def test_a_lost_session_is_reported_and_subscribed_again(
    mosquitto: Mosquitto, tmp_path: Path, version: str
) -> None:
    async with running(tmp_path, source(mosquitto.url, f', version = "{version}"')) as (bus, doubles):
        await subscribed(mosquitto)
        mosquitto.stop(kill=True)
        await until(lambda: health(bus).startswith("down"))
        mosquitto.start()
        await subscribed(mosquitto, 2)
        await publish(mosquitto, "plant/a", b"after")
        await until(lambda: doubles["erp"].bodies == [b"after"])
        assert health(bus).startswith("degraded D932 the broker has lost the session")


@VERSIONS
async def test_changed_topics_take_effect_in_a_kept_session(mosquitto: Mosquitto, tmp_path: Path, version: str) -> None:
    more = f', version = "{version}"'
    async with running(tmp_path, source(mosquitto.url, more, topic='["old/#", "plant/#"]')):
        await subscribed(mosquitto)
    assert "esb old/#" not in mosquitto.log, "a stop ends no subscription"
    await publish(mosquitto, "old/a", b"waited")
    async with running(tmp_path, source(mosquitto.url, more, topic='["plant/#", "größe/+"]')) as (_, doubles):
        await until(lambda: "esb old/#" in mosquitto.log)
        await publish(mosquitto, "old/a", b"too late")
        await publish(mosquitto, "größe/时间", b"new")
        await until(lambda: b"new" in doubles["erp"].bodies)
    assert sorted(doubles["erp"].bodies) == [b"new", b"waited"]


@VERSIONS
async def test_a_retained_message_is_marked_and_not_new_at_each_start(
    mosquitto: Mosquitto, tmp_path: Path, version: str
) -> None:
    rest = """do = [{ set = { "header.retained" = 'string(source.retained)' } }]\n"""
    text, seen = source(mosquitto.url, f', version = "{version}"', rest), []
    await publish(mosquitto, "plant/a", b"old", retain=True)
    for start, (body, retain) in enumerate([(b"", False), (b"live", True), (b"end", False)], 1):
        async with running(tmp_path, text) as (_, doubles):
            await subscribed(mosquitto, start)
            if body:
                await publish(mosquitto, "plant/a", body, retain=retain)
            await until(lambda doubles=doubles, body=body: (body or b"old") in doubles["erp"].bodies)
        seen += [(item.body, item.headers["retained"]) for item in doubles["erp"].taken]
    assert seen == [(b"old", "true"), (b"live", "false"), (b"end", "false")]


@VERSIONS
async def test_buses_share_a_shared_subscription(mosquitto: Mosquitto, tmp_path: Path, version: str) -> None:
    one, two = (
        source(mosquitto.url, f', version = "{version}"', topic='"$share/g/plant/#"', client_id=f"{name}-esb")
        for name in "ab"
    )
    (tmp_path / "b").mkdir()
    async with running(tmp_path, one) as (_, first), running(tmp_path / "b", two) as (_, second):
        await subscribed(mosquitto, 2, "$share/g/plant/#")
        await publish(mosquitto, "plant/a", *(b"%d" % n for n in range(20)))
        await until(lambda: len({*first["erp"].bodies, *second["erp"].bodies}) == 20)
    assert len(first["erp"].bodies) == len(second["erp"].bodies) == 10


@VERSIONS
async def test_another_client_with_the_same_id_is_named(mosquitto: Mosquitto, tmp_path: Path, version: str) -> None:
    def displace() -> None:
        with mosquitto.client("esb", filters=["plant/#"]):
            pass

    async with running(tmp_path, source(mosquitto.url, f', version = "{version}"')) as (bus, _):
        await subscribed(mosquitto)
        while "D931" not in health(bus):
            await until(lambda: not health(bus).startswith("down"))
            await asyncio.to_thread(displace)
            await until(lambda: health(bus).startswith("down"))
        await until(lambda: health(bus).startswith("degraded"))
        assert 'another client uses the client id "esb"' in health(bus)


@pytest.mark.mosquitto
async def test_messages_that_a_full_broker_has_dropped_are_reported(tmp_path: Path) -> None:
    with running_mosquitto(tmp_path / "broker", "max_queued_messages 150") as mosquitto:
        async with running(tmp_path, source(mosquitto.url)):
            await subscribed(mosquitto)
        await publish(mosquitto, "plant/a", *(b"%d" % n for n in range(200)))
        async with running(tmp_path, source(mosquitto.url)) as (bus, doubles):
            await until(lambda: len(doubles["erp"].bodies) >= 150)
            await publish(mosquitto, "plant/a", b"next")
            await until(lambda: b"next" in doubles["erp"].bodies)
            assert f"D932 the broker has skipped {201 - len(doubles['erp'].bodies)} packet ids" in health(bus)
            problem = health(bus)
        async with running(tmp_path, source(mosquitto.url)) as (bus, _):
            await until(lambda: health(bus) == problem)


async def test_properties_and_the_content_type_pass_in_both_directions(mosquitto: Mosquitto, tmp_path: Path) -> None:
    text = f"""[route.in]
from = {{ mqtt = "{mosquitto.url}", topic = "plant/#", client_id = "esb" }}
to = ["out"]
[target.out]
mqtt = "{mosquitto.url}"
topic = "mirror/{{source.levels[1]}}"
subtopic = "{{source.topic}}"
retain = true
expiration = "1h"
headers = {{ Unit = "{{header.unit}}", reply = "{{source.response_topic}} {{source.correlation_data}}" }}
"""
    units = [("Unit", "°C"), ("unit", "K"), ("esb-hops", "2")]
    with mosquitto.subscribed("mirror/#") as received:
        async with running(tmp_path, text):
            await subscribed(mosquitto)
            more = {"ContentType": "text/csv", "ResponseTopic": "back", "CorrelationData": b"\xff"}
            await publish(mosquitto, "plant/oven/t", b"\xff\0", UserProperty=units, **more)
            [message] = await until(lambda: received)
    assert (message.topic, message.payload) == ("mirror/oven/plant/oven/t", b"\xff\0")
    properties = dict(message.properties.UserProperty)
    assert properties.pop("message-id")
    assert properties == {"Unit": "°C, K", "reply": "back ff", "esb-hops": "3"}
    assert message.properties.ContentType == "text/csv"
    assert 3000 < message.properties.MessageExpiryInterval <= 3600
    with mosquitto.subscribed("mirror/#") as later:
        assert (await until(lambda: later))[0].retain


@pytest.mark.parametrize(
    ("properties", "body_size"),
    [
        (3, 300_000),
        pytest.param(100, 1, marks=pytest.mark.soak),
        pytest.param(1, 100_000_000, marks=pytest.mark.soak),
    ],
)
async def test_a_large_message_arrives_and_so_does_the_next(
    mosquitto: Mosquitto, tmp_path: Path, properties: int, body_size: int
) -> None:
    longest = [(f"p{number}", "x" * 65_535) for number in range(properties)]
    async with running(tmp_path, source(mosquitto.url)) as (_, doubles):
        await subscribed(mosquitto)
        await publish(mosquitto, "plant/a", b"x" * body_size, UserProperty=longest)
        await publish(mosquitto, "plant/a", b"next")
        await until(lambda: len(doubles["erp"].taken) == 2)
        sizes = {(len(item.body), len(item.headers.get("p0", ""))) for item in doubles["erp"].taken}
    assert sizes == {(body_size, 65_535), (4, 0)}


async def test_a_byte_order_mark_in_a_text_arrives_and_so_does_the_next_message(
    mosquitto: Mosquitto, tmp_path: Path
) -> None:
    text = "\ufeffa"
    async with running(tmp_path, source(mosquitto.url)) as (bus, doubles):
        await subscribed(mosquitto)
        await publish(mosquitto, f"plant/{text}", b"topic")
        await publish(mosquitto, "plant/a", b"value", UserProperty=[("unit", text)])
        await publish(mosquitto, "plant/a", b"name", UserProperty=[(text, "1")], qos=0)
        await publish(mosquitto, "plant/a", b"others", ResponseTopic=text, ContentType=text)
        await publish(mosquitto, "plant/a", b"next")
        await until(lambda: len(doubles["erp"].taken) == 5)
        assert health(bus) == "up"
    headers = dict(zip(doubles["erp"].bodies, (item.headers for item in doubles["erp"].taken), strict=True))
    assert headers[b"value"]["unit"] == text
    assert headers[b"name"][text] == "1"


@pytest.mark.mosquitto
@pytest.mark.parametrize(
    ("version", "limit"), [("5", "max_packet_size"), ("3.1.1", "max_packet_size"), ("5", "message_size_limit")]
)
async def test_a_message_that_is_too_large_is_one_dead_letter(tmp_path: Path, version: str, limit: str) -> None:
    with running_mosquitto(tmp_path / "broker", f"{limit} 500") as mosquitto, mosquitto.subscribed("#") as received:
        text = target(mosquitto.url, f'topic = "a"\nversion = "{version}"\nconcurrency = 64')
        async with running(tmp_path, text) as (bus, _):
            sent = await asyncio.gather(*(send(bus, body) for body in (b"1", b"x" * 600, b"2", b"3")))

            async def is_dead() -> bool:
                return "D930" in await codes(bus, sent[1])

            await until(is_dead)
            await until(lambda: {message.payload for message in received} == {b"1", b"2", b"3"})
            assert await state(bus, sent[1]) == "dead"


@pytest.mark.mosquitto
@VERSIONS
async def test_tls_with_a_client_certificate_and_a_login(tmp_path: Path, version: str) -> None:
    authority, port = Authority(tmp_path), free_port()
    server, _ = authority.issue("server", "broker.example.org"), authority.issue("client")
    command = ["mosquitto_passwd", "-b", "-c", str(tmp_path / "users"), "jörg", "kéké-7"]
    await asyncio.to_thread(subprocess.run, command, check=True)
    secure = f"listener {port} 127.0.0.1\ncafile {authority.cert}\ncertfile {server.cert}\nkeyfile {server.key}\n"
    url, mine = f"mqtts://127.0.0.1:{port}", 'cert = "client.pem", key = "client.key"'
    tls = f'tls = {{ ca = "ca.pem", server_name = "broker.example.org", {mine} }}'
    login, secrets = f'version = "{version}", user = "jörg", password = "secret:p"', '[secrets]\np = "file:p"\n'
    with running_mosquitto(
        tmp_path / "b", f"{secure}require_certificate true\npassword_file {tmp_path}/users"
    ) as broker:
        for password, given, problem in [
            ("kéké-8", tls, "refuses the login"),
            ("kéké-7", tls.replace("broker.example", "other.example"), "is not trusted"),
            ("kéké-7", tls.replace(f", {mine}", ""), url),
        ]:
            (tmp_path / "p").write_text(password)
            async with running(tmp_path, secrets + source(url, f", {login}, {given}")) as (bus, _):
                await until(lambda bus=bus: health(bus).startswith("down"))
                assert problem in health(bus)
                assert "kéké" not in health(bus)
        sender = target(url, f'topic = "plant/a"\n{tls}\n' + login.replace(", ", "\n"))
        bodies = [b"%d" % n for n in range(50)] + [b"x" * 3_000_000]
        async with running(tmp_path, secrets + source(url, f", {login}, {tls}") + sender) as (bus, doubles):
            await subscribed(broker)
            await asyncio.gather(*(send(bus, body) for body in bodies))
            await until(lambda: sorted(doubles["erp"].bodies) == sorted(bodies))


async def test_workers_do_not_displace_each_other_and_a_kill_sends_the_will(
    mosquitto: Mosquitto, tmp_path: Path
) -> None:
    will = '{ topic = "status", body = "offline", online = "online" }'
    (tmp_path / "routes.toml").write_text(f"""{BEGIN}[route.in]
from = {{ mqtt = "{mosquitto.url}", topic = "plant/#", client_id = "esb", will = {will} }}
to = ["out"]
[target.out]
mqtt = "{mosquitto.url}"
topic = "out"
""")
    bodies = [b"%d" % n for n in range(50)]
    with mosquitto.subscribed("status") as status, mosquitto.subscribed("out") as received:
        async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"]).running() as process:
            await subscribed(mosquitto)
            assert (await typed(tmp_path, "probe", "out"))[0] == 0
            await publish(mosquitto, "plant/a", *bodies)
            await until(lambda: sorted(message.payload for message in received) == sorted(bodies))
            assert await asyncio.to_thread(process.stop) == 0
        await until(lambda: len(status) == 2)
        assert mosquitto.log.count(" as esb (") == 1
        async with BusProcess(tmp_path, [*ESB, "run", "--workers", "1"]).running() as process:
            await until(lambda: len(status) == 3)
            process.kill()
            await until(lambda: len(status) == 4)
    assert [message.payload for message in status] == [b"online", b"offline"] * 2
