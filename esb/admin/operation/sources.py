"""Endpoints that list and reset the positions of sources, and that let a source run now."""

from typing import Annotated, TypedDict
from uuid import uuid4

import msgspec

from esb.admin.access.redactor import Redactor
from esb.admin.api.merge_rules import Identity
from esb.admin.api.name_fields import SourceName, show_source
from esb.admin.api.payload_fields import NO_RIGHT
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.monitoring.source_lag import SourceLag, list_source_lags, merge_lags
from esb.admin.request_parsing import BadRequest, UnknownName, check_name, parse_action
from esb.admin.request_types import ResetSourceRequest, RunSourceRequest, Withholding
from esb.admin.serializers import WithNext
from esb.admin.store import source_positions
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.specs.components import SourceSpec
from esb.engine.ingress.source_runner import SourceState, sources_of
from esb.engine.store.journal_chain import log_action
from esb.engine.store.outbox import positions
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.shared_checkpoints import read_shared_checkpoint
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.locations import find_stores
from esb.remedies import RUN_SOURCE


class SourcePosition(TypedDict):
    """The position of one source.

    `stored_offsets` has the offset of the last stored message of each partition. `reset_keys` has the values that a
    reset takes, each with its explanation. `can_restart` says whether it also takes none.
    """

    name: Identity[SourceName]
    kind: str
    position: str
    running_at: str
    stored_offsets: Annotated[dict[str, int], positions.highest]
    reset_keys: dict[str, str]
    can_restart: bool


class SourceList(TypedDict):
    sources: list[SourcePosition]
    lags: Annotated[list[SourceLag], merge_lags]


class SourceReset(WithNext):
    reset: SourceName
    position: str


class SourceRun(WithNext):
    """The response to starting a source outside its schedule."""

    started: SourceName


@get("/sources", payloads="partly", payload_field="position")
async def list_sources(control: ControlBus, request: Withholding) -> SourceList:
    """The sources that have a position or a lag. Of several nodes, the one that runs a source gives its position in
    `running_at`. A position is a payload, because it is made of the values of messages; an offset is none."""
    running = () if control.bus is None else [state.name for state in control.bus.inbound.sources if state.is_local]
    sources: list[SourcePosition] = []
    for source, _, spec in sources_of(control.config):
        name = source.removeprefix("route.")
        component = spec.component
        offsets = await control.query(positions.read_positions, source)
        position = "" if component.position is None else await _read_position(control, name, spec)
        position = NO_RIGHT if position and request.get("withhold") else position
        if position or offsets or spec.has_lag or component.seek:
            sources.append(
                {
                    "name": name,
                    "kind": component.name,
                    "position": position,
                    "running_at": position if source in running else "",
                    "stored_offsets": offsets,
                    "reset_keys": spec.reset_keys,
                    "can_restart": await _can_restart(control, name, spec),
                }
            )
    return {"sources": sources, "lags": list_source_lags(control, by_partition=True)}


async def _read_position(control: ControlBus, name: str, spec: SourceSpec) -> str:
    reset = await control.query(source_positions.read_reset, f"route.{name}")
    try:
        return await _describe(control, name, spec, reset)
    except BadRequest as error:
        return f"the position of its last reset no longer fits its options: {error}"


async def _can_restart(control: ControlBus, name: str, spec: SourceSpec) -> bool:
    """Whether a reset without values takes the source back to its start."""
    if spec.component.position is None or "runs at reset" in spec.traits:
        return False
    try:
        return bool(await _describe(control, name, spec, _encode_reset(control, None, {})))
    except BadRequest:
        return False


async def can_reset(control: ControlBus, name: str, spec: SourceSpec) -> bool:
    """Whether the source with this stored name has a position that a reset can change."""
    if spec.component.position is not None and spec.reset_keys:
        return bool(await _read_position(control, name, spec))
    return await _can_restart(control, name, spec)


@post("/sources/reset", seen=NO_PREVIEW)
async def reset_source(control: ControlBus, request: ResetSourceRequest) -> SourceReset:
    """Lets a source begin at its start, or at other values; an id makes it one reset for all workers."""
    known = _with_position(control.config)
    name = resolve_source_name(control.config, request["name"])
    shown = show_source(control.names, name)
    component = next((spec.component for one, _, spec in sources_of(control.config) if one == f"route.{name}"), None)
    if component is not None and name not in known:
        if component.seek:
            raise BadRequest(f"source {shown} needs an offset or a time, such as --offset earliest")
        raise _no_position(shown, component.name)
    check_name("source", name, known, control.names)
    if "runs at reset" in known[name].traits and not request.get("values"):
        run = RUN_SOURCE.of(name=shown, route=shown.partition(".")[0])
        raise BadRequest(f"source {shown} has no position to reset").with_remedies(run)
    reset = _encode_reset(control, request.get("id"), request.get("values") or {})
    position = await _describe(control, name, known[name], reset)
    if not position:
        raise _no_position(shown, known[name].component.name)
    action = parse_action(request, "reset")

    def save(transaction: Transaction) -> None:
        log_action(transaction, action, f"source {name} to {position}")
        source_positions.save_reset(transaction, f"route.{name}", reset)

    await control.access.commit(save)
    for state in _list_states(control, name):
        state.changed.set()
    return {"reset": name, "position": position, "next": "esb sources"}


