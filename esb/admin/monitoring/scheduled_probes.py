"""Runs the `[[probe]]` entries: messages that a running bus sends through its own routes on a schedule, from one node
at a time."""

import asyncio
import logging

from msgspec import Struct

from esb.clock import sleep_or_event
from esb.config.specs.checks import ProbeSpec
from esb.engine.bus import Bus
from esb.engine.routing.component_services import Health
from esb.errors import EsbError, describe
lazy from esb.admin.messages.live_tests import run_live_test
lazy from esb.testing.config_tests.run_one import given_body
lazy from esb.testing.config_tests.wanted_files import with_wanted_files

log = logging.getLogger("esb.probes")

CONFIG_POLL_S = 5.0
"""Seconds until the probes of a new configuration are noticed."""


class ProbeResult(Struct, frozen=True):
    """The result of a probe's last run: the time, and the expectations that were not met."""

    at: float
    failures: tuple[str, ...]


class ProbeResults(dict[str, ProbeResult]):
    """The last result of each probe that this process runs, by name."""


async def run_probes(bus: Bus) -> None:
    """Runs the due probes until it is cancelled, while no other worker or node does."""
    while True:
        changed = asyncio.Event()
        try:
            async with bus.cluster.placement.exclusive("probes", changed.set):
                await _run_schedule(bus, changed)
        except EsbError as error:
            log.info("probes: %s", error)
        finally:
            _remove_results(bus, set())


async def _run_schedule(bus: Bus, changed: asyncio.Event) -> None:
    """Runs each probe in a task of its own, so that a slow one delays no other. Returns when another worker takes
    over."""
    running: dict[str, asyncio.Task[None]] = {}
    due: dict[str, float] = {}
    async with asyncio.TaskGroup() as tasks:
        while not changed.is_set():
            now = bus.clock.now()
            probes = {probe.name: probe for probe in bus.config.probes if probe.route not in bus.config.stopped_routes}
            _remove_results(bus, set(probes))
            for name, probe in probes.items():
                if due.setdefault(name, _next_run(probe, now)) > now:
                    continue
                due[name] = _next_run(probe, now)
                if name not in running or running[name].done():
                    running[name] = tasks.create_task(_run_probe(bus, probe), name=f"probe {name}")
            first = min((due[name] for name in probes), default=now + CONFIG_POLL_S)
            await sleep_or_event(bus.clock, min(max(first - now, 0.0), CONFIG_POLL_S), changed)


def _next_run(probe: ProbeSpec, now: float) -> float:
    """The next multiple of the interval on the clock, whenever the bus was started."""
    every = float(probe.every)
    return (now // every + 1) * every


async def _run_probe(bus: Bus, probe: ProbeSpec) -> None:
    """Runs one probe. A failure is logged once, until the probe succeeds again."""
    previous = bus.parts[ProbeResults].get(probe.name)
    name = f"probe.{probe.name}"
    try:
        test = await asyncio.to_thread(with_wanted_files, bus.config, probe)
        body = await asyncio.to_thread(given_body, bus.config, probe)
        failures = (await run_live_test(bus, test, body, probe.to)).failures
    except (EsbError, OSError, KeyError) as error:
        failures = (describe(error),)
    now = bus.clock.now()
    text = "; ".join(failures)
    bus.parts[ProbeResults][probe.name] = ProbeResult(now, failures)
    bus.services.healths[name] = Health("down" if failures else "up", text, now)
    if failures and (previous is None or not previous.failures):
        log.error("probe %s of route %s fails: %s", probe.name, probe.route, text)
    elif not failures and previous is not None and previous.failures:
        log.warning("probe %s of route %s passes again", probe.name, probe.route)


def _remove_results(bus: Bus, current: set[str]) -> None:
    """Removes the results of probes that are no longer in the configuration or run on another worker."""
    for name in set(bus.parts[ProbeResults]) - current:
        del bus.parts[ProbeResults][name]
        bus.services.healths.pop(f"probe.{name}", None)
