"""A bus between Kafka, MQTT, STOMP and SQS is killed many times, and each broker goes away once while it works: every
message that a broker has acknowledged arrives, and one that comes twice has the same id.

Kafka and Artemis are killed. mosquitto is stopped, because it saves its messages only then. moto keeps nothing over a
restart, so a proxy cuts it off. The MQTT publisher gives only every second message an id."""

import asyncio
import itertools
import math
import random
from collections import defaultdict
from uuid import uuid4

import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from support.bus_process import BusProcess, Peer, release_until
from support.fault_proxy import Proxy
from support.servers.artemis import PASSWORD, USER
from support.stomp_peers import other_client
from support.waiting import TIMEOUT_S, delay_fault, until

BURSTS, BURST = 2, 5
STUCK_S = 60
BROKERS = ("kafka", "mqtt", "stomp", "sqs")
NEXT = dict(zip(BROKERS, (*BROKERS[1:], BROKERS[0]), strict=True))
"""A message goes to its own broker, to this one, and to a witness over HTTP."""
CONFIG = """esb = 2
{secrets}mq = "env:MQ_PASSWORD"
[bus]
drain = "2s"
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ first = "50ms", factor = 2, cap = "400ms" }}

[target]
witness = {{ http = "POST {witness}/in", id_header = "Idempotency-Key" }}
kafka = {{ kafka = "{kafka}", topic = "{name}-out", key = "{{message.route}}", id_header = "delivery" }}
mqtt = {{ mqtt = "{mqtt}", topic = "out", id_header = "delivery" }}
stomp = {{ {stomp}, queue = "{name}-out", id_header = "delivery" }}
sqs = {{ sqs = "{sqs_out}", {aws}, id_header = "delivery" }}

[route.kafka]
from = {{ kafka = "{kafka}", topic = "{name}-in", group = "{name}", session_timeout = "2s" }}
to = ["witness", "kafka", "mqtt"]
[route.mqtt]
from = {{ mqtt = "{mqtt}", topic = "in", client_id = "esb" }}
to = ["witness", "mqtt", "stomp"]
[route.stomp]
from = {{ {stomp}, queue = "{name}-in" }}
to = ["witness", "stomp", "sqs"]
[route.sqs]
from = {{ sqs = "{sqs_in}", {aws} }}
to = ["witness", "sqs", "kafka"]
"""


