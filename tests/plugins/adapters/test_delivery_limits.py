"""The sources of brokers that give up a message after some deliveries, with a real broker and a limit of two."""

import asyncio
import importlib
import json
import pkgutil
from uuid import uuid4

import pytest
from esb_plugins import adapters
from esb_plugins.adapters.aws.s3_objects import Objects
from support import amqp_bus
from support.servers.artemis import PASSWORD, USER
from support.stomp_peers import other_client
from support.waiting import until

from esb import BrokerSession, Unavailable

WITHOUT_LIMIT = {"kafka", "mqtt"}
pytestmark = pytest.mark.timeout(600)
BODIES = [b'{"n":%d}' % number for number in range(6)]


class Stomp:
    def __init__(self, artemis, folder):
        (folder / "mq").write_text(PASSWORD)
        (folder / "mq").chmod(0o600)
        self.server, self.secrets = artemis, '[secrets]\nmq = "file:mq"\n'

    async def create(self):
        self.queue = f"twice.{uuid4().hex}"
        return f'stomp = "{self.server.url}", user = "{USER}", password = "secret:mq", queue = "{self.queue}"'

    async def send(self, body):
        async with other_client(self.server.port) as client:
            await client.send(self.queue, body)


class Sqs:
    kind, max_receives = "sqs", 2

    def __init__(self, moto, folder):
        self.server, self.secrets = moto, moto.secrets(folder)

    async def create(self):
        self.queue = await self.server.new_queue(visibility_s=5, max_receives=self.max_receives)
        return f'{self.kind} = "{self.queue}", {self.server.access()}, answer_timeout = "4s"'

    async def send(self, body):
        await self.server.send(self.queue, body.decode())


class EventBridge(Sqs):
    kind = "eventbridge"

    async def send(self, body):
        event = {"id": uuid4().hex, "source": "shop", "detail-type": "order", "detail": json.loads(body)}
        await super().send(json.dumps(event, separators=(",", ":")).encode())


class S3(Sqs):
    kind = "notifications"

    async def create(self):
        self.bucket = await self.server.new_bucket()
        return f's3 = "s3://{self.bucket}", after = "leave", {await super().create()}'

    async def send(self, body):
        async with self.server.client("s3") as s3:
            await s3.put_object(Bucket=self.bucket, Key=(key := uuid4().hex), Body=body)
        record = {"eventName": "ObjectCreated:Put", "s3": {"bucket": {"name": self.bucket}, "object": {"key": key}}}
        await super().send(json.dumps({"Records": [record]}).encode())


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    for module in ("esb.network.consumer", "esb_plugins.adapters.aws.sqs_leases"):
        monkeypatch.setattr(f"{module}.RETRY_DELAY_S", 0.05)
    monkeypatch.setattr("esb_plugins.adapters.aws.s3_notifications.RECONNECT_DELAY_S", 0.05)


@pytest.fixture(
    params=[
        pytest.param((kind, server), marks=getattr(pytest.mark, server), id=kind.__name__)
        for kind, server in ((Stomp, "artemis"), (Sqs, "moto"), (EventBridge, "moto"), (S3, "moto"))
    ]
)
def broker(request, tmp_path):
    kind, server = request.param
    return kind(request.getfixturevalue(server), tmp_path)


def configuration(broker, source, rows=0):
    """With `rows` the target is paused, and its backlog takes that many."""
    full = f'paused = "maintenance"\nbacklog = {{ rows = {rows} }}\n' if rows else ""
    return f'{broker.secrets}[target.erp]\nmemory = "erp"\n{full}[route.in]\nfrom = {{ {source} }}\nto = ["erp"]\n'


async def until_it_waits(bus):
    await until(lambda: "room" in bus.services.healths["route.in"].reason)


async def fill(broker, source, folder):
    """Fills the backlog with the first message. The others are sent while esb is stopped."""
    await broker.send(BODIES[0])
    async with amqp_bus.running(folder, configuration(broker, source, 1)) as (bus, _):
        await until(lambda: bus.store.admission_error(["erp"]))
    for body in BODIES[1:]:
        await broker.send(body)


async def all_arrive(broker, source, folder):
    async with amqp_bus.running(folder, configuration(broker, source)) as (_, doubles):
        await until(lambda: sorted(doubles["erp"].bodies) == BODIES)


@pytest.mark.slow
def test_each_shipped_session_counts_returns_unless_its_broker_has_no_limit():
    for module in pkgutil.walk_packages(adapters.__path__, "esb_plugins.adapters."):
        if "source" in module.name.rpartition(".")[2]:
            importlib.import_module(module.name)
    shipped = [kind for kind in BrokerSession.__subclasses__() if kind.__module__.startswith("esb_plugins.")]
    counting = [kind for kind in shipped if kind.__module__.split(".")[2] not in WITHOUT_LIMIT]
    assert len(counting) >= 3
    for kind in counting:
        assert {"counts_returns", "returns_of", "take_unfetched", "report_wait"} <= vars(kind).keys(), kind


