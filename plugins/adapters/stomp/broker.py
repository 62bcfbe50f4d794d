"""The options that lead to a broker, connecting to it, and the headers in which Artemis and Classic differ."""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, Literal

from esb_plugins.adapters.shared_client import SharedClient
from esb_plugins.adapters.stomp.client import Client
from esb_plugins.adapters.stomp.frames import Frame, is_utf_8
from msgspec import Struct

from esb import (
    Context,
    Duration,
    EsbError,
    Frames,
    OptionError,
    Rejected,
    Remote,
    Secret,
    Size,
    Tls,
    Unauthorized,
    Unavailable,
    connect,
    one_line,
    split_address,
)

Kind = Literal["queue", "topic"]
MessageType = Literal["bytes", "text"]

CONNECT_TIMEOUT_S: Final = 10.0
ID_HEADER: Final = "esb-delivery-id"
JMS_NAMES: Final = {name: name.replace("-", "_") for name in (ID_HEADER, "esb-hops", "esb-replay", "esb-probe")}
"""The headers of esb under names that JMS accepts."""
GROUP_HEADER: Final = "JMSXGroupID"
_URL: Final = re.compile(r"(stomps?)://(\[[\w:.%]+\]|[^\s:/@?\[\]]+)(?::([0-9]{1,5}))?/?")
_DEFAULT_PORTS: Final = {"stomp": 61613, "stomps": 61614}
_JMS_ADDRESS: Final = re.compile(r"(temp-)?(queue|topic)://(.+)")


class BrokerOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options that source and target share."""

    url: str
    user: str | None = None
    password: Secret | None = None
    tls: Tls | None = None
    heartbeat: Duration = Duration(30)
    max_body: Size = Size(100_000_000)
    message_type: MessageType = "bytes"
    accept_empty: bool = False

    @property
    def address(self) -> str:
        """The broker's address as `HOST:PORT`. Raises OptionError for an invalid `url`."""
        found = _URL.fullmatch(self.url)
        port = 0 if found is None else int(found[3] or _DEFAULT_PORTS[found[1]])
        if found is None or not 0 < port < 65_536:
            problem = "an address takes no login" if "@" in self.url else f'"{self.url}" is not the address of a broker'
            raise OptionError("url", problem, 'write "stomp://HOST:61613", with user and password beside it')
        return f"{found[2]}:{port}"

    def calls(self, context: Context) -> list[Remote]:
        return [Remote(*split_address(self.address), self.url.startswith("stomps:"))]

    def check_connection(self) -> None:
        """Raises OptionError for a wrong address, and for options that have no effect."""
        split_address(self.address, "url")
        if self.tls is not None:
            if not self.url.startswith("stomps:"):
                raise OptionError("tls", "tls needs a stomps:// address", 'write "stomps://..."')
            self.tls.check(listens=False)
        if self.password is not None and self.user is None:
            raise OptionError("password", "a password needs a user", 'write user = "NAME" beside it')
        if not 0.01 <= self.heartbeat <= 3600:
            raise OptionError("heartbeat", f"heartbeat is {self.heartbeat:g}s", 'write "10ms" to "1h"')


def choose_destination(queue: str | None, topic: str | None) -> tuple[Kind, str]:
    """Returns the kind and the name of the destination. Raises OptionError unless exactly one of both is given."""
    if bool(queue) == bool(topic):
        raise OptionError("queue", "stomp needs either a queue or a topic", 'write queue = "NAME" or topic = "NAME"')
    return ("queue", queue) if queue else ("topic", topic or "")


@asynccontextmanager
async def setup_time_limit(url: str, context: Context) -> AsyncIterator[None]:
    """Limits the time for connecting or subscribing, and raises Unavailable when it is over.

    The limit is shorter than the target's timeout, so that the error names the broker.
    """
    seconds = min(CONNECT_TIMEOUT_S, context.timeout * 0.8)
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        raise Unavailable(f"{url}: no answer within {seconds:g} s", code="D481") from error


