"""Checks that targets respond and accept the login, without sending a message."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct

from esb.admin.changes.approvals import ChangeState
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
_BEST_FIRST: Final = ("works", "fails", "unproven")
"""A refusal says more than a response that proves nothing."""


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


class ProbeAnswer(Struct, frozen=True):
    """The result of testing a login, with its description.

    With "unproven" the system responds, but has not judged the login. With "untested" esb has no way to ask it.
    """

    verdict: Literal["works", "unproven", "fails", "untested"]
    text: str

    @property
    def responds(self) -> bool | None:
        return None if self.verdict == "untested" else self.verdict != "fails"


async def probe_login(spec: ComponentSpec, subject: str, services: BusServices) -> ProbeAnswer:
    """Tests the login of a source or target. An approval, an apply and Probe all ask this function.

    A source without a probe logs in to read its lag.
    """
    component = spec.component
    probe = component.probe or component.lag
    if probe is None:
        return ProbeAnswer("untested", f"not tested: a {component.kind} of the kind {component.name} has no probe")

    async def ask() -> tuple[bool, str]:
        context = services.context(spec, subject)
        if component.probe and component.ping:
            return await component.ping(spec.options, context)
        found = await probe(spec.options, context)
        return True, str(found) if component.probe else "it takes connections"

    return await _attempt(ask())


async def _attempt(question: Awaitable[tuple[bool, str]]) -> ProbeAnswer:
    """Waits for a question that returns whether its response proves the login, and a description."""
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            is_proof, text = await question
    except PLUGIN_ERRORS as error:
        return ProbeAnswer("fails", _describe_failure(error))
    return ProbeAnswer("works" if is_proof else "unproven", text)


async def _as_proof(question: Awaitable[str]) -> tuple[bool, str]:
    return True, await question


def with_last_failure(answer: ProbeAnswer, code: str, error: str) -> ProbeAnswer:
    """Adds the failure of a delivery that waits for a retry. It decides where the answer has not proven the login."""
    if not answer.responds or not code or code in NOT_CONNECTED:
        return answer
    text = f"{answer.text}. A waiting delivery failed with {code} {error}"
    return ProbeAnswer("works" if answer.verdict == "works" else "fails", text)


async def probe_connection(bus: Bus, parts: Sequence[str], adapters: Mapping[str, ComponentSpec]) -> ProbeAnswer:
    """Tests a connection or a row by probing the first of its sources and targets, and returns the best answer.

    If none has a probe, it tries a lookup, their health or their folders.
    """
    healths = bus.services.healths
    testable = {name for name, spec in adapters.items() if spec.component.probe or spec.component.lag}
    if chosen := [part for part in parts if part in testable][:MAX_PROBED_PARTS]:
        answers = await asyncio.gather(*(probe_login(adapters[part], part, bus.services) for part in chosen))
        part, best = min(zip(chosen, answers, strict=True), key=lambda item: _BEST_FIRST.index(item[1].verdict))
        return ProbeAnswer(best.verdict, f"{best.text} (tested with {bus.config.names.shown_part(part)})")
    lookup = next((part for part in parts if part.startswith("lookup.")), None)
    if lookup:
        probe = bus.parts.find(LookupProbe)
        if probe:
            answer = await _attempt(_as_proof(probe.connect(lookup.removeprefix("lookup."))))
            return ProbeAnswer(answer.verdict, f"{answer.text} (tested with {lookup})")
    paused = {source.name for source in bus.inbound.sources if source.pause_reason is not None}
    for part in parts:
        if part in healths and healths[part].state != "up" and part not in paused:
            return ProbeAnswer("fails", f"{part} is {healths[part].state}. Its problem in the status has the reason")
    if specs := [spec for name, spec in adapters.items() if name in parts and "folder" in spec.traits]:
        return await _attempt(_as_proof(asyncio.to_thread(_check_folders, bus.config, specs)))
    return ProbeAnswer("untested", "not tested: it has no source or target with a probe")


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
    untested = await probe_parts(bus.services.for_config(config, registry), fresh)
    bus.parts[ChangeState].untested_logins = {config.hash: untested}


def list_untested_logins(bus: Bus) -> list[str]:
    """Returns the warnings of the probe that has preceded the running configuration."""
    return bus.parts[ChangeState].untested_logins.get(bus.config.hash, [])


async def probe_parts(services: BusServices, fresh: Sequence[tuple[str, str, ComponentSpec]]) -> list[str]:
    """Probes sources and targets, each given with its label and its subject. Returns a warning for each login that
    stays untested. Raises TargetsUnreachable."""
    with trying_secrets():
        services.open_auths()
        answers = await asyncio.gather(*(probe_login(spec, subject, services) for _, subject, spec in fresh))
    named = [(label, answer) for (label, *_), answer in zip(fresh, answers, strict=True)]
    if failed := [f"{label} ({answer.text})" for label, answer in named if answer.verdict == "fails"]:
        raise TargetsUnreachable(
            "not applied, the previous configuration continues. "
            f"These cannot be reached, or refuse the login: {', '.join(failed)}"
        )
    return [
        f"the login of {label} is untested: {answer.text}" for label, answer in named if answer.verdict == "unproven"
    ]
