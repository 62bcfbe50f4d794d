"""A `Service` on aiobotocore. It takes nothing from the environment or from ~/.aws.

The retries of the library are off. aiohttp itself repeats a GET or DELETE once when the connection is closed, but
never a POST, which all requests to SQS and EventBridge are. `_without_second_put` keeps it from repeating an upload.
"""

import io
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any, Final

import aiohttp
import msgspec
from aiobotocore.awsrequest import AioAWSResponse
from aiobotocore.config import AioConfig
from aiobotocore.credentials import AioContainerProvider, AioCredentials, AioInstanceMetadataProvider
from aiobotocore.parsers import AioResponseParserFactory, AioRestXMLParser
from aiobotocore.session import AioSession
from aiobotocore.utils import AioInstanceMetadataFetcher
from botocore.credentials import ReadOnlyCredentials
from botocore.exceptions import BotoCoreError, ClientError, ParamValidationError
from botocore.loaders import Loader
from botocore.parsers import ResponseParserError, RestXMLParser
from esb_plugins.adapters.aws.options import AwsOptions, Place
from esb_plugins.adapters.aws.service import Response, Service, answered_error
from esb_plugins.file_kit.large_listings import process_listing
from yarl import URL

from esb import (
    Context,
    DeliveryError,
    EsbError,
    MaybeSent,
    Remote,
    Tls,
    Unauthorized,
    Unavailable,
    check_egress,
    describe,
    unreachable,
)

MAX_CONNECTIONS: Final = 256
"""The `concurrency` of a target is the lower limit."""
KEEP_ALIVE_S: Final = 4.0
"""S3 closes an idle connection after about five seconds, and a request on it would have an unknown outcome."""
MAX_WRITE_BYTES: Final = 1 << 20
"""A larger body is written in pieces, so that the event loop goes on."""
_REDIRECTS: Final = (301, 302, 303, 307, 308)

CHUNK_BYTES: Final = 1 << 20
METADATA_TIMEOUT_S: Final = 2
_MODELS: Final = Loader(extra_search_paths=[Loader.BUILTIN_DATA_PATH], include_default_search_paths=False)

for _name in ("botocore", "aiobotocore"):
    logging.getLogger(_name).setLevel(logging.CRITICAL)  # they log requests with their tokens and bodies
_ERROR_NAMES: Final = frozenset({"error", "errors", "message", "__type"})


class S3Parser(AioRestXMLParser):  # type: ignore[misc]
    """Parses a long listing in a thread, because a page of 1,000 objects takes a tenth of a second."""

    async def parse(self, response: Any, shape: Any) -> Any:
        if shape is None or shape.name != "ListObjectsV2Output":
            return await super().parse(response, shape)
        count = response["body"].count(b"Key>") // 2
        return await process_listing(count, RestXMLParser().parse, response, shape)


class ParserFactory(AioResponseParserFactory):  # type: ignore[misc]
    """Creates the response parsers of aiobotocore, with `S3Parser` for S3."""

    def create_parser(self, protocol_name: str) -> Any:
        return S3Parser() if protocol_name == "rest-xml" else super().create_parser(protocol_name)


@dataclass(eq=False, repr=False)
class Transport:
    """Sends the requests that aiobotocore has signed. Its own transport follows a redirect to any host, with the token
    and the body, and takes the answer from there for that of the service. `send` handles the event `before-send` of a
    client."""

    _http: aiohttp.ClientSession
    _place: Place
    _proxy: str | None

    async def send(self, request: Any, **_: Any) -> Any:
        """Sends a signed request, and checks that the answer comes from the service.

        Raises Unavailable for a redirect, unless it names the region of a bucket: then the library signs again.
        """
        for remote in (Remote.of_url(request.url), *Remote.of_proxy(self._proxy)):
            check_egress(remote.host, remote.port)
        body = request.body.read() if isinstance(request.body, io.IOBase) else request.body
        sent = {name: text.decode() if isinstance(text, bytes) else text for name, text in request.headers.items()}
        response = await self._http.request(
            request.method,
            URL(request.url, encoded=True),
            headers=sent | {"Accept-Encoding": "identity"},
            data=io.BytesIO(body) if body and len(body) > MAX_WRITE_BYTES else body,
            proxy=self._proxy,
            allow_redirects=False,
            middlewares=(_without_second_put,) if request.method == "PUT" else (),
        )
        headers = {name.decode("latin-1").lower(): text.decode(errors="replace") for name, text in response.raw_headers}
        if response.status in _REDIRECTS and "x-amz-bucket-region" not in headers:
            response.close()
            raise Unavailable(f"{self._place} answered with a redirect ({response.status}). Check endpoint and region")
        answer = AioAWSResponse(request.url, response.status, headers, response)
        content = None if request.stream_output else await answer.content
        if response.status == 200 and is_foreign_page(headers, None if request.method == "HEAD" else content):
            response.close()
            raise MaybeSent(f"{self._place} answered with a web page. Check endpoint and proxy")
        is_receiving = sent.get("X-Amz-Target", "").endswith(".ReceiveMessage")
        if response.status == 200 and is_receiving and lacks_messages(content or b""):
            raise Unavailable(f"the answer of {self._place} is no list of messages. Check endpoint and proxy")
        return answer


