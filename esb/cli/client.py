"""Sends requests to the bus: over its admin address when it runs, to its store when it is stopped."""

from __future__ import annotations

import asyncio
import json
import os
import ssl
import time
from base64 import b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from esb.admin.api.addresses import ACTOR_HEADER, JOURNAL_PATH, Address, admin_addresses, format_address, send_request
from esb.admin.api.merge_rules import gaps_of
from esb.admin.request_parsing import check_unicode
from esb.cli.config_files import load_config, load_last_good
from esb.cli.local_time import read_typed_times, with_local_times
from esb.cli.output import CommandError
from esb.cli.terminal import current_user, print_line, print_text
from esb.config.model import Config
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import find_lock_holder
from esb.errors import EsbError, SecretMissing, StoreError, StoreKeyMissing
from esb.network.tls import client_context
from esb.redaction import Secrets, printable

if TYPE_CHECKING:
    from esb.admin.api.merge_rules import AbsentJson


class NotConnected(ConnectionError):
    """The connection was refused, so that the request was not sent."""


class NoResponse(NotConnected):
    """The bus cannot be reached, but it is not known to be stopped."""


class ApiError(EsbError):
    """The bus refused the request."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message)
        self.code = code


REQUEST_TIMEOUT_S = {"/backup": None, "/subject/erase": None, "/subject/keys": None, "/audit/verify": None}
"""The time for a response where it is not five minutes; None means no limit."""
WAIT_NOTICE_S = 1.0
"""Seconds of waiting for a bus after which a notice is printed."""
NO_RESPONSE_WAIT_S = 5.0
"""How long to wait for a bus that has its store open but not its admin API: it starts or stops."""
STATE_PATHS = ("/status", "/waiting", "/nodes")
"""Requests whose response from the store says that the bus is stopped."""
USAGE_CODES = ("C400", "C420")
"""Error codes for requests that are invalid, such as an unknown name."""


def call_api(
    file: Path | Config | None,
    method: str,
    path: str,
    fields: Mapping[str, Any] | None = None,
    *,
    local: bool = True,
    start_timeout: float = 0.0,
) -> Any:
    """Sends one request to the bus. With `local` a stopped bus answers from its store. A bus that is starting is waited
    for up to `start_timeout` seconds. A command that asks often passes the loaded configuration as `file`.

    The caller annotates the result with the type of the endpoint's response, and a test compares the two. The type is
    no argument, because importing it would import the engine.

    Ends with 3 when the bus cannot be reached, 1 when it refuses, 2 when the request is invalid."""
    config, printed = (file, []) if isinstance(file, Config) else load_reachable_config(file)
    request = read_typed_times(fields or {}, config)
    if method == "POST" or request.get("unmask"):
        request.setdefault("actor", current_user())
    if request.get("unmask"):
        request["key"] = os.environ.get("ESB_KEY")
    try:
        check_unicode(request)
        response = asyncio.run(_call(config, method, path, request, local, start_timeout))
        for line in describe_absent(response) if isinstance(response, dict) else ():
            print_line(f"! {line}", err=True)
        return response
    except NoResponse as error:
        raise CommandError(str(error), 3) from error
    except (ConnectionError, FileNotFoundError) as error:
        raise CommandError(f"the bus cannot be reached ({error}); is it running? esb run", 3) from error
    except StoreKeyMissing as error:
        raise CommandError(f"{error.code} {error}", 3) from error
    except StoreError as error:
        raise CommandError(str(error), 3) from error
    except SecretMissing as error:
        raise CommandError(f"{error.code} {error}", 2) from error
    except EsbError as error:
        text = "\n".join(line for line in str(error).splitlines() if line not in printed)
        raise CommandError(f"{error.code} {text}", 2 if error.code in USAGE_CODES else 1) from error


def record_view(config: Config, command: str, ids: Sequence[str] = ()) -> None:
    """Writes to the journal that a command shows payloads which it has read from the stores itself."""
    from esb.admin.access.payload_audit import VIEW_ACTION, list_ids

    record_command(config, VIEW_ACTION, " ".join([command, *list_ids(ids)]))


def record_command(config: Config, what: str, command: str, why: str = "") -> None:
    """Writes a view or a refusal of a command to the journal, of a running bus or a stopped one."""
    from esb.cli.offline_store import record_offline

    try:
        record = {"what": what, "actor": current_user(), "object": command, "why": why}
        asyncio.run(call_http(config, "POST", JOURNAL_PATH, record))
    except NotConnected:
        record_offline(config, what, command, why)
    except (ConnectionError, EsbError) as error:
        print_line(f"! this is not recorded in the journal: {error}", err=True)


def describe_absent(response: Mapping[str, object]) -> list[str]:
    """One sentence for each worker or node whose data is missing in the response."""
    broker_away = ["the broker is not available: data of other nodes is missing here"] if response.get("alone") else []
    others = ", ".join(gaps_of(response).get("others") or ())
    text = f"this node is stopped; the data is from its own store. Other nodes of the group: {others}"
    this_node = [f"{text}; run the same command there, or esb run here, to see the data of all nodes"] if others else []
    absent = with_local_times(gaps_of(response).get("absent") or [])
    return this_node + broker_away + [_describe_member(item) for item in absent]


def _describe_member(item: AbsentJson) -> str:
    since = f" since {item['since']}" if item["since"] else ""
    match item["state"]:
        case "stopped":
            return f"{item['name']} was stopped{since.replace('since', 'at')}: its data is missing here"
        case "refused":
            return f"{item['name']} could not reply: {printable(item['reason'])}"
        case _:
            return f"no reply from {item['name']}{since}: its data is missing here"


def load_reachable_config(file: Path | None) -> tuple[Config, list[str]]:
    """Loads the configuration on disk or, when that is invalid, the last one that ran, so that a running bus can still
    be reached. The second value has the lines that were printed about the errors."""
    try:
        return load_config(file)[0], []
    except CommandError as error:
        last_good = load_last_good(file)
        if last_good is None:
            raise
        print_text(error.message, err=True)
        print_line("the configuration on disk is invalid: the last valid one is used for this request", err=True)
        return last_good[0], error.message.splitlines()


async def _call(
    config: Config, method: str, path: str, request: Mapping[str, Any], local: bool, start_timeout: float
) -> Any:
    start = time.monotonic()
    notified = False
    while time.monotonic() < start + start_timeout:
        try:
            return await call_http(config, method, path, request)
        except NotConnected:
            if not notified and time.monotonic() > start + WAIT_NOTICE_S:
                notified = True
                print_line(f"the bus is not running yet: waiting up to {start_timeout:.0f} s for its start", err=True)
            await asyncio.sleep(0.1)
    try:
        return await call_http(config, method, path, request)
    except NoResponse as error:
        if not local or method == "POST" or path in STATE_PATHS or not os.access(config.data_folder, os.X_OK):
            raise
        print_line(f"! {error}. This is read from its store, as for a stopped bus", err=True)
    except NotConnected:
        if not local:
            raise
    from esb.cli.offline_store import call_stores

    return await call_stores(config, method, path, request)


async def call_http(config: Config, method: str, path: str, request: Mapping[str, Any]) -> Any:
    """The response of the running bus. Raises NotConnected when it is stopped, NoResponse when it may run, and
    ConnectionError when the connection breaks."""
    deadline = time.monotonic() + NO_RESPONSE_WAIT_S
    while True:
        try:
            return await _call_any_address(config, method, path, request)
        except (NotConnected, SecretMissing) as error:
            holders = _find_store_holders(config, error)
            if not holders:
                raise
            if not any(holders):
                raise NotConnected(str(error) if isinstance(error, NotConnected) else "it is stopped") from error
            if time.monotonic() >= deadline:
                raise NoResponse(
                    f"the bus runs as process {', '.join(filter(None, holders))} but cannot be reached ({error}); "
                    "its log shows whether it is starting or stopping"
                ) from error
        await asyncio.sleep(0.1)


def _find_store_holders(config: Config, cause: Exception) -> list[str]:
    """For each store the process that has it open, or "". Raises NoResponse when this user may not find that out."""
    try:
        return [find_lock_holder(folder) for folder in find_stores(config.data_folder).values()]
    except PermissionError as error:
        raise NoResponse(
            f"the bus cannot be reached ({cause}), and {current_user()} may not read {config.data_folder}; "
            "run the command as the user of the bus"
        ) from error


async def _call_any_address(config: Config, method: str, path: str, request: Mapping[str, Any]) -> Any:
    """Calls the socket in the data folder first: unlike `[bus] admin` it needs no key, and editing the configuration
    cannot move it."""
    *sockets, configured = admin_addresses(config)
    for socket in sockets:
        with suppress(NotConnected):
            return await _request(socket, None, method, path, request)
    name, key = config.bus.admin_key, os.environ.get("ESB_USER_KEY") or None
    if key is None and (user := os.environ.get("ESB_USER")) and (password := os.environ.get("ESB_PASSWORD")):
        login: str | None = f"Basic {b64encode(os.fsencode(f'{user}:{password}')).decode()}"
    else:
        key = Secrets(config.secrets, config.folder).read(name) if key is None and name is not None else key
        login = None if key is None else f"Bearer {key}"
    return await _request(configured, login, method, path, request, _client_tls(config, configured))


def _client_tls(config: Config, address: Address) -> ssl.SSLContext | None:
    """Trusts the certificate of `[bus] admin_tls` itself, under any name: the address may stand for every interface.
    Where the file is missing, the authorities of the system check the server."""
    if config.bus.admin_tls is None or isinstance(address, Path):
        return None
    try:
        text = (config.folder / config.bus.admin_tls.cert).read_text("latin-1")
        own = text[text.index(ssl.PEM_HEADER) : text.index(ssl.PEM_FOOTER) + len(ssl.PEM_FOOTER)]
        context = client_context(ca_text=own)
    except (OSError, ValueError):
        return client_context()
    context.check_hostname = False
    return context


async def _request(
    address: Address, login: str | None, method: str, path: str, request: Mapping[str, Any],
    tls: ssl.SSLContext | None = None,
) -> Any:  # fmt: skip
    import aiohttp

    filled_path, fields = _fill_path(path, request)
    body = json.dumps(_select_fields(path, fields)).encode() if method == "POST" else b""
    if method == "GET" and fields:
        filled_path += f"?{urlencode(_query_pairs(fields))}"
    headers = {} if login is None else {"Authorization": login}
    headers[ACTOR_HEADER] = quote(os.fsencode(current_user()))
    timeout_s = REQUEST_TIMEOUT_S.get(path, 300)
    try:
        response = await send_request(address, method, filled_path, body, headers=headers, timeout_s=timeout_s, tls=tls)
        return _parse_response(*response)
    except (aiohttp.ClientConnectorError, FileNotFoundError, PermissionError) as error:
        raise NotConnected(f"{format_address(address)}: {error.strerror or error}") from error
    except TimeoutError as error:
        raise ConnectionError("no response in time") from error
    except aiohttp.ClientError as error:
        # A change may have been made, so that only a query can be repeated.
        raise (NotConnected if method == "GET" else ConnectionError)(str(error)) from error


def _parse_response(status: int, body: bytes) -> Any:
    fields = json.loads(body)
    if status < 400 or (status == 503 and "problems" in fields):
        return fields
    text = "\n".join(filter(None, (fields.get("title", ""), fields.get("detail", ""))))
    raise ApiError(text, str(fields.get("code", status)))


def _fill_path(path: str, request: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Moves path parameters from the request into the path."""
    fields = {name: value for name, value in request.items() if value is not None}
    filled = path
    for name in list(fields):
        if f"{{{name}}}" in filled:
            filled = filled.replace(f"{{{name}}}", quote(str(fields.pop(name)), safe=""))
    return filled, fields


def _select_fields(path: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Only the fields that the endpoint accepts in a body; not every endpoint has `actor`. A query needs no such
    filter, since the bus ignores its unknown parameters, and so does not import the engine with the endpoints."""
    from esb.admin.endpoints import list_endpoints

    names = {item.name for endpoint in list_endpoints() if endpoint.path == path for item in endpoint.parameters}
    return {name: value for name, value in fields.items() if name in names or path == JOURNAL_PATH}


def _query_pairs(fields: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Each name with its value. A list has its name once for each item."""
    return [
        (name, "1" if item is True else str(item))
        for name, value in fields.items()
        for item in (value if isinstance(value, list) else [value])
    ]
