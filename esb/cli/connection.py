"""Sends one request to the admin API of a running bus. It uses `http.client`, because importing aiohttp takes longer
than the rest of a command."""

import json
import os
import socket
import ssl
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from esb.admin.api.addresses import (
    ACTOR_HEADER,
    API_HEADER,
    Address,
    admin_addresses,
    format_address,
    short_socket_path,
)
from esb.admin.api.problem_responses import further_detail
from esb.cli.terminal import current_user
from esb.errors import EsbError
from esb.network.pem import read_pem
from esb.redaction import Secrets
from esb.remedies import with_commands
lazy from esb.config.head import ConfigHead
lazy from esb.config.model import Config
lazy from esb.network.tls import client_context

type BusConfig = Config | ConfigHead
"""Enough of a configuration to reach its bus."""
REQUEST_TIMEOUT_S = {"/backup": None, "/subject/erase": None, "/subject/keys": None, "/audit/verify": None}
"""The time for a response where it is not five minutes; None means no limit."""


class NotConnected(ConnectionError):
    """The connection was refused, so that the request was not sent."""


class ApiError(EsbError):
    """The bus refused the request."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message)
        self.code = code


def request_any_address(config: BusConfig, method: str, path: str, request: Mapping[str, Any]) -> Any:
    """Sends a request to the first admin address of the bus that accepts a connection, and returns the response.

    The socket in the data folder is tried first. Unlike `[bus] admin` it needs no key, and editing the configuration
    cannot move it.
    """
    *sockets, configured = admin_addresses(config)
    for address in sockets:
        with suppress(NotConnected):
            return request_address(config, address, method, path, request)
    return request_address(config, configured, method, path, request)


def request_address(config: BusConfig, address: Address, method: str, path: str, request: Mapping[str, Any]) -> Any:
    """The response from one of the addresses of a bus. Raises ApiError, SecretMissing, NotConnected, and
    ConnectionError when the connection breaks."""
    if method == "POST":  # a bus that is too old must be refused before it changes anything
        _exchange(config, address, "GET", "/ready", {})
    return _parse_response(*_exchange(config, address, method, path, request))


def _require_release(response: HTTPResponse) -> None:
    """Raises ApiError if the bus that has given this response is too old."""
    if API_HEADER not in response.headers:
        step = "Stop the bus and run the command again, or use the command of that version"
        raise ApiError(f"the running bus is older than esb 2.0. {step}", "S723")


def _exchange(
    config: BusConfig, address: Address, method: str, path: str, request: Mapping[str, Any]
) -> tuple[int, bytes]:
    """Sends one request, and returns the status and the body of its response."""
    filled_path, fields = _fill_path(path, request)
    headers = {ACTOR_HEADER: quote(os.fsencode(current_user()))}
    body = None
    if address == admin_addresses(config)[-1]:
        login = _read_login(config)
        if login:
            headers["Authorization"] = login
    if method == "POST":
        headers["Content-Type"] = "application/json"
        body = json.dumps(fields).encode()
    elif fields:
        filled_path += f"?{urlencode(_query_pairs(fields))}"
    with closing(_connect(config, address, REQUEST_TIMEOUT_S.get(path, 300))) as connection:
        try:
            with suppress(BrokenPipeError):  # the bus refuses a large body without reading it
                connection.request(method, filled_path, body, {name: os.fsencode(headers[name]) for name in headers})
            with connection.getresponse() as response:
                _require_release(response)
                return response.status, response.read()
        except TimeoutError as error:
            raise ConnectionError("no response in time") from error
        except (OSError, HTTPException) as error:
            # A change may have been made, so that only a query can be repeated.
            raise (NotConnected if method == "GET" else ConnectionError)(str(error)) from error


def _read_login(config: BusConfig) -> str | None:
    """Returns the value of the header `Authorization`, from environment variables or `[bus] admin_key`, or None. Raises
    SecretMissing.
    """
    name = config.bus.admin_key
    key = os.environ.get("ESB_USER_KEY") or None
    user = os.environ.get("ESB_USER")
    password = os.environ.get("ESB_PASSWORD")
    if key is None and user and password:
        return f"Basic {b64encode(os.fsencode(f'{user}:{password}')).decode()}"
    key = Secrets(config.secrets, config.folder).read(name) if key is None and name is not None else key
    return None if key is None else f"Bearer {key}"


def _connect(config: BusConfig, address: Address, timeout_s: float | None) -> HTTPConnection:
    """Opens a connection to an admin address, over a Unix socket, HTTP or HTTPS. Raises NotConnected."""
    if isinstance(address, Path):
        connection = HTTPConnection("esb")
    elif config.bus.admin_tls is None:
        connection = HTTPConnection(address, timeout=timeout_s)
    else:
        tls = _client_tls(config.folder / config.bus.admin_tls.cert)
        connection = HTTPSConnection(address, timeout=timeout_s, context=tls)
    try:
        if isinstance(address, Path):
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(timeout_s)
            with short_socket_path(address) as name:
                connection.sock.connect(name)
        else:
            connection.connect()
    except OSError as error:
        connection.close()
        raise NotConnected(f"{format_address(address)}: {error.strerror or error}") from error
    return connection


def _client_tls(certificate: Path) -> ssl.SSLContext:
    """Returns the TLS context for calling the admin API.

    Trusts the certificate of `[bus] admin_tls` itself, under any name: the address may stand for every interface. Where
    the file is missing, the authorities of the system check the server.
    """
    try:
        own = read_pem(certificate.read_bytes()).certificates[0]
        context = client_context(ca_text=own.text)
    except OSError, ValueError, IndexError:
        return client_context()
    context.check_hostname = False
    return context


def _parse_response(status: int, body: bytes) -> Any:
    fields = json.loads(body)
    if status < 400 or (status == 503 and "problems" in fields):
        return fields
    text = "\n".join(filter(None, (fields.get("title", ""), further_detail(fields))))
    text = with_commands(text, fields.get("remedies", ()))
    raise ApiError(text, str(fields.get("code", status)))


def _fill_path(path: str, request: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Moves path parameters from the request into the path."""
    fields = {name: value for name, value in request.items() if value is not None}
    filled = path
    for name in list(fields):
        if f"{{{name}}}" in filled:
            filled = filled.replace(f"{{{name}}}", quote(str(fields.pop(name)), safe=""))
    return filled, fields


def _query_pairs(fields: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Converts the fields of a request to the names and values of a query string.

    A list has its name once for each item.
    """
    return [
        (name, "1" if item is True else str(item))
        for name, value in fields.items()
        for item in (value if isinstance(value, list | tuple) else [value])
    ]