@pytest.mark.soak(ci_step=4)
async def test_restarts_and_pauses_of_a_full_bus_do_not_use_up_the_deliveries(broker, tmp_path):
    await fill(broker, source := await broker.create(), tmp_path)
    for _ in range(2):
        async with amqp_bus.running(tmp_path, configuration(broker, source, 1)) as (bus, _):
            await until_it_waits(bus)
            await bus.pauses.pause("route", "in", "a test")
            await until(lambda: "paused" in bus.services.healths["route.in"].reason)
            await bus.pauses.resume("route", "in")
            await until_it_waits(bus)
    await all_arrive(broker, source, tmp_path)


async def test_a_window_that_has_returned_once_is_stored_although_the_backlog_is_full(artemis, tmp_path):
    broker = Stomp(artemis, tmp_path)
    source = await broker.create() + ", prefetch = 2"  # Artemis counts bytes, and sends three of these messages
    async with amqp_bus.running(tmp_path, configuration(broker, source, 1)) as (bus, _):
        await broker.send(BODIES[0])
        await until(lambda: bus.store.admission_error(["erp"]))
        for body in BODIES[1:]:
            await broker.send(body)
        await until_it_waits(bus)
    async with amqp_bus.running(tmp_path, configuration(broker, source, 2)) as (bus, _):
        await until_it_waits(bus)
    await all_arrive(broker, source, tmp_path)


async def test_stops_of_a_source_with_a_limit_do_not_use_up_the_deliveries(artemis, tmp_path, caplog):
    caplog.set_level("INFO")
    broker, arrived = Stomp(artemis, tmp_path), []
    source = await broker.create()
    for body in BODIES:
        await broker.send(body)
    for _ in range(2):
        caplog.clear()
        async with amqp_bus.running(tmp_path, configuration(broker, source + ', limit = "1/m"')) as (_, doubles):
            await until(lambda: "wait for room" in caplog.text)
        arrived += doubles["erp"].bodies
    async with amqp_bus.running(tmp_path, configuration(broker, source)) as (_, doubles):
        await until(lambda: sorted({*arrived, *doubles["erp"].bodies}) == BODIES)


@pytest.mark.parametrize(("max_receives", "returns"), [(1, 0), (2, 1)])
async def test_a_notification_at_its_last_receive_is_stored_although_the_backlog_is_full(
    moto, tmp_path, max_receives, returns
):
    broker = S3(moto, tmp_path)
    broker.max_receives = max_receives
    source = await broker.create()
    for body in BODIES:
        await broker.send(body)
    async with moto.client("sqs") as sqs:
        for _ in range(returns):
            taken = await sqs.receive_message(QueueUrl=(url := moto.url(broker.queue)), MaxNumberOfMessages=10)
            for item in taken["Messages"]:
                await sqs.change_message_visibility(
                    QueueUrl=url, ReceiptHandle=item["ReceiptHandle"], VisibilityTimeout=0
                )

    async def is_empty():
        return not await moto.count(broker.queue)

    async with amqp_bus.running(tmp_path, configuration(broker, source, 1)):
        await until(is_empty, pause=0.2)
    await all_arrive(broker, source, tmp_path)


async def test_notifications_stay_with_the_source_while_their_bucket_fails(moto, tmp_path, monkeypatch):
    broker, faults = S3(moto, tmp_path), [Unavailable("the bucket is busy")] * 6
    broker.max_receives, head, first_key = 1, Objects.head, Objects.first_key

    async def failing(request, objects, path):
        if faults:
            raise faults.pop()
        return await request(objects, path)

    def head_in_an_outage(objects, path):
        monkeypatch.setattr(Objects, "first_key", lambda *given: failing(first_key, *given))
        return failing(head, objects, path)

    monkeypatch.setattr(Objects, "head", head_in_an_outage)
    source = await broker.create()
    for body in BODIES:
        await broker.send(body)
    async with asyncio.timeout(40):
        await all_arrive(broker, source, tmp_path)


async def test_an_object_that_always_fails_holds_up_no_other(moto, tmp_path, monkeypatch):
    broker, head, paths = S3(moto, tmp_path), Objects.head, []

    async def failing_for_the_first(objects, path):
        paths.append(path)
        if path == paths[0]:
            raise Unavailable("the object is damaged")
        return await head(objects, path)

    monkeypatch.setattr(Objects, "head", failing_for_the_first)
    source = await broker.create()
    for body in BODIES:
        await broker.send(body)
    async with amqp_bus.running(tmp_path, configuration(broker, source)) as (bus, doubles):
        await until(lambda: len(doubles["erp"].bodies) == len(BODIES) - 1)
        await until(lambda: "damaged" in bus.services.healths["route.in"].reason)


async def test_a_new_durable_subscription_is_made_although_the_bus_is_full(artemis, tmp_path):
    broker = Stomp(artemis, tmp_path)
    await fill(broker, source := await broker.create(), tmp_path)
    topic = f"prices.{uuid4().hex}"
    source = source.replace(f'queue = "{broker.queue}"', f'topic = "{topic}", subscription = "{topic}"')
    async with amqp_bus.running(tmp_path, configuration(broker, source, 1)) as (bus, _):
        await until_it_waits(bus)
    async with other_client(artemis.port) as client:
        for body in BODIES[1:]:
            await client.send(topic, body, "MULTICAST")
    await all_arrive(broker, source, tmp_path)
