"""A private Kafka of one node on the loopback, with a port for each kind of login."""

import secrets
import socket
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from support.certificates import Authority
from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.servers.java import JAVA
from support.waiting import TIMEOUT_S, block_until

USER, PASSWORD = "esb", "test-only"
"""The login for PLAIN and SCRAM. OAUTHBEARER takes any unsigned JWT with `sub` and `exp`."""
START_TIMEOUT_S = 300.0
COMMAND = [*JAVA, "-cp", f"{DOWNLOADS}/kafka/lib/*"]
PROTOCOLS = {"OPEN": "PLAINTEXT", "LOGIN": "SASL_PLAINTEXT", "TLSLOGIN": "SASL_SSL", "CERT": "SSL", "CTL": "PLAINTEXT"}
MODULES = {
    "plain": f'plain.PlainLoginModule required user_{USER}="{PASSWORD}"',
    "scram-sha-256": "scram.ScramLoginModule required",
    "scram-sha-512": "scram.ScramLoginModule required",
    "oauthbearer": 'oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker"',
}
PROPERTIES = """process.roles=broker,controller
node.id=1
controller.listener.names=CTL
inter.broker.listener.name=OPEN
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
ssl.keystore.type=PEM
ssl.keystore.location=server-pair.pem
ssl.truststore.type=PEM
ssl.truststore.location=certificates/ca.pem
listener.name.cert.ssl.client.auth=required
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true
log.dirs=data
log.index.size.max.bytes=65536
log.cleaner.dedupe.buffer.size=2097152
num.network.threads=1
num.io.threads=2
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=1000
broker.session.timeout.ms=3000
broker.heartbeat.interval.ms=500
auto.create.topics.enable=false
"""


