"""Sends requests to the bus: over its admin address when it runs, to its store when it is stopped.

Only a stopped bus needs the whole configuration. So the loader, the store and asyncio are imported late."""

import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
lazy import asyncio

from esb.admin.api.addresses import JOURNAL_PATH
from esb.admin.api.merge_rules import gaps_of
from esb.admin.endpoints.declarations import DECLARATIONS, Handler
from esb.admin.request_values import check_unicode
from esb.cli.bus_config import find_bus, load_reachable_config
from esb.cli.connection import BusConfig, NotConnected, request_any_address
from esb.cli.local_time import read_typed_times, with_local_times
from esb.cli.output import CommandError
from esb.cli.terminal import current_user, print_line, print_lines
from esb.config.head import ConfigHead
from esb.errors import EsbError, SecretMissing, StoreError, StoreKeyMissing
from esb.redaction import printable
from esb.remedies import with_commands
lazy from esb.admin.access.payload_audit import VIEW_ACTION, list_ids
lazy from esb.admin.api.merge_rules import AbsentJson
lazy from esb.cli.offline_store import call_stores, record_offline
lazy from esb.config.model import Config
lazy from esb.engine.store.sqlite.locations import find_stores
lazy from esb.engine.store.sqlite.open_checks import find_lock_holder


class NoResponse(NotConnected):
    """The bus cannot be reached, but it is not known to be stopped."""


WAIT_NOTICE_S = 1.0
"""Seconds of waiting for a bus after which a notice is printed."""
NO_RESPONSE_WAIT_S = 5.0
"""How long to wait for a bus that has its store open but not its admin API: it starts or stops."""
STATE_PATHS = ("/status", "/waiting", "/nodes")
"""Requests whose response from the store says that the bus is stopped."""
USAGE_CODES = ("C400", "C420")
"""Error codes for requests that are invalid, such as an unknown name."""


def call_api[Request: Mapping[str, object], Response](
    file: Path | BusConfig | None,
    handler: Handler[Request, Response],
    request: Request | None = None,
    *,
    local: bool = True,
    start_timeout: float = 0.0,
    quiet: bool = False,
    with_actor: bool = True,
) -> Response:
    """Calls a handler in the bus, as `call_path` does. Turn `with_actor` off if its request has no such field."""
    declared = DECLARATIONS[handler]
    fields = dict[str, object](request or {})
    if not with_actor:
        fields["actor"] = None
    response: Response = call_path(
        file, declared.method, declared.path, fields, local=local, start_timeout=start_timeout, quiet=quiet
    )
    return response


def call_path(
    file: Path | BusConfig | None,
    method: str,
    path: str,
    fields: Mapping[str, Any] | None = None,
    *,
    local: bool = True,
    start_timeout: float = 0.0,
    quiet: bool = False,
) -> Any:
    """Sends one request to the bus. With `local` a stopped bus answers from its store. A bus that is starting is waited
    for up to `start_timeout` seconds. A command that asks often passes the result of `find_bus` as `file`.

    Fields that are None are left out. A POST gets the user as `actor`, unless it has that field. With `quiet` the
    caller names the absent nodes itself. Use `call_api` wherever the handler may be imported.

    Ends with 3 when the bus cannot be reached, 1 when it refuses, 2 when the request is invalid."""
    config, printed = find_bus(file) if file is None or isinstance(file, Path) else (file, [])
    request = read_typed_times(fields or {}, config)
    if method == "POST" or request.get("unmask"):
        request.setdefault("actor", current_user())
    if request.get("unmask"):
        request["key"] = os.environ.get("ESB_KEY")
    try:
        check_unicode(request)
        if isinstance(config, ConfigHead):
            with suppress(NotConnected, SecretMissing):
                return _print_absent(request_any_address(config, method, path, request), quiet)
            config, printed = load_reachable_config(config.file)
        return _print_absent(_call(config, method, path, request, local, start_timeout), quiet)
    except NoResponse as error:
        raise CommandError(str(error), 3) from error
    except (ConnectionError, FileNotFoundError) as error:
        raise CommandError(
            f"the bus cannot be reached ({error}). If it is not running, start it with esb run", 3
        ) from error
    except StoreKeyMissing as error:
        raise CommandError(error.format_for_terminal(), 3) from error
    except StoreError as error:
        raise CommandError(with_commands(str(error), error.remedies), 3) from error
    except SecretMissing as error:
        raise CommandError(error.format_for_terminal(), 2) from error
    except EsbError as error:
        text = "\n".join(line for line in str(error).splitlines() if line not in printed)
        raise CommandError(
            f"{error.code} {with_commands(text, error.remedies)}", 2 if error.code in USAGE_CODES else 1
        ) from error