class Brokers:
    """The systems around the bus. Nothing is sent to a broker while it is away, so each message is sent once."""

    def __init__(self, kafka, mosquitto, artemis, moto):
        self.kafka, self.mosquitto, self.artemis, self.moto = kafka, mosquitto, artemis, moto
        self.name = f"crash-{uuid4().hex[:8]}"
        self.proxy, self.witness = Proxy(moto.port), Peer()
        self.acknowledged = {broker: set() for broker in BROKERS}
        self.numbers = itertools.count()
        self.from_sqs = []

    async def set_up(self, folder):
        """Makes topics, queues and the bus's MQTT session, and returns the configuration."""
        for end in ("in", "out"):
            await asyncio.to_thread(self.kafka.make_topic, f"{self.name}-{end}", 3)
        self.sqs_in, self.sqs_out = await self.moto.new_queue(visibility_s=2), await self.moto.new_queue()
        with self.mosquitto.client("esb", filters=["in"]):
            pass
        return CONFIG.format(
            name=self.name, witness=self.witness.address, kafka=self.kafka.address, mqtt=self.mosquitto.url,
            stomp=f'stomp = "{self.artemis.url}", user = "{USER}", password = "secret:mq"', sqs_in=self.sqs_in,
            sqs_out=self.sqs_out, aws=self.moto.access(self.proxy.port), secrets=self.moto.secrets(folder),
        )  # fmt: skip

    def new_bursts(self, broker):
        return [[f"{broker}-{next(self.numbers)}".encode() for _ in range(BURST)] for _ in range(BURSTS)]

    async def send(self, broker, bursts):
        for bodies in bursts:
            if broker == "kafka":
                records = [{"value": body, "key": body} for body in bodies]
                await asyncio.to_thread(self.kafka.produce, f"{self.name}-in", records)
            elif broker == "mqtt":
                await asyncio.to_thread(self.publish, bodies)
            elif broker == "stomp":
                async with other_client(self.artemis.port) as client:
                    await asyncio.gather(*(client.send(f"{self.name}-in", body) for body in bodies))
            else:
                await self.moto.send(self.sqs_in, *(body.decode() for body in bodies))
            self.acknowledged[broker].update(bodies)

    def publish(self, bodies):
        with self.mosquitto.client() as client:
            for number, body in enumerate(bodies):
                properties = Properties(PacketTypes.PUBLISH)
                if number % 2:
                    properties.UserProperty = [("message-id", body.decode())]
                (sent := client.publish("in", body, 1, properties=properties)).wait_for_publish(TIMEOUT_S)
                assert sent.is_published()

    async def take_away(self, broker):
        if broker == "sqs":
            self.proxy.refuse(True)
            self.proxy.cut()
        elif broker == "kafka":
            self.kafka.stop(kill=True)
        elif broker == "stomp":
            self.artemis.kill()
        else:
            await asyncio.to_thread(self.mosquitto.stop)

    async def bring_back(self, broker):
        if broker == "sqs":
            self.proxy.refuse(False)
        else:
            await asyncio.to_thread({"kafka": self.kafka, "mqtt": self.mosquitto, "stomp": self.artemis}[broker].start)

    def at_witness(self):
        return [(name, body) for name, bodies in self.witness.bodies.items() for body in bodies]

    async def has_witnessed(self, bodies, enough=all):
        arrived = {body for _, body in self.at_witness()}
        return enough(body in arrived for body in bodies)

    async def empty_sqs(self):
        """Is called after each kill, because moto gets slow with a long queue."""
        self.from_sqs += await self.moto.take(self.sqs_out)

    async def at_targets(self, published):
        """Each id with its body, as the broker of each target has it."""
        records = await asyncio.to_thread(self.kafka.read, f"{self.name}-out")
        await asyncio.to_thread(self.mosquitto.publish, "out", b"the end")
        await until(lambda: published[-1].payload == b"the end")
        async with other_client(self.artemis.port) as client:
            await client.rest_of(f"{self.name}-out")
        await self.empty_sqs()
        return {
            "kafka": [(dict(record.headers())["delivery"], record.value()) for record in records],
            "mqtt": [(dict(item.properties.UserProperty)["delivery"], item.payload) for item in published[:-1]],
            "stomp": [(frame.headers["delivery"], frame.body) for frame in client.messages[:-1]],
            "sqs": [(m["MessageAttributes"]["delivery"]["StringValue"], m["Body"].encode()) for m in self.from_sqs],
        }


async def wait_for_all(running_bus, brokers):
    """Artemis can go on counting a message as delivered to a connection that a kill has ended. It stays in its journal,
    and comes again only after a restart of the broker."""
    restart_at = asyncio.get_running_loop().time() + STUCK_S

    async def has_delivered_all():
        nonlocal restart_at
        if asyncio.get_running_loop().time() > restart_at:
            restart_at = math.inf
            if not await brokers.has_witnessed(brokers.acknowledged["stomp"]):
                await brokers.take_away("stomp")
                await brokers.bring_back("stomp")
        if not await brokers.has_witnessed(set().union(*brokers.acknowledged.values())):
            return False
        return not any(book["left"] for book in (await running_bus.ask("/account"))[1]["books"])

    await release_until(running_bus, has_delivered_all, 0.1)


