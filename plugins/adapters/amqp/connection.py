"""Connects to an external broker, and converts each failure to the delivery error that it means."""

import asyncio
import os
import re
import socket
import ssl
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final, Protocol
from urllib.parse import parse_qs, unquote, urlsplit

from esb_plugins.adapters.amqp.client import Client, ConnectionEnded, Login
from esb_plugins.adapters.amqp.methods import DeclareExchange
from esb_plugins.adapters.amqp.properties import TooLong, encode_short_string
from esb_plugins.adapters.shared_client import SharedClient
from pamqp import commands

from esb import Context, DeliveryError, EsbError, OptionError, Rejected, Secret, Tls, Unauthorized, Unavailable

CONNECT_TIMEOUT_S: Final = 10.0
"""Time limit for connecting, logging in and checking or declaring queues and exchanges."""
DEFAULT_HEARTBEAT_S: Final = 30
MESSAGE_ERROR_CODES: Final = (403, 404, 406)
"""Reply codes with which a broker closes the channel because of a single message."""
_URL_PATTERN: Final = re.compile(r"amqps?://[^/\s@?]+(/[^\s?/]*)?(\?heartbeat=\d{1,5})?")
_DEFAULT_PORTS: Final = {"amqp": 5672, "amqps": 5671}


class ConnectionOptions(Protocol):
    """The connection options that source and target share."""

    @property
    def url(self) -> str: ...

    @property
    def user(self) -> str: ...

    @property
    def password(self) -> Secret | None: ...

    @property
    def ca(self) -> str | None: ...

    @property
    def cert(self) -> str | None: ...

    @property
    def key(self) -> str | None: ...


def check_address(options: ConnectionOptions) -> None:
    """Raises OptionError for an invalid broker address or an incomplete certificate."""
    if not _URL_PATTERN.fullmatch(options.url) or not _port_of(options.url):
        hint = 'write "amqp://HOST:5672/VHOST", with user and password beside it'
        raise OptionError("url", f'"{options.url}" is not the address of a broker', hint, code="E242")
    if (options.cert is None) != (options.key is None):
        raise OptionError("cert", "cert and key belong together", "give both", code="E242")
    if options.url.startswith("amqp:") and (options.ca or options.cert):
        option = "ca" if options.ca else "cert"
        raise OptionError(option, "certificates need an amqps:// address", 'write "amqps://..."', code="E242")


def check_short_strings(texts: Iterable[tuple[str, str | None]]) -> None:
    """Raises OptionError for the first option whose text is too long for AMQP."""
    for option, text in texts:
        try:
            encode_short_string(option, text or "")
        except TooLong as error:
            raise OptionError(option, str(error), "make it shorter", code="E242") from error


def _port_of(url: str) -> int:
    """Returns the port of the URL, or 0 when it is invalid."""
    try:
        parts = urlsplit(url)
        return _DEFAULT_PORTS[parts.scheme] if parts.port is None else parts.port
    except ValueError:
        return 0


def split_url(url: str) -> tuple[str, int, str]:
    """Returns the host, the port and the virtual host of a broker's address."""
    parts = urlsplit(url)
    return parts.hostname or "", _port_of(url), unquote(parts.path[1:]) or "/"


def _read_login(options: ConnectionOptions, context: Context) -> Login:
    """Returns the login for a new connection.

    The password and the certificates are read each time, so that a changed secret needs no restart."""
    parts = urlsplit(options.url)
    host, port, vhost = split_url(options.url)
    heartbeat = parse_qs(parts.query).get("heartbeat")
    return Login(
        host=host,
        port=port,
        vhost=vhost,
        user=options.user,
        password="guest" if options.password is None else context.secret(options.password),
        heartbeat=int(heartbeat[0]) if heartbeat else DEFAULT_HEARTBEAT_S,
        name=f"esb {context.name}",
        tls=_tls_context(options, context) if parts.scheme == "amqps" else None,
    )


def _tls_context(options: ConnectionOptions, context: Context) -> ssl.SSLContext:
    """Loads the certificates of the options. Raises Unavailable."""
    names = (options.ca, options.cert, options.key)
    ca, cert, key = (None if name is None else str(context.resource(name)) for name in names)
    try:
        return Tls(ca=ca, cert=cert, key=key).client(context.folder)
    except Unavailable as error:
        raise Unavailable(f"{options.url}: {error}", code="D481") from error


@asynccontextmanager
async def open_client(options: ConnectionOptions, context: Context) -> AsyncIterator[Client]:
    """Opens a client that is logged in. Raises Unauthorized or Unavailable; the text never contains the password."""
    client = Client()
    try:
        async with context.logging_in(), translate_setup_errors(options.url, context, is_login=True):
            await client.open(_read_login(options, context))
        yield client
    finally:
        await client.close()


@asynccontextmanager
async def translate_setup_errors(url: str, context: Context, *, is_login: bool = False) -> AsyncIterator[None]:
    """Limits the time of connection setup and raises its failures as DeliveryError. Nothing was sent in that phase. The
    limit is shorter than the target's timeout, so that the error names the broker."""
    seconds = min(CONNECT_TIMEOUT_S, context.timeout * 0.8)
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        raise Unavailable(f"{url}: no answer within {seconds:g} s", code="D481") from error
    except ConnectionEnded as end:
        raise delivery_error(end, url, is_login=is_login) from end
    except (ssl.SSLError, socket.gaierror) as error:  # their numbers are not errno values
        raise Unavailable(f"{url}: {error.strerror or error}", code="D481") from error
    except OSError as error:
        reason = os.strerror(error.errno).lower() if error.errno else str(error)
        raise Unavailable(f"{url}: {reason}", code="D481") from error
    except DeliveryError:
        raise
    except EsbError as error:  # a secret or a certificate is missing
        raise Unauthorized(f"{url}: {error}", code="D480") from error


def delivery_error(ended: ConnectionEnded, where: str, *, is_login: bool = False) -> DeliveryError:
    """Returns the delivery error that the broker's reply code means.

    Use it only if the connection has sent nothing, or a single message that the broker has refused."""
    match ended.code:
        case 403 if is_login:
            return Unauthorized(f"{where}: {ended}", code="D480")
        case 403 | 530:
            return Unauthorized(f"{where}: {ended}", code="D480").as_missing_right()
        case 404:
            return Unavailable(f"{where}: {ended}", code="D485")
        case 406:
            return Rejected(f"{where}: {ended}", code="D486")
        case _:
            return Unavailable(f"{where}: {ended}", code="D481")


@asynccontextmanager
async def open_publishing(options: ConnectionOptions, context: Context, exchange: str = "") -> AsyncIterator[Client]:
    """Opens a client whose messages the broker confirms. If an exchange is named, it checks that it exists."""
    async with open_client(options, context) as client:
        async with translate_setup_errors(options.url, context):
            await client.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
            if exchange:
                await client.call(DeclareExchange(exchange=exchange, passive=True), commands.Exchange.DeclareOk)
        yield client


def shared_client(options: ConnectionOptions, context: Context, exchange: str = "") -> SharedClient[Client]:
    """Returns a publishing client that connects at its first use, and again after its connection has ended."""
    return SharedClient(lambda: open_publishing(options, context, exchange), lambda client: not client.ended.done())