@asynccontextmanager
async def open_client(options: BrokerOptions, context: Context, client_id: str = "") -> AsyncIterator[Client]:
    """A client that is logged in. Password and certificates are read for each connection. Raises Unauthorized or
    Unavailable."""
    headers = {"host": split_address(options.address)[0], "client-id": client_id, "login": options.user or ""}
    try:
        headers["passcode"] = "" if options.password is None else context.secret(options.password)
    except EsbError as error:
        raise Unauthorized(f"{options.url}: {error}", code="D480") from error
    tls = (options.tls or Tls()) if options.url.startswith("stomps:") else None
    async with AsyncExitStack() as stack:
        async with context.logging_in(), setup_time_limit(options.url, context):
            connection = await connect(options.address, Frames(), tls=tls, folder=context.folder)
            client = Client(connection, options.url, options.max_body)
            context.count_connections(1)
            stack.callback(context.count_connections, -1)
            stack.push_async_callback(client.close)
            await client.log_in({name: value for name, value in headers.items() if value}, options.heartbeat)
        yield client


async def probe(options: BrokerOptions, context: Context) -> str:
    """Tests the login, without subscribing: a subscription would count as a delivery of the messages that wait."""
    async with open_client(options, context) as client:
        return f"{options.url} takes the login: {one_line(client.server) or 'a STOMP broker'}"


def shared_client(options: BrokerOptions, context: Context) -> SharedClient[Client]:
    return SharedClient(lambda: open_client(options, context), lambda client: client.ended is None)


def is_artemis(client: Client) -> bool:
    return "artemis" in client.server.lower()


def destination(client: Client, kind: Kind, name: str) -> str:
    """Returns the header `destination` for a queue or topic: `/KIND/NAME`, or for Artemis only the name.

    Artemis would take `/queue/` as a part of the name, which no JMS client would find.
    """
    return name if is_artemis(client) or name.startswith("/") else f"/{kind}/{name}"


def send_headers(client: Client, kind: Kind, name: str) -> dict[str, str]:
    """Returns the headers that address a SEND frame to a queue or topic.

    Without the type Artemis makes a new name a topic, which drops messages while nobody subscribes.
    """
    typed = {"destination-type": _routing_type(kind)} if is_artemis(client) else {}
    return {"destination": destination(client, kind, name), **typed}


def subscribe_headers(client: Client, kind: Kind, name: str) -> dict[str, str]:
    typed = {"subscription-type": _routing_type(kind)} if is_artemis(client) else {}
    return {"destination": destination(client, kind, name), **typed}


def reply_headers(client: Client, reply_to: str) -> dict[str, str]:
    """Returns the headers that address a reply to this `reply-to`.

    Artemis passes on that of a JMS client as `temp-queue://NAME`, but does not understand this form. With a type it
    would make a lasting queue in place of a temporary one that is gone.
    """
    found = _JMS_ADDRESS.fullmatch(reply_to) if is_artemis(client) else None
    if found is None:
        return {"destination": reply_to}
    if found[1]:
        return {"destination": found[3]}
    return send_headers(client, "queue" if found[2] == "queue" else "topic", found[3])


def _routing_type(kind: Kind) -> str:
    return "ANYCAST" if kind == "queue" else "MULTICAST"


def body_headers(message_type: MessageType, body: bytes, media_type: str) -> dict[str, str]:
    """Returns the headers that describe a body, and so choose its kind of JMS message.

    The brokers make a BytesMessage of a frame with a length, and a TextMessage of any other. Raises Rejected for a body
    that a text would cut off or change.
    """
    headers = {"content-type": media_type} if media_type else {}
    if message_type == "bytes":
        return {**headers, "content-length": str(len(body))}
    if b"\0" in body or not is_utf_8(body):
        raise Rejected(
            'the body is not UTF-8, or has a NUL, so it cannot be sent with message_type = "text"', code="D942"
        )
    return headers


def ack_id(client: Client, frame: Frame) -> str:
    """Returns the id with which a received message is acknowledged.

    Artemis writes a sender's own header `ack` before the true one. Its `message-id` has the same value.
    """
    headers = frame.headers
    return headers.get("message-id", "") if is_artemis(client) else headers.get("ack", "")


def stable_id(client: Client, headers: Mapping[str, str]) -> str:
    """The id of a message on each of its deliveries. Artemis writes the number of the consumer before it."""
    name = headers.get("message-id", "")
    return name.rpartition(",")[2] if is_artemis(client) else name
