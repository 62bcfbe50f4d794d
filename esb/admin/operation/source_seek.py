"""Endpoints that set the position of a source at its broker, and delete the positions that the stores have."""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, TypedDict

from esb.admin.api.members import Members
from esb.admin.api.name_fields import SourceName, show_source
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import find_endpoint
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.operation.sources import resolve_source_name
from esb.admin.request_parsing import BadRequest, SourceNotClosed, check_name, parse_action, parse_time
from esb.admin.request_types import ReleaseSourceRequest, SeekSourceRequest
from esb.admin.serializers import WithNext
from esb.admin.store.source_positions import read_all_positions
from esb.clock import SystemClock
from esb.config.locations import bus_data_folder
from esb.config.specs.components import SourceSpec
from esb.config.with_plugins import load_config_plugins
from esb.engine.ingress.source_runner import sources_of
from esb.engine.routing.component_services import BusServices, StoreAccess
from esb.engine.store.outbox import positions
from esb.errors import EsbError, OptionError, StoreError, Unavailable, describe, with_hint
from esb.plugin.sources import Seek
from esb.redaction import printable
from esb.remedies import SHOW_NODES, RemedyKind

SEEK_PATH: Final = "/sources/seek"
RELEASE_PATH: Final = "/sources/release"
SEEK_TIMEOUT_S: Final = 20.0
CLOSE_TIMEOUT_S: Final = 7.0
"""Seconds that a paused source may take for its last commits."""
MAX_OFFSET: Final = 2**63 - 1


class SourceSought(WithNext):
    """The response to a seek. `offsets` has the next offset of each partition that was set."""

    reset: SourceName
    offsets: dict[str, int]


class SourceReleased(TypedDict):
    is_closed: bool


@post(SEEK_PATH, seen=NO_PREVIEW, ask="one")
async def seek_source(control: ControlBus, request: SeekSourceRequest) -> SourceSought:
    """Sets a paused source to an offset or a time at its broker.

    The source must be paused, and every worker and node must respond: a position that stayed in one store would undo
    the change.
    """
    known = {name.removeprefix("route."): (route.name, spec) for name, route, spec in sources_of(control.config)}
    name = check_name("source", resolve_source_name(control.config, request["name"]), known, control.names)
    route, spec = known[name]
    route = control.names.shown("route", route)
    if spec.component.seek is None:
        hint = ". Set its position with --set NAME=VALUE" if spec.component.position else ""
        source = show_source(control.names, name)
        raise BadRequest(f"source {source} ({spec.component.name}) cannot be set to an offset or a time{hint}")
    seek = _parse_seek(request)
    if reason := await _release_everywhere(control, name, ()):
        remedy = _PAUSE_ROUTE.of(name=route) if reason == _STILL_OPEN else SHOW_NODES.of()
        raise SourceNotClosed(f"nothing is changed: {reason}").with_remedies(remedy)
    offsets = await _seek_at_broker(control, f"route.{name}", spec, seek)
    try:
        reason = await _release_everywhere(control, name, list(offsets))
        shown = ", ".join(f"{printable(partition)} = {offset}" for partition, offset in offsets.items())
        await control.record_action(parse_action(request, "reset"), f"source {name} to {shown}")
    except StoreError as error:
        reason = str(error)
    if reason:
        raise SourceNotClosed(
            f"the broker has the new position, but a store may keep the old one: {reason}. Repeat the command"
        )
    is_running = control.bus is not None
    return {"reset": name, "offsets": offsets, "next": f"esb resume route {route}" if is_running else "esb run"}


@post(RELEASE_PATH, seen=NO_PREVIEW, role="admin", is_internal=True)
async def release_source(control: ControlBus, request: ReleaseSourceRequest) -> SourceReleased:
    """For workers and nodes: deletes the positions of a paused source.

    Waits until a paused source is closed in this process, then deletes its positions in these partitions.
    """
    source = f"route.{request['name']}"
    states = [] if control.bus is None else [state for state in control.bus.inbound.sources if state.name == source]
    with suppress(TimeoutError):
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            while any(state.paused is not None and state.is_local for state in states):  # noqa: ASYNC110 (no event)
                await asyncio.sleep(0.05)
    if any(state.paused is None or state.is_local for state in states):
        return {"is_closed": False}
    if partitions := request["partitions"]:
        await control.access.commit(partial(positions.delete_positions, source=source, partitions=partitions))
    return {"is_closed": True}


_PAUSE_ROUTE: Final = RemedyKind(
    "Pause the route", "pause route {name} --reason TEXT", "/ui/routes/{name}", "POST /pause"
)
_STILL_OPEN: Final = "the source is not paused and closed everywhere"


async def _release_everywhere(control: ControlBus, name: str, partitions: Sequence[str]) -> str:
    """Runs `release_source` in all workers and nodes. Returns the reason why one of them has not done it, or ""."""
    request: ReleaseSourceRequest = {"name": name, "partitions": list(partitions)}
    if not (await release_source(control, request))["is_closed"]:
        return _STILL_OPEN
    if control.bus is None:
        return ""
    replies = await Members(control).ask(find_endpoint("POST", RELEASE_PATH), request)
    if replies.alone:
        return "the other nodes cannot be asked while the broker of the group is down"
    if replies.missing:
        return f"no reply from {', '.join(replies.missing)}"
    return "" if all(reply["is_closed"] for reply in replies.answers.values()) else _STILL_OPEN


def _parse_seek(request: SeekSourceRequest) -> Seek:
    offset = request.get("offset")
    time = parse_time(request.get("at"))
    partition = request.get("partition")
    if (offset is None) == (time is None):
        raise BadRequest("give either an offset or a time")
    if offset is None:
        return Seek(partition=partition, time=time)
    if offset in ("earliest", "latest"):
        return Seek(partition=partition, offset="earliest" if offset == "earliest" else "latest")
    if not (offset.isascii() and offset.isdecimal() and len(offset) < 20 and int(offset) <= MAX_OFFSET):
        raise BadRequest(f'{offset!r:.40} is not an offset. Write a number from 0, "earliest" or "latest"')
    return Seek(partition=partition, offset=int(offset))


async def _seek_at_broker(control: ControlBus, source: str, spec: SourceSpec, seek: Seek) -> dict[str, int]:
    assert spec.component.seek is not None
    async with _open_services(control) as services:
        try:
            async with asyncio.timeout(SEEK_TIMEOUT_S):
                return dict(await spec.component.seek(spec.options, services.context(spec, source), seek))
        except OptionError as error:
            problem = error.problems[0]
            raise BadRequest(with_hint(f"{error.option}: {problem.message}", problem.hint)) from error
        except TimeoutError as error:
            reason = f"the broker has not answered within {SEEK_TIMEOUT_S:.0f} s, and may have the new position"
            raise Unavailable(f"{reason}. Repeat the command") from error
        except (EsbError, OSError) as error:
            reason = describe(error) if services.mask is None else services.mask.text(describe(error))
            raise Unavailable(reason, code=error.code if isinstance(error, EsbError) else None) from error


@asynccontextmanager
async def _open_services(control: ControlBus) -> AsyncIterator[BusServices]:
    """The services of the running bus, or new ones for a stopped bus."""
    if control.bus is not None:
        yield control.bus.services
        return
    config = control.config

    async def read_positions(source: str) -> Mapping[str, int]:
        return await asyncio.to_thread(read_all_positions, bus_data_folder(config.data_folder), source)

    store = StoreAccess(positions=read_positions)
    async with BusServices(config, load_config_plugins(config.file), SystemClock(), store=store) as services:
        services.open_auths()
        yield services
