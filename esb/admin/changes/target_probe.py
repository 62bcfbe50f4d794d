"""Checks that targets respond and accept the login, without sending a message."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from esb.admin.changes.new_routes import list_new_sources
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tools.hot_reload_rules import targets_to_open
from esb.engine.bus import Bus
from esb.engine.delivery.outage import NOT_CONNECTED
from esb.engine.routing.component_services import BusServices
from esb.errors import PLUGIN_ERRORS, EsbError, describe
from esb.plugin.declarations.reach import Reach
from esb.plugin.registry import Registry
from esb.redaction import trying_secrets

PROBE_TIMEOUT_S: Final = 15.0
"""The longest time for the response of a target."""
MAX_PROBED_PARTS: Final = 3
"""One part may have a fault of its own, but many logins at once could lock an account."""


class TargetsUnreachable(EsbError):
    """Targets of a new configuration do not respond, or refuse the login."""

    code = "S586"
    admin_status = 409


class LookupProbe(Struct, frozen=True):
    """The part of the bus that connects to the databases of SQL lookups.

    `connect` logs in to the database of the lookup with this name. `read_ahead` reads the lookups whose query is new
    in this configuration. `accept` reads the lookup with this name, and uses its rows however few they are.
    """

    connect: Callable[[str], Awaitable[str]]
    read_ahead: Callable[[Config], Awaitable[None]]
    accept: Callable[[str], Awaitable[None]]


async def probe_target(spec: TargetSpec, services: BusServices) -> tuple[bool | None, str]:
    """Whether the target responds, and its response. None when targets of this kind cannot be probed."""
    return await _probe(spec, f"target.{spec.name}", services)


async def _probe(
    spec: ComponentSpec, subject: str, services: BusServices, fallback: Callable[..., Awaitable[object]] | None = None
) -> tuple[bool | None, str]:
    probe = spec.component.probe or fallback
    if probe is None:
        return None, f"not tested: a target of the kind {spec.component.name} has no probe"
    return await _attempt(lambda: probe(spec.options, services.context(spec, subject)))


async def _attempt(probe: Callable[[], Awaitable[object]]) -> tuple[bool, str]:
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            return True, str(await probe())
    except PLUGIN_ERRORS as error:
        return False, _describe_failure(error)


async def diagnose_target(
    spec: TargetSpec, services: BusServices, last_code: str, last_error: str
) -> tuple[bool | None, str]:
    """Probes a target for an operator. `last_code` and `last_error` are of a delivery that waits for a retry. They
    decide where the response proves no more than a connection."""
    ping = spec.component.ping
    if ping is None or spec.component.probe is None:
        return await probe_target(spec, services)
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            is_proof, detail = await ping(spec.options, services.context(spec, f"target.{spec.name}"))
    except PLUGIN_ERRORS as error:
        return False, _describe_failure(error)
    if not last_code or last_code in NOT_CONNECTED:
        return True, detail
    return (
        is_proof,
        f"{detail}. A waiting delivery failed with {last_code} {last_error}. To retry it, run esb now {spec.place[1]}",
    )


async def probe_connection(
    bus: Bus, parts: Sequence[str], adapters: Mapping[str, ComponentSpec]
) -> tuple[bool | None, str]:
    """Tests a `[connection.NAME]` by probing the first sources and targets that use it, and returns whether any works,
    with a text.

    If none has a probe, it tries a lookup, their health or their folders. The result is None if nothing can be tested.
    """
    healths = bus.services.healths
    testable = {name for name, spec in adapters.items() if spec.component.probe or spec.component.lag}
    if chosen := [part for part in parts if part in testable][:MAX_PROBED_PARTS]:
        answers = await asyncio.gather(*(_probe_part(adapters[part], part, bus.services) for part in chosen))
        part, (works, text) = max(zip(chosen, answers, strict=True), key=lambda item: bool(item[1][0]))
        return works, f"{text} (tested with {bus.config.names.shown_part(part)})"
    lookup = next((part for part in parts if part.startswith("lookup.")), None)
    if lookup:
        probe = bus.parts.find(LookupProbe)
        if probe:
            works, text = await _attempt(partial(probe.connect, lookup.removeprefix("lookup.")))
            return works, f"{text} (tested with {lookup})"
    paused = {source.name for source in bus.inbound.sources if source.pause_reason is not None}
    for part in parts:
        if part in healths and healths[part].state != "up" and part not in paused:
            return False, f"{part} is {healths[part].state}. esb status has the reason"
    if specs := [spec for name, spec in adapters.items() if name in parts and "folder" in spec.traits]:
        return await _attempt(partial(asyncio.to_thread, _check_folders, bus.config, specs))
    return None, "not tested: it has no source or target with a probe"


def _check_folders(config: Config, specs: Sequence[ComponentSpec]) -> str:
    """Checks that esb can read the folders of sources, and write to those of targets.

    Writes nothing, because a receiver would take the file. A target makes its missing folders. Raises OSError.
    """
    missing = ""
    for spec in specs:
        folder = config.folder_of(spec).absolute() / str(
            (spec.component.reach or Reach.nothing)(spec.options).writes[0]
        )
        is_target = isinstance(spec, TargetSpec)
        found = next(filter(os.path.lexists, (folder, *folder.parents))) if is_target else folder
        if not (found.is_dir() and os.access(found, os.W_OK if is_target else os.R_OK)):
            raise OSError(f"{found} is not a folder that esb can {'write to' if is_target else 'read'}")
        if found != folder:
            missing = f", but {folder} does not exist yet"
    return f"esb has access to its folders{missing}"


async def _probe_part(spec: ComponentSpec, part: str, services: BusServices) -> tuple[bool | None, str]:
    """Probes one source or target of a connection. A source without a probe logs in to read its lag."""
    if isinstance(spec, TargetSpec):
        return await diagnose_target(spec, services, "", "")
    works, text = await _probe(spec, part, services, spec.component.lag)
    return works, text if spec.component.probe or not works else "it takes connections"


def _describe_failure(error: BaseException) -> str:
    return f"no response within {PROBE_TIMEOUT_S:.0f} s" if isinstance(error, TimeoutError) else describe(error)


async def probe_new_targets(bus: Bus, config: Config, registry: Registry) -> None:
    """Probes every target that is new or changed in a configuration, and the sources of new routes. Raises
    TargetsUnreachable and ConfigError."""
    fresh: list[tuple[str, str, ComponentSpec]] = [
        (spec.name, f"target.{spec.name}", spec) for spec in targets_to_open(bus.config, config) if spec.off is None
    ]
    fresh += [
        (f"the source of {route}", f"route.{route}", spec)
        for route, spec in list_new_sources(bus.config, config)
        if route not in bus.config.routes
    ]
    await probe_parts(bus.services.for_config(config, registry), fresh)


async def probe_parts(services: BusServices, fresh: Sequence[tuple[str, str, ComponentSpec]]) -> None:
    """Probes sources and targets, each given with its label and its subject. Raises TargetsUnreachable."""
    with trying_secrets():
        services.open_auths()
        answers = await asyncio.gather(*(_probe(spec, subject, services) for _, subject, spec in fresh))
    silent = [f"{name} ({detail})" for (name, *_), (good, detail) in zip(fresh, answers, strict=True) if good is False]
    if silent:
        raise TargetsUnreachable(
            f"not applied, the previous configuration continues. These targets cannot be reached: {', '.join(silent)}"
        )
