"""The connection to a cluster: the settings of its clients, questions to its brokers, and the meaning of errors."""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from concurrent.futures import Future
from contextlib import aclosing, asynccontextmanager, closing, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final, Literal

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    KafkaException,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, OffsetSpec  # type: ignore[attr-defined]
from esb_plugins.adapters.kafka.offsets import Commit, Topic
from esb_plugins.adapters.kafka.options import PASSWORD_MECHANISMS, KafkaOptions

from esb import (
    Context,
    DeliveryError,
    EsbError,
    Tls,
    Unauthorized,
    Unavailable,
    access_token,
    check_egress,
    one_line,
    read_pem,
)

ANSWER_TIMEOUT_S: Final = 10.0
"""Time limit for an answer of the cluster."""
ALL_DOWN_S: Final = 2.0
"""When no broker takes a connection, the first question fails after this time. A name may have several addresses."""
TOKEN_INTERVAL_S: Final = 5.0
"""The clients take the current access token this often, for their next login."""
COORDINATOR_PAUSE_S: Final = 0.1
"""The pause before a group without a coordinator is asked again."""
MAX_REASON_CHARS: Final = 400
_FORBIDDEN: Final = (
    KafkaError.TOPIC_AUTHORIZATION_FAILED,
    KafkaError.GROUP_AUTHORIZATION_FAILED,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED,
    KafkaError.SASL_AUTHENTICATION_FAILED,
)
_UNKNOWN_TOPIC: Final = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION)
_STATE_OF_CONNECTION: Final = re.compile(r" \(after \d+ms in state.*")
_BROKEN_OFF: Final = re.compile(r"disconnect|transport failure|timed out|reset by peer", re.IGNORECASE)


class Faults:
    """Collects the errors that a Kafka client reports by its error callback, beside its calls.

    Only they tell a refused login from a broker that is away.
    """

    def __init__(self) -> None:
        self.refusal: DeliveryError | None = None
        self.last = ""
        self.is_all_down = False

    def add(self, error: KafkaError) -> None:
        text = one_line(_STATE_OF_CONNECTION.sub("", error.str()), MAX_REASON_CHARS)
        if error.code() == KafkaError._ALL_BROKERS_DOWN:
            self.is_all_down = True
        elif error.code() == KafkaError._AUTHENTICATION and not _BROKEN_OFF.search(text):
            self.refusal = Unauthorized(f"the login is refused: {text}", code="D910")
        elif error.code() == KafkaError._SSL and not _BROKEN_OFF.search(text):
            self.refusal = Unavailable(f"no TLS connection: {text}", code="D413")
        else:
            self.last = text

    def clear(self) -> None:
        self.refusal = None
        self.last = ""
        self.is_all_down = False