class Kafka:
    """`address` needs no login. `login_address` has SASL, `tls_login_address` SASL within TLS, and `cert_address`
    demands a client certificate of `authority`. All methods block; in an async test use `asyncio.to_thread`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority(folder / "certificates")
        addresses = {name: f"127.0.0.1:{free_port()}" for name in PROTOCOLS}
        self.address, self.login_address, self.tls_login_address, self.cert_address, controller = addresses.values()
        self.port = int(self.address.partition(":")[2])
        self._process: subprocess.Popen[bytes] | None = None
        pair = self.authority.issue("server")
        (folder / "server-pair.pem").write_text(pair.key.read_text() + pair.cert.read_text())
        lines = [
            f"controller.quorum.voters=1@{controller}",
            "listeners=" + ",".join(f"{name}://{address}" for name, address in addresses.items()),
            "listener.security.protocol.map=" + ",".join(map(":".join, PROTOCOLS.items())),
            *(
                f"listener.name.{listener}.{mechanism}.sasl.jaas.config=org.apache.kafka.common.security.{module};"
                for listener in ("login", "tlslogin")
                for mechanism, module in MODULES.items()
            ),
        ]
        (folder / "server.properties").write_text(PROPERTIES + "\n".join(lines) + "\n")
        users = [f"--add-scram=SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]" for bits in (256, 512)]
        command = [
            *COMMAND,
            "kafka.tools.StorageTool",
            "format",
            "-c",
            "server.properties",
            "-t",
            "A" * 21 + "Q",
            *users,
        ]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert not done.returncode, done.stdout + done.stderr

    def start(self) -> None:
        """Returns when the server takes clients. Does nothing when it runs."""
        if self._process is not None:
            return
        log = self.folder / "output"
        with log.open("wb") as output:
            self._process = process = subprocess.Popen(
                [*COMMAND, "kafka.Kafka", "server.properties"], cwd=self.folder, stdin=subprocess.DEVNULL, stdout=output,
                stderr=output,
            )  # fmt: skip
        block_until(
            lambda: process.poll() is not None or b"Kafka Server started" in log.read_bytes(), seconds=START_TIMEOUT_S
        )
        assert process.poll() is None, f"Kafka does not start: {log.read_text()[-3000:]}"
        socket.create_connection(("127.0.0.1", self.port), timeout=TIMEOUT_S).close()

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def stop(self, *, kill: bool = False) -> None:
        if (process := self._process) is not None:
            self._process = None
            process.kill() if kill else process.terminate()
            process.wait()

    def restart(self, *, kill: bool = False) -> None:
        self.stop(kill=kill)
        self.start()

    def settings(self, more: Mapping[str, Any] = {}) -> dict[str, Any]:
        """The configuration of a quiet client of confluent-kafka."""
        return {"bootstrap.servers": self.address, "log_level": 0, "error_cb": lambda error: None, **more}

    def admin(self) -> Any:
        """An `AdminClient`. It must have a name as long as its answer is awaited."""
        from confluent_kafka.admin import AdminClient

        return AdminClient(self.settings())

    def make_topic(self, name: str = "", partitions: int = 1, config: Mapping[str, str] = {}) -> str:
        """Makes a topic, by default with a new name, and returns the name when each partition has its leader."""
        from confluent_kafka.admin import NewTopic

        name, admin = name or f"topic-{secrets.token_hex(4)}", self.admin()
        admin.create_topics([NewTopic(name, partitions, 1, config=dict(config))])[name].result(TIMEOUT_S)
        self.wait_for_leaders(name, partitions)
        return name

    def wait_for_leaders(self, name: str, partitions: int) -> None:
        from confluent_kafka import TopicPartition
        from confluent_kafka.admin import OffsetSpec

        admin = self.admin()
        ends = {TopicPartition(name, number): OffsetSpec.latest() for number in range(partitions)}
        block_until(lambda: not any(end.exception(TIMEOUT_S) for end in admin.list_offsets(ends).values()))

    def delete_topic(self, name: str) -> None:
        admin = self.admin()
        admin.delete_topics([name])[name].result(TIMEOUT_S)
        block_until(lambda: name not in admin.list_topics(timeout=TIMEOUT_S).topics)

    def produce(self, topic: str, records: Iterable[bytes | Mapping[str, Any]]) -> None:
        """Returns when all are confirmed. A record is a value, or the arguments of `Producer.produce`."""
        from confluent_kafka import Producer

        errors: list[Any] = []
        more: dict[str, Any] = {
            "enable.idempotence": True,
            "partitioner": "murmur2_random",
            "queue.buffering.max.messages": 0,
        }
        more["message.max.bytes"] = 200_000_000
        producer = Producer(self.settings({**more, "on_delivery": lambda error, _: error and errors.append(error)}))
        for record in records:
            producer.produce(topic, **({"value": record} if isinstance(record, bytes) else record))
        assert not producer.flush(TIMEOUT_S)
        assert not errors

    def read(self, topic: str, count: int = 0) -> list[Any]:
        """The records of a topic from its start: all that it has now, and at least `count`."""
        from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

        more = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = Consumer(self.settings({**more, "fetch.wait.max.ms": 20}))
        try:
            unread = set(consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions)
            consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unread])
            records, deadline = [], time.monotonic() + TIMEOUT_S
            while unread or len(records) < count:
                assert time.monotonic() < deadline, f"{topic} has {len(records)} records, not {count}"
                for record in consumer.consume(10_000, 0.02):
                    unread.discard(record.partition()) if record.error() else records.append(record)
            return records
        finally:
            consumer.close()

    def committed(self, group: str, topic: str) -> dict[int, int]:
        """The next offset of each partition for which the group has one."""
        from confluent_kafka import Consumer, KafkaException, TopicPartition

        # Not by an AdminClient, which crashes while the group has no coordinator.
        found = []
        with closing(Consumer(self.settings({"group.id": group}))) as consumer, suppress(KafkaException):
            numbers = consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
            found = consumer.committed([TopicPartition(topic, number) for number in numbers], TIMEOUT_S)
        return {item.partition: item.offset for item in found if item.topic == topic and item.offset >= 0}


@contextmanager
def running_kafka(folder: Path) -> Iterator[Kafka]:
    server = Kafka(folder)
    try:
        server.start()
        yield server
    finally:
        server.stop(kill=True)