@post("/sources/run", seen=NO_PREVIEW)
async def run_source(control: ControlBus, request: RunSourceRequest) -> SourceRun:
    """Lets an export or a poll run now, and keeps its position; an id makes it one run for all workers.

    A poll goes on from its position, so it repeats nothing.
    """
    control.require_bus()
    known = {name.removeprefix("route."): spec for name, _, spec in sources_of(control.config)}
    name = check_name("source", resolve_source_name(control.config, request["name"]), known, control.names)
    shown = show_source(control.names, name)
    if not can_run_now(known[name]):
        raise BadRequest(f"source {shown} is neither an export nor a poll, so it cannot be started")
    states = _list_states(control, name)
    if any(state.pause_reason is not None for state in states):
        raise BadRequest(f"source {shown} is paused, so it was not started. Resume it first")
    if any(state.closed_reason for state in states):
        raise BadRequest(f"source {shown} is outside its window, so it was not started. Wait until the window opens")
    action = parse_action(request, "run")
    reset = _encode_reset(control, request.get("id"), {})

    def save(transaction: Transaction) -> None:
        log_action(transaction, action, f"source {name}")
        if "runs at reset" in known[name].traits:
            source_positions.save_reset(transaction, f"route.{name}", reset)

    await control.access.commit(save)
    for state in states:
        state.changed.set()
    return {"started": name, "next": "esb status"}


def can_run_now(spec: SourceSpec) -> bool:
    """Whether a source can be started outside its schedule."""
    return not spec.traits.isdisjoint(("runs at open", "runs at reset"))


def _encode_reset(control: ControlBus, given_id: str | None, values: dict[str, str]) -> bytes:
    at = int(control.current_time * 1000)
    return msgspec.json.encode({"id": given_id or uuid4().hex, "at": at, "values": values})


def _list_states(control: ControlBus, name: str) -> list[SourceState]:
    """Returns the runtime state objects of a source in this process. The source is opened again when they change."""
    states = () if control.bus is None else control.bus.inbound.sources
    return [state for state in states if state.name == f"route.{name}"]


def resolve_source_name(config: Config, given: str) -> str:
    """Returns the name without `route.`. The name of a route also stands for its only source."""
    name = given.removeprefix("route.")
    sources = list(config.named_sources(name)) if name in config.routes else []
    return sources[0].removeprefix("route.") if len(sources) == 1 else name


def _no_position(name: str, kind: str) -> UnknownName:
    return UnknownName(f"source {name} ({kind}) has no position that can be set")


def _with_position(config: Config) -> dict[str, SourceSpec]:
    return {name.removeprefix("route."): spec for name, _, spec in sources_of(config) if spec.component.position}


def _shared_checkpoint(control: ControlBus, source: str) -> bytes | None:
    """The checkpoint that the workers of a machine share. It is newer than the checkpoints in their stores."""
    if control.bus is not None:
        workers = control.bus.cluster.workers
        return None if workers.own_folder is None else read_shared_checkpoint(workers.folder, source)
    data = bus_data_folder(control.config.data_folder)  # a stopped bus is asked store by store
    return read_shared_checkpoint(data, source) if find_stores(data).keys() - {0} else None


async def _describe(control: ControlBus, name: str, spec: SourceSpec, reset: bytes | None) -> str:
    """Returns the position of a source as a redacted text, from its checkpoint and its reset."""
    assert spec.component.position is not None
    source = f"route.{name}"
    checkpoint = _shared_checkpoint(control, source) or await control.query(cursor_table.read, source)
    try:
        values = spec.component.position(spec.options, checkpoint, reset)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    is_start = values == spec.component.position(spec.options, None, None)  # no value of a message
    shown = Redactor(control.config).redact_position(values, by_name=not is_start)
    without_values = "" if spec.has_lag else "the first page"  # a queue has no pages, and no position
    return ", ".join(f"{key} = {value}" for key, value in shown.items()) or without_values