def _print_absent(response: Any, quiet: bool) -> Any:
    if isinstance(response, dict) and not quiet:
        print_lines(describe_absent(response), prefix="! ", err=True)
    return response


def record_view(config: Config, command: str, ids: Sequence[str] = ()) -> None:
    """Writes to the journal that a command shows payloads which it has read from the stores itself."""
    record_command(config, VIEW_ACTION, " ".join([command, *list_ids(ids)]))


def record_command(config: Config, what: str, command: str, why: str = "") -> None:
    """Writes to the audit log that a command has shown payloads or was refused. The bus may be running or stopped."""
    try:
        record = {"what": what, "actor": current_user(), "object": command, "why": why}
        call_running(config, "POST", JOURNAL_PATH, record)
    except NotConnected:
        record_offline(config, what, command, why)
    except (ConnectionError, EsbError) as error:
        print_line(f"! this is not recorded in the audit log: {error}", err=True)


def describe_absent(response: Mapping[str, object]) -> list[str]:
    """One sentence for each worker or node whose data is missing in the response."""
    broker_away = ["the broker is not available: data of other nodes is missing here"] if response.get("alone") else []
    others = ", ".join(gaps_of(response).get("others") or ())
    text = f"this node is stopped, so the data is from its own store. Other nodes of the group: {others}"
    this_node = [f"{text}. To see the data of all nodes, run the same command there, or esb run here"] if others else []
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


def _call(config: Config, method: str, path: str, request: Mapping[str, Any], local: bool, start_timeout: float) -> Any:
    """Sends a request to the running bus, and waits up to `start_timeout` for its start. With `local`, falls back on
    its stores.
    """
    start = time.monotonic()
    notified = False
    while time.monotonic() < start + start_timeout:
        try:
            return call_running(config, method, path, request)
        except NotConnected:
            if not notified and time.monotonic() > start + WAIT_NOTICE_S:
                notified = True
                print_line(f"the bus is not running yet: waiting up to {start_timeout:.0f} s for its start", err=True)
            time.sleep(0.1)
    try:
        return call_running(config, method, path, request)
    except NoResponse as error:
        if not local or method == "POST" or path in STATE_PATHS or not os.access(config.data_folder, os.X_OK):
            raise
        print_line(f"! {error}. This is read from its store, as for a stopped bus", err=True)
    except NotConnected:
        if not local:
            raise
    return asyncio.run(call_stores(config, method, path, request))


async def call_http[Request: Mapping[str, object], Response](
    config: Config, handler: Handler[Request, Response], request: Request | None = None
) -> Response:
    """Sends a request to the running bus from a thread, because the caller's event loop may have to serve the request
    itself.
    """
    declared = DECLARATIONS[handler]
    response: Response = await asyncio.to_thread(call_running, config, declared.method, declared.path, request or {})
    return response


def call_running(config: Config, method: str, path: str, request: Mapping[str, Any]) -> Any:
    """The response of the running bus. Raises NotConnected when it is stopped, NoResponse when it may run, and
    ConnectionError when the connection breaks."""
    deadline = time.monotonic() + NO_RESPONSE_WAIT_S
    while True:
        try:
            return request_any_address(config, method, path, request)
        except (NotConnected, SecretMissing) as error:
            holders = _find_store_holders(config, error)
            if not holders:
                raise
            if not any(holders):
                raise NotConnected(str(error) if isinstance(error, NotConnected) else "it is stopped") from error
            if time.monotonic() >= deadline:
                raise NoResponse(
                    f"the bus runs as process {', '.join(filter(None, holders))} but cannot be reached ({error}). "
                    "Its log shows whether it is starting or stopping"
                ) from error
        time.sleep(0.1)


def _find_store_holders(config: Config, cause: Exception) -> list[str]:
    """For each store the process that has it open, or "". Raises NoResponse when this user may not find that out."""
    try:
        return [find_lock_holder(folder) for folder in find_stores(config.data_folder).values()]
    except PermissionError as error:
        raise NoResponse(
            f"the bus cannot be reached ({cause}), and {current_user()} may not read {config.data_folder}. "
            "Run the command as the user of the bus"
        ) from error
