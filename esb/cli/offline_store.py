"""Handles requests to a stopped bus: they run on its store, or on the stores of all workers."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from esb.admin.access.payload_audit import VIEW_ACTION, describe_view, has_payloads
from esb.admin.access.refusal_journal import REQUEST_REFUSED
from esb.admin.api.merge_responses import merge_stores
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import Endpoint, find_endpoint
from esb.admin.operation.backup import BackedUp, make_backup
from esb.admin.operation.source_seek import RELEASE_PATH, SEEK_PATH
from esb.admin.request_parsing import NotFound, SourceNotClosed
from esb.admin.serializers import to_plain
from esb.admin.store.backup import back_up
from esb.admin.store.journal_offline import EARLIER_RELEASE, log_offline
from esb.admin.store_access import open_older_access, open_read_access, open_view_access, writable_access
from esb.cli.cli_part import esb_cli, require_workers
from esb.cli.terminal import current_user, print_line
from esb.clock import SystemClock
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.engine.register.naming import bind_offline
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.opening import open_store
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import lock_folder
from esb.engine.store.store import Store
from esb.errors import StoreError, StoreLocked, Unauthorized
from esb.hooks import call_hook

LOOKING_PATHS = ("/replan", "/try", "/subject/find", "/subject/export")
"""Requests that are posted, and change nothing."""


async def call_stores(config: Config, method: str, path: str, request: Mapping[str, Any]) -> Any:
    """The response of a stopped bus, merged from all its stores. Raises ConnectionError when there is no store."""
    folders = find_stores(config.data_folder)
    if not folders:
        raise ConnectionError(f"the bus has never run here: there is no store in {config.data_folder}")
    if path == "/backup" and len(folders) > 1:
        backed_up = await require_workers().back_up(config.data_folder, request)
        record_offline(config, "backup", backed_up["backup"], request.get("reason", ""))
        return backed_up
    with suppress(StoreError):  # the request itself reports a store that cannot be read
        config = bind_offline(config)
    stores = [replace(config, bus=replace(config.bus, data=str(data.absolute()))) for data in folders.values()]
    if path == SEEK_PATH:
        return await _seek_source(config, stores, request)
    responses: list[Any] = []
    not_found: NotFound | None = None
    for store in stores:
        try:
            responses.append(await _call_store(store, method, path, request))
        except NotFound as error:
            not_found = error
        except Unauthorized as error:
            record_offline(config, REQUEST_REFUSED, f"{method} {path}", str(error))
            raise
    if not responses and not_found is not None:
        raise not_found
    endpoint = find_endpoint(method, path)
    response = merge_stores(endpoint, responses)
    if has_payloads(endpoint, request, response):
        record_offline(config, VIEW_ACTION, describe_view(endpoint, request, response))
    others = read_other_nodes(config.data_folder)
    return {**response, "others": others} if others and isinstance(response, dict) else response


def record_offline(config: Config, what: str, object: str, why: str = "") -> None:
    """Writes a view, a refusal or a backup to the audit log of a stopped bus, in its first store.

    A failure only prints a warning: this account can read the files anyway, and must be able to inspect a full disk.
    """
    action = OperatorAction(what=what, actor=current_user(), why=why)
    try:
        for folder in list(find_stores(config.data_folder).values())[:1]:
            log_offline(folder, action, object, SystemClock().now())
    except (StoreError, OSError) as error:
        _warn_unrecorded(str(error))


def _warn_unrecorded(reason: str) -> None:
    print_line(f"! this is not recorded in the audit log: {reason}", err=True)


async def _seek_source(config: Config, stores: Sequence[Config], request: Mapping[str, Any]) -> Any:
    """Sets the position of a source at its broker once, and deletes its saved positions in every store."""
    if others := read_other_nodes(config.data_folder):
        raise SourceNotClosed(f"nothing is changed: a stopped node cannot ask {', '.join(others)}. Start all nodes")
    response = await _call_store(stores[0], "POST", SEEK_PATH, request)
    release = {"name": response["reset"], "partitions": list(response["offsets"])}
    for store in stores[1:]:
        await _call_store(store, "POST", RELEASE_PATH, release)
    return response


def read_other_nodes(data: Path) -> list[str]:
    """The names of the nodes that are missing in the response of a stopped bus."""
    return [name for part in call_hook(esb_cli) for name in part.other_nodes(data)]


async def _call_store(config: Config, method: str, path: str, request: Mapping[str, Any]) -> Any:
    """Runs an admin request on one store of a stopped bus."""
    endpoint = find_endpoint(method, path)
    request = _parse_request(endpoint, request)
    if method == "GET" and not request.get("unmask"):  # each view of hidden values is recorded
        with open_read_access(config.data_folder) as access:
            return await endpoint.run(ControlBus(config, access, None), request)
    try:
        if path == "/backup" and _is_older(config.data_folder):
            return await _back_up_unchanged(config.data_folder, request)
        if _only_reads(endpoint, request) and not _is_older(config.data_folder):
            with open_view_access(config.data_folder, SystemClock().now()) as access:
                return await endpoint.run(ControlBus(config, access, None), request)
        if _only_reads(endpoint, request) and not request.get("unmask"):
            with open_older_access(config.data_folder, partial(_warn_unrecorded, EARLIER_RELEASE)) as access:
                return await endpoint.run(ControlBus(config, access, None), request)
        async with open_store(config.data_folder, clock=SystemClock()) as store:
            await _keep_clock_unconfirmed(config, store)
            return await endpoint.run(ControlBus(config, writable_access(store), None), request)
    except StoreLocked as error:
        raise ConnectionError(str(error)) from error


def _only_reads(endpoint: Endpoint, request: Mapping[str, Any]) -> bool:
    return endpoint.method == "GET" or endpoint.path in LOOKING_PATHS or bool(request.get("dry_run"))


async def _keep_clock_unconfirmed(config: Config, store: Store) -> None:
    """Stores a pause for a clock that has jumped, if `[bus] clock_jump` is "hold".

    Opening the store has saved the time, so the next start would not see the jump otherwise.
    """
    if config.bus.clock_jump == "hold":
        if jump := store.start.clock_jump:
            await store.pauses.set_pause("clock", "", reason=f"jumped by {jump:.0f} s", by="bus")
        store.maintenance.set_clock_unconfirmed(any(item.scope == "clock" for item in await store.read(read_pauses)))


def _parse_request(endpoint: Endpoint, request: Mapping[str, Any]) -> Mapping[str, Any]:
    """The request as a running bus would get it. Raises BadRequest."""
    fields = {name: value for name, value in to_plain(request).items() if value is not None}
    query = {name: "1" if value is True else value for name, value in fields.items()}
    return endpoint.parse({"path": fields, "query": query, "body": fields})


def _is_older(data: Path) -> bool:
    """Whether the store has an older format, and so needs a migration."""
    return query_store(data, migrations.needs_migration)


async def _back_up_unchanged(data: Path, request: Mapping[str, Any]) -> BackedUp:
    """Backs up a store of an older format without migrating it.

    Opening the store would migrate it, and the esb that wrote it could then restore neither it nor the copy.
    """
    with lock_folder(data):
        copy = partial(back_up, data, at=SystemClock().now())
        return await make_backup(bus_data_folder(data), request, lambda place: asyncio.to_thread(copy, place))