class Cluster:
    """An admin connection to a Kafka cluster, which asks for topics and offsets, and sets the offsets of a group.

    Each question raises Unavailable or Unauthorized. `settings` make further clients.
    """

    def __init__(self, options: KafkaOptions, context: Context) -> None:
        self.brokers = options.brokers
        self.settings: dict[str, Any] = {}
        self._options = options
        self._context = context
        self._timeout_s = min(ANSWER_TIMEOUT_S, context.timeout * 0.8)
        self._faults = Faults()
        self._admins: list[AdminClient] = []
        self._renewal: asyncio.Task[None] | None = None
        self._has_answered = False

    async def open(self) -> None:
        """Creates the admin client with the present secrets and certificates, and logs in.

        Without a login the first question connects.
        """
        async with self._context.logging_in():
            await self._create_client()
            if "sasl.mechanism" in self.settings:
                await self.log_in()

    async def _create_client(self) -> None:
        options = self._options
        context = self._context
        if options.extensions and context.auth is None:
            raise Unauthorized(f'{context.name} has extensions, which need auth = "NAME"', code="D910")
        if options.user is not None and context.auth is not None:
            raise Unauthorized(f"{context.name} has both user and auth. Keep only one of them", code="D910")
        for broker in options.calls(context):
            check_egress(broker.host, broker.port)
        try:
            self.settings = _settings(options, context)
            if options.user is None and (context.auth is not None or options.mechanism):
                await self._use_tokens()
            settings: dict[str, Any] = {**self.settings, "error_cb": self._faults.add}
            if "sasl.password" in settings:  # the client must be closed before it repeats a refused password
                settings["reconnect.backoff.ms"] = settings["reconnect.backoff.max.ms"]
            self._admins.append(await asyncio.to_thread(AdminClient, settings))
        except KafkaException as error:
            text = error.args[0].str()
            files = [f" ({file})" for setting, file in _list_tls_files(options, context).items() if setting in text]
            raise Unavailable(f"{self.brokers}: {text}{''.join(files)}", code="D413") from error
        except DeliveryError:
            raise
        except EsbError as error:
            raise Unauthorized(f"{self.brokers}: {error}", code="D432") from error

    async def aclose(self) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
        await asyncio.to_thread(self._admins.clear)  # the end of a client waits for its threads

    async def log_in(self) -> None:
        """Asks for the cluster's brokers, which proves the login, and checks them against `[bus] egress`."""
        asked = self._admins[0].describe_cluster(request_timeout=self._timeout_s)
        [found] = await self._answers([asked], "the cluster")
        _check_announced(found.nodes)

    async def describe(self, name: str) -> Topic:
        asked = self._admins[0].describe_topics(TopicCollection([name]), request_timeout=self._timeout_s)
        [found] = await self._answers(asked.values(), f'topic "{name}"')
        _check_announced(node for partition in found.partitions for node in (partition.leader, *partition.replicas))
        return Topic(name, str(found.topic_id), len(found.partitions))

    async def topics_matching(self, pattern: str) -> list[str]:
        """Returns the sorted names of the topics that match a glob pattern.

        Kafka's own topics, which begin with `_`, match only a pattern that begins like them.
        """
        await self.log_in()
        try:
            found = await asyncio.to_thread(self._admins[0].list_topics, timeout=self._timeout_s)
        except KafkaException as error:
            raise self.error_of(error.args[0], "the list of topics") from error
        names = (name for name in found.topics if pattern.startswith("_") or not name.startswith("_"))
        return sorted(name for name in names if fnmatchcase(name, pattern))

    async def offsets(
        self, topic: str, partitions: Iterable[int], at: Literal["earliest", "latest", "written"] | float
    ) -> dict[int, int]:
        """Returns for each partition its offset at the beginning, at the end, or at a time in seconds since the epoch.

        "latest" is the end of the records that can be read, and "written" lies also behind open transactions.
        """
        if isinstance(at, str):
            spec = OffsetSpec.earliest() if at == "earliest" else OffsetSpec.latest()  # type: ignore[no-untyped-call]
        else:
            spec = OffsetSpec.for_timestamp(max(0, round(at * 1000)))
        if not (wanted := {TopicPartition(topic, number): spec for number in partitions}):
            return {}
        # The end is asked first, so that no record that is written between the two questions is passed.
        ends = {} if isinstance(at, str) else await self.offsets(topic, [item.partition for item in wanted], "latest")
        level = IsolationLevel.READ_UNCOMMITTED if at == "written" else IsolationLevel.READ_COMMITTED
        asked = self._admins[0].list_offsets(wanted, isolation_level=level, request_timeout=self._timeout_s)
        found = zip(asked, await self._answers(asked.values(), f'topic "{topic}"'), strict=True)
        offsets = {item.partition: answer.offset for item, answer in found}
        return {number: ends.get(number, 0) if offset < 0 else offset for number, offset in offsets.items()}

    async def commits(self, group: str, topic: Topic) -> dict[int, Commit]:
        """Returns the committed offsets of a consumer group, for the partitions that have one."""
        wanted = [TopicPartition(topic.name, number) for number in range(topic.partitions)]
        try:
            found = await asyncio.to_thread(self._ask_coordinator, group, wanted)
        except KafkaException as error:
            raise self.error_of(error.args[0], f'group "{group}"') from error
        self._check_partitions(found, group)
        return {item.partition: Commit(item.offset, item.metadata or "") for item in found if item.offset >= 0}

    def _ask_coordinator(self, group: str, wanted: list[TopicPartition]) -> list[TopicPartition]:
        """Fetches a group's committed offsets by a consumer that does not join the group. Blocks. Raises
        KafkaException.

        The admin client would crash the process when the group's coordinator has just moved (librdkafka, issue 5040).
        """
        deadline = time.monotonic() + self._timeout_s
        own: dict[str, Any] = {"group.id": group, "enable.auto.commit": False, "error_cb": self._faults.add}
        with closing(Consumer({**self.settings, **own, "isolation.level": "read_uncommitted"})) as consumer:
            while True:
                try:
                    return consumer.committed(wanted, timeout=self._timeout_s / 3)
                except KafkaException as error:
                    event = consumer.poll(COORDINATOR_PAUSE_S)  # a missing right is only reported here
                    cause = event.error() if event is not None else None
                    if cause is not None and cause.code() in _FORBIDDEN:
                        raise KafkaException(cause) from error
                    if error.args[0].code() in _FORBIDDEN or time.monotonic() > deadline:
                        raise

    async def set_offsets(self, group: str, topic: str, offsets: Mapping[int, int]) -> None:
        """Sets the offsets of a group that has no member."""
        wanted = [TopicPartition(topic, number, offset) for number, offset in offsets.items()]
        request = [ConsumerGroupTopicPartitions(group, wanted)]
        asked = self._admins[0].alter_consumer_group_offsets(request, request_timeout=self._timeout_s)
        [answer] = await self._answers(asked.values(), f'group "{group}"')
        self._check_partitions(answer.topic_partitions, group)

    def error_of(self, error: KafkaError, subject: str) -> DeliveryError:
        """Maps a Kafka error after which nothing was written to a delivery error.

        `subject` is the topic or the group.
        """
        if error.code() in _FORBIDDEN:
            return Unauthorized(
                f"{self.brokers} refuses the use of {subject}: {error.str()}", code="D910"
            ).as_missing_right()
        if error.code() in _UNKNOWN_TOPIC:
            return Unavailable(f"{self.brokers} has no {subject}", code="D911")
        if error.code() == KafkaError.UNKNOWN_MEMBER_ID:
            return Unavailable(f"{subject} has a member that is reading", code="D914")
        return Unavailable(f"{self.brokers}, {subject}: {self._faults.last or error.str()}", code="D481")

    def refuse_token(self) -> None:
        """Discards the access token, after a refused login."""
        if self._context.auth is not None:
            self._context.auth.invalidate_token()

    def _check_partitions(self, partitions: Iterable[TopicPartition], group: str) -> None:
        for item in partitions:
            if item.error is not None:
                raise self.error_of(item.error, f'group "{group}"')

    async def _answers(self, futures: Iterable[Future[Any]], subject: str) -> list[Any]:
        """Awaits the results of admin requests. Raises early for a refused login, or when all brokers are down."""
        answers = asyncio.gather(*map(asyncio.wrap_future, futures), return_exceptions=True)
        waited_s = 0.0
        step_s = 0.05
        faults = self._faults
        try:
            while not (await asyncio.wait([answers], timeout=step_s))[0]:
                waited_s += step_s
                if self._admins:  # a variable would let the traceback keep the client, which goes on logging in
                    self._admins[0].poll(0)
                if (refusal := faults.refusal) is not None:
                    faults.clear()
                    self.refuse_token()
                    raise refusal
                is_down = faults.is_all_down and not self._has_answered and waited_s > ALL_DOWN_S
                if is_down or waited_s > self._timeout_s:
                    raise Unavailable(f"{self.brokers} does not answer: {faults.last or 'timeout'}", code="D481")
        finally:
            answers.cancel()
            answers.add_done_callback(lambda done: done.cancelled() or done.exception())
        for answer in answers.result():
            if isinstance(answer, BaseException):
                raise self.error_of(answer.args[0], subject) if isinstance(answer, KafkaException) else answer
        self._has_answered = True
        faults.clear()
        return answers.result()

    async def _use_tokens(self) -> None:
        """Fetches an OAuth 2 token for the clients, and starts a task that keeps it current.

        The clients ask for the token in any thread, and cannot wait for the event loop. So it is kept at hand.
        """
        context = self._context
        tls = self._options.tls if isinstance(self._options.tls, Tls) else None
        token = await access_token(context, tls)

        async def renew() -> None:
            nonlocal token
            while True:
                await asyncio.sleep(TOKEN_INTERVAL_S)
                with suppress(EsbError):  # the old token may still be valid; if not, the login is refused
                    token = await access_token(context, tls)

        self.settings["oauth_cb"] = lambda _: (
            token,
            time.time() + 4 * TOKEN_INTERVAL_S,
            "esb",
            self._options.extensions,
        )
        self._renewal = asyncio.ensure_future(renew())


