"""The figures that alerts need beside the status. Each worker and node gives its own, and they are merged."""

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, timedelta, tzinfo
from typing import Final, TypedDict

import msgspec

from esb.admin.api.merge_rules import Identity
from esb.admin.api.name_fields import RouteName, TargetName
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.monitoring.adapter_certificates import read_certificate_ends
from esb.admin.monitoring.client_certificates import find_certificate_uses
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.admin.request_types import NoParameters
from esb.admin.serializers import format_time
from esb.admin.store import disk_usage
from esb.admin.store.route_figures import read_volumes
from esb.config.head import bus_time_zone
from esb.config.model import Config
from esb.config.specs.bus import TlsOptions
from esb.engine.routing.compiled_route import all_steps
from esb.engine.store.outbox.accounting import HOUR_S
from esb.features.alerts.causes import HeldCause, read_causes
from esb.features.alerts.records import read_incidents
from esb.network.pem import not_after, read_pem
from esb.network.tls import Tls

WEEKS: Final = 4
"""The earlier weeks with which the volume of an hour is compared."""


class TargetCount(TypedDict):
    """A count for one target."""

    name: Identity[TargetName]
    count: int


class RouteCount(TypedDict):
    """A count for one route."""

    name: Identity[RouteName]
    count: int


class Volume(TypedDict):
    """The number of a route's messages in each compared hour, by hours since the epoch."""

    name: Identity[RouteName]
    hours: dict[str, int]


class CertificateEnd(TypedDict):
    """The time at which a certificate or key expires."""

    file: str
    ends: str


class IncidentCopies(TypedDict):
    """One store's alert incidents as JSON text, so that the merging of the workers' and nodes' responses leaves them
    alone.
    """

    name: Identity[str]
    incidents: str


class AlertFigures(TypedDict):
    """The figures of one worker or node that alerts need beside the status."""

    failed: list[TargetCount]
    refused_logins: list[RouteCount]
    volumes: list[Volume]
    certificates: list[CertificateEnd]
    disk_full: list[str]
    copies: list[IncidentCopies]
    causes: list[HeldCause]


def compared_hours(now: float, zone: tzinfo) -> list[int]:
    """The last full hour, then the same hour on the local clock in earlier weeks, as hours since the epoch."""
    last = datetime.fromtimestamp((now // HOUR_S - 1) * HOUR_S, zone)
    return [int((last - timedelta(weeks=count)).timestamp() // HOUR_S) for count in range(WEEKS + 1)]


@get("/alerts/figures")
async def read_figures(control: ControlBus, request: NoParameters) -> AlertFigures:
    """The figures that alerts check.

    Failed attempts and logins since the start, volumes by hour, certificates, the disk, the incidents here, and the
    causes of held items.
    """
    bus = control.require_bus()
    config = control.config
    now = control.current_time
    specs = [alert.spec for alert in config.alerts.values()]
    routes = [name for name in config.routes if any(item.volume and item.covers_route(name) for item in specs)]
    volumes = await control.query(read_volumes, routes, compared_hours(now, bus_time_zone(config)))
    has_certificates = any(item.certificate for item in specs)
    watches_held = any(item.problems or item.held or item.dead or item.parked or item.quarantined for item in specs)
    incidents = msgspec.json.encode(await read_incidents(control.query)).decode()
    return {
        "failed": [{"name": name, "count": count} for name, count in bus.parts[TrafficMeter].failed_attempts.items()],
        "refused_logins": [{"name": name, "count": count} for name, count in bus.services.gate.refusals.items()],
        "volumes": [
            {"name": name, "hours": {str(at): n for at, n in hours.items()}} for name, hours in volumes.items()
        ],
        "certificates": await read_certificates(control) if has_certificates else [],
        "disk_full": await _read_disk_full(control, now) if any(item.disk for item in specs) else [],
        "copies": [{"name": bus.store.node, "incidents": incidents}],
        "causes": await control.query(read_causes, config) if watches_held else [],
    }


async def _read_disk_full(control: ControlBus, now: float) -> list[str]:
    """The time at which the disk will be full; empty when it does not fill within ten years."""
    days = (await control.query(disk_usage.read_forecast, control.config.data_folder, now)).full_in_days
    return [] if days is None else [format_time(now + days * disk_usage.DAY_S)]


async def read_certificates(control: ControlBus) -> list[CertificateEnd]:
    """The ends of the certificates, and of the keys of steps and adapters. `file` is the secret of a key."""
    planners = () if control.bus is None else control.bus.planners.all().values()
    asks = [ask for planner in planners for step in all_steps(planner.route) if (ask := step.members.key_ends)]
    asks.append(lambda: read_certificate_ends(control, control.config.adapters))
    return await asyncio.to_thread(lambda: [*list_certificates(control.config), *_list_keys(dict.fromkeys(asks))])


def _list_keys(asks: Iterable[Callable[[], Mapping[str, float]]]) -> list[CertificateEnd]:
    """Lists when each cryptographic key of the steps expires.

    Steps may use one key for different purposes; the earliest end wins.
    """
    ends = dict(sorted((item for ask in asks for item in ask().items()), reverse=True))
    return [{"file": name, "ends": format_time(end)} for name, end in ends.items()]


def list_certificates(config: Config) -> list[CertificateEnd]:
    """The end of each certificate in the configuration. A bundle of authorities is left out: it may keep ended ones. A
    file that cannot be read is the problem of the component that uses it."""
    found: list[CertificateEnd] = []
    for name, is_own in dict(_certificate_files(config)).items():
        with suppress(OSError):
            content = (config.folder / name).read_bytes()
            if is_own or len(read_pem(content).certificates) == 1:
                found.append({"file": name, "ends": format_time(not_after(content))})
    return found


def _certificate_files(config: Config) -> Iterator[tuple[str, bool]]:
    """Yields each certificate file of the configuration, and whether it is our own certificate and not an
    authority's.
    """
    named = [(config.bus.broker_ca, False)]
    named += [(channel.ca, False) for channel in config.channels.values()]
    named += [(name, True) for name in find_certificate_uses(config) if not name.startswith("secret:")]
    yield from ((name, is_own) for name, is_own in named if name)
    components = [*config.targets.values(), *(source for route in config.routes.values() for source in route.sources)]
    settings = [
        (tls, config.folder) for tls in (config.bus.admin_tls, *(item.tls for item in config.listeners.values()))
    ]
    settings += [(item.option("tls"), config.folder_of(item)) for item in components]
    for tls, folder in settings:
        if not isinstance(tls, (Tls, TlsOptions)):
            continue
        for key in ("cert", "ca", "client_ca"):
            if name := getattr(tls, key, None):
                yield os.path.relpath(folder / name, config.folder), key == "cert"