async def _without_second_put(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Gives a closed connection an error after which aiohttp does not send again, because `safe_to_repeat` decides."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:  # nothing was sent
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientConnectionError(str(error)) from error


@asynccontextmanager
async def open_transport(place: Place, options: AwsOptions, context: Context) -> AsyncIterator[Transport]:
    """Opens the HTTP session for a service. Raises Unavailable when the files of `tls` cannot be used."""
    tls = await context.thread((options.tls or Tls()).client, context.folder)
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=tls, limit=MAX_CONNECTIONS, keepalive_timeout=KEEP_ALIVE_S),
        timeout=aiohttp.ClientTimeout(sock_connect=float(options.connect), sock_read=float(options.answer_timeout)),
        skip_auto_headers=("Content-Type",),
        auto_decompress=False,
    ) as http:
        yield Transport(http, place, options.proxy)


class ConfiguredKeys(AioCredentials):  # type: ignore[misc]
    """The AWS credentials from the configured secrets.

    The secrets are read for each request, so that a renewed one is used at once. The object is its own credential
    provider.
    """

    def __init__(self, options: AwsOptions, context: Context) -> None:
        super().__init__("", "")
        self._references = (options.access_key, options.secret_key, options.session_token)
        self._context = context

    async def load_credentials(self) -> ConfiguredKeys:
        return self

    async def get_frozen_credentials(self) -> Any:
        try:
            keys = [None if name is None else self._context.secret(name).strip() for name in self._references]
        except EsbError as error:
            raise Unauthorized(str(error), code="D432") from error
        if not all(key.isascii() and key.isprintable() for key in keys if key):
            raise Unauthorized(
                "a key has a line break or another character that no key has. "
                "Check the secrets of access_key, secret_key and session_token",
                code="D432",
            )
        return ReadOnlyCredentials(*keys)


class RoleKeys(AioCredentials):  # type: ignore[misc]
    """The AWS credentials of the role of this instance or container.

    The metadata service is asked at the first request, and again before the keys expire.
    """

    def __init__(self, kind: str) -> None:
        super().__init__("", "")
        fetcher = AioInstanceMetadataFetcher(timeout=METADATA_TIMEOUT_S, config={"ec2_metadata_v1_disabled": True})
        self._provider = AioInstanceMetadataProvider(fetcher) if kind == "instance" else AioContainerProvider()
        self._kind = kind
        self._keys: Any = None

    async def load_credentials(self) -> RoleKeys:
        return self

    async def get_frozen_credentials(self) -> Any:
        failure = f"the metadata service of this {self._kind} gives no keys"
        try:
            self._keys = self._keys or await self._provider.load()
            if self._keys is None:
                raise Unauthorized(failure, code="D432")
            return await self._keys.get_frozen_credentials()
        except (BotoCoreError, OSError, RuntimeError, ValueError) as error:
            raise Unauthorized(f"{failure}: {describe(error)}", code="D432") from error