async def survive_outage(running_bus, brokers, absent):
    """The broker goes away directly after it has taken messages. The same process reports that, and goes on later."""
    await wait_for_all(running_bus, brokers)  # so it has connected to each broker since its start
    known = len(running_bus.log.read_text())
    others = [brokers.send(broker, brokers.new_bursts(broker)) for broker in BROKERS if broker != absent]
    sending = asyncio.gather(*others)
    await brokers.send(absent, brokers.new_bursts(absent))
    await brokers.take_away(absent)
    try:
        await sending
        await asyncio.gather(*(brokers.send(one, brokers.new_bursts(one)) for one in BROKERS if NEXT[one] == absent))
        await until(lambda: f"route.{absent} is down" in running_bus.log.read_text()[known:], seconds=150)
    finally:
        await brokers.bring_back(absent)
    await brokers.send(absent, brokers.new_bursts(absent))
    await wait_for_all(running_bus, brokers)


async def kill_at_work(running_bus, brokers, source, delay_s):
    """The kill comes shortly after the first new message of one source, while all four get more."""
    bursts = {broker: brokers.new_bursts(broker) for broker in BROKERS}

    async def has_begun():
        return await brokers.has_witnessed(itertools.chain(*bursts[source]), any)

    async with asyncio.TaskGroup() as tasks:
        for broker in BROKERS:
            tasks.create_task(brokers.send(broker, bursts[broker]))
        await release_until(running_bus, has_begun, 0.005)
        await delay_fault(delay_s)
        running_bus.kill()
        running_bus.start()
        await brokers.empty_sqs()
    await running_bus.ready()


def check_arrivals(place, arrived, expected):
    ids = defaultdict(set)
    for name, body in arrived:
        ids[body].add(name)
    print(f"{place}: {len(ids)} messages, {len(arrived) - len(ids)} repeats")
    assert ids.keys() == expected, place
    assert {body: names for body, names in ids.items() if len(names) > 1} == {}, place
    assert len({name for name, _ in arrived}) == len(ids), place


@pytest.mark.timeout(1500)
@pytest.mark.parametrize(
    ("kills", "absent"),
    [pytest.param(4, ("mqtt", "sqs"), id="4"), pytest.param(20, BROKERS, id="20", marks=pytest.mark.soak)],
)
async def test_kills_and_an_outage_of_each_broker_lose_nothing_and_keep_the_ids(
    kafka, mosquitto, artemis, moto, tmp_path, kills, absent
):
    """The short form restarts no Java: see `test_stomp_artemis.py`, and for Kafka `test_failing_partners.py`."""
    outages = {kills * turn // len(absent) - 1: broker for turn, broker in enumerate(absent, 1)}
    brokers, chance = Brokers(kafka, mosquitto, artemis, moto), random.Random(29)
    running_bus = BusProcess(tmp_path, env={"MQ_PASSWORD": PASSWORD})
    with mosquitto.subscribed("out") as published:
        async with brokers.proxy.serving(), brokers.witness.serving():
            running_bus.table.write_text(await brokers.set_up(tmp_path))
            async with running_bus.running():
                for number, source in zip(range(kills), itertools.cycle(BROKERS)):
                    if number in outages:
                        await survive_outage(running_bus, brokers, outages[number])
                    await kill_at_work(running_bus, brokers, source, chance.choice([0, chance.uniform(0, 0.05)]))
                await wait_for_all(running_bus, brokers)

                async def has_emptied_sqs():
                    return await moto.count(brokers.sqs_in) == 0

                await release_until(running_bus, has_emptied_sqs, 0.2)
                await wait_for_all(running_bus, brokers)  # a late repeat with a new id would be delivered now
                assert await running_bus.balanced()
                assert await asyncio.to_thread(running_bus.stop) == 0
        at_targets = await brokers.at_targets(published)
    sent = brokers.acknowledged
    check_arrivals("witness", brokers.at_witness(), set().union(*sent.values()))
    for source, target in NEXT.items():
        check_arrivals(target, at_targets[target], sent[source] | sent[target])
    assert len(at_targets["stomp"]) == len(sent["mqtt"] | sent["stomp"]), "Artemis drops repeats by their id"