def _check_announced(nodes: Iterable[Any]) -> None:
    """Raises Unavailable unless `[bus] egress` allows each broker that the cluster names.

    The library connects to them by itself, so they are checked before any record is sent or read. A broker that is down
    has no host.
    """
    for host, port in {(node.host, node.port) for node in nodes if node is not None and node.host}:
        check_egress(host, port)


def _settings(options: KafkaOptions, context: Context) -> dict[str, Any]:
    has_login = options.user is not None or context.auth is not None or bool(options.mechanism)
    settings: dict[str, Any] = {
        "bootstrap.servers": options.brokers.replace(" ", ""),
        "client.id": f"esb-{context.name}",
        "security.protocol": ("sasl_" if has_login else "") + ("ssl" if options.tls else "plaintext"),
        "allow.auto.create.topics": False,
        "enable.metrics.push": False,
        "log_level": 0,  # the library would write to stderr, past the log of the bus
        "reconnect.backoff.max.ms": 2000,
        "socket.keepalive.enable": True,
        "socket.nagle.disable": True,
        "topic.metadata.refresh.interval.ms": 30_000,
    }
    if options.password is not None:
        settings["sasl.mechanism"] = (options.mechanism or PASSWORD_MECHANISMS[0]).upper()
        settings["sasl.username"] = options.user
        settings["sasl.password"] = context.secret(options.password)
    elif has_login:
        settings["sasl.mechanism"] = "OAUTHBEARER"
    for setting, file in _list_tls_files(options, context).items():
        try:
            settings[setting] = read_pem(file.read_bytes()).text
        except OSError as error:
            raise Unavailable(f"{options.brokers}: {file} cannot be read: {error.strerror}", code="D413") from error
        if not settings[setting]:
            raise Unavailable(f"{options.brokers}: {file} has no certificate or key in PEM", code="D413")
    return settings


def _list_tls_files(options: KafkaOptions, context: Context) -> dict[str, Path]:
    """Returns the files of `tls`, by the setting that takes their text."""
    tls = options.tls if isinstance(options.tls, Tls) else Tls()
    names = {"ssl.ca.pem": tls.ca, "ssl.certificate.pem": tls.cert, "ssl.key.pem": tls.key}
    return {setting: context.folder / name for setting, name in names.items() if name}


@asynccontextmanager
async def open_cluster(options: KafkaOptions, context: Context) -> AsyncIterator[Cluster]:
    async with aclosing(Cluster(options, context)) as cluster:
        await cluster.open()
        yield cluster