@dataclass(eq=False, repr=False)
class Client:
    """Implements `Service` with an aiobotocore client, and raises its errors as delivery errors."""

    _client: Any
    place: Place
    _options: AwsOptions

    async def call(self, operation: str, /, **parameters: Any) -> Response:
        with self._translating():
            response: Response = await getattr(self._client, operation)(**parameters)
            return response

    async def download(self, sink: Callable[[bytes], Awaitable[None]], /, **parameters: Any) -> Response:
        response = await self.call("get_object", **parameters)
        async with response["Body"]:
            while True:
                with self._translating():
                    chunk = await response["Body"].read(CHUNK_BYTES)
                if not chunk:
                    return response
                await sink(chunk)

    @contextmanager
    def _translating(self) -> Iterator[None]:
        """Raises the errors of the library within the block as delivery errors."""
        try:
            yield
        except ClientError as error:
            details = error.response["Error"]
            status = error.response["ResponseMetadata"].get("HTTPStatusCode", 0)
            name = details.get("Code") or ""
            reason = details.get("Message") or ""
            raise answered_error(str(self.place), name, reason, status) from None
        except ParamValidationError as error:
            raise Unavailable(f"no request to {self.place} can be made: {' '.join(str(error).split())}") from error
        except (BotoCoreError, aiohttp.ClientError, OSError) as error:
            raise self._connection_error(error.__context__ if isinstance(error, BotoCoreError) else error) from error
        except (ResponseParserError, AttributeError, KeyError, TypeError, ValueError, RuntimeError) as error:
            raise MaybeSent(f"the answer of {self.place} cannot be read: {type(error).__name__}") from error

    def _connection_error(self, cause: BaseException | None) -> DeliveryError:
        """Returns the delivery error for a failed connection: MaybeSent if the request may have been sent.

        The library has one class for a connection that was refused and one that was reset, so its cause decides.
        """
        name = str(self.place)
        options = self._options
        match cause:
            case aiohttp.ClientConnectorCertificateError() if isinstance(cause.certificate_error, OSError):
                return unreachable(cause.certificate_error, name, options.connect)
            case aiohttp.ClientConnectorError():
                return unreachable(cause.os_error, name, options.connect, host=cause.host)
            case aiohttp.ConnectionTimeoutError():
                return unreachable(cause, name, options.connect)
            case aiohttp.ClientHttpProxyError():
                return Unavailable(f"the proxy does not connect to {name}: it answered {cause.status}", code="D411")
            case TimeoutError():
                return MaybeSent(f"{name} gave no answer in {options.answer_timeout}", code="D451")
        return MaybeSent(f"{name} ended the connection without a whole answer", code="D453")


def new_session(place: Place, options: AwsOptions, context: Context) -> Any:
    """Creates an aiobotocore session that uses only the configured login, and no files of the user.

    Blocks while it reads the model of the service.
    """
    defaults = {name: (None, None, default, None) for name, (_, _, default, _) in AioSession.SESSION_VARIABLES.items()}
    no_file = (None, None, os.devnull, None)
    session = AioSession({**defaults, "config_file": no_file, "credentials_file": no_file})
    session.register_component("data_loader", _MODELS)
    session.register_component("response_parser_factory", ParserFactory())
    keys = RoleKeys(options.metadata_service) if options.metadata_service else ConfiguredKeys(options, context)
    session.register_component("credential_provider", keys)
    session.warm_up_loader_caches(place.service)
    return session


@asynccontextmanager
async def open_client(session: Any, place: Place, options: AwsOptions, context: Context) -> AsyncIterator[Service]:
    config = AioConfig(
        retries={"total_max_attempts": 1, "mode": "standard"},
        proxies={},
        ignore_configured_endpoint_urls=True,
        s3={"addressing_style": "path" if place.endpoint else "auto"},
        request_checksum_calculation="when_required",  # the servers of other makers refuse or store the trailers
        response_checksum_validation="when_required",
    )
    async with (
        open_transport(place, options, context) as transport,
        session.create_client(place.service, place.region, endpoint_url=place.endpoint, config=config) as client,
    ):
        client.meta.events.register("before-send", transport.send)
        yield Client(client, place, options)


def is_foreign_page(headers: Mapping[str, str], body: bytes | None) -> bool:
    """Whether a response is a web page that does not come from the service, such as the maintenance page of a proxy.

    The library would read it as an empty queue, as an object, or as a finished copy. `body` is None for an object. An
    object that is HTML itself has an ETag or a header of the service.
    """
    if not headers.get("content-type", "").lower().startswith("text/html"):
        return False
    if body is None:
        return not any(name.startswith(("etag", "x-amz")) for name in headers)
    return not body.lstrip().startswith(b"{") and b"<html" in body.lower()  # some servers call everything text/html


def lacks_messages(body: bytes) -> bool:
    """Whether a response to ReceiveMessage is another document. An empty queue may omit its list."""
    try:
        fields = msgspec.json.decode(body.strip() or b"{}", type=dict[str, msgspec.Raw])
    except msgspec.DecodeError, UnicodeDecodeError:
        return b'"Messages"' not in body  # the library reads more, such as half of a surrogate pair
    return "Messages" not in fields and any(name.lower() in _ERROR_NAMES for name in fields)
