"""Warns before a certificate expires with which esb logs in or signs. A listener reports its own certificate."""

import asyncio
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.connections import list_adapters
from esb.admin.serializers import InformationJson, ProblemJson
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.specs.components import ComponentSpec
from esb.config.ways import steps_of_config
from esb.errors import EsbError, join_first
from esb.groups import group_pairs
from esb.network.pem import read_validity
from esb.network.server_tls import EXPIRY_WARNING_S, describe_expiry
from esb.remedies import READ_MANUAL

LAST_PART_OF_LIFE: Final = 0.25
"""An expiry is a problem in it. Tools renew a short-lived certificate before that."""
_NAMED_USES: Final = 3


def find_certificate_uses(config: Config) -> dict[str, list[str]]:
    """The components that use each certificate, by its file or its `secret:NAME`."""
    uses = [(os.path.relpath(file, config.folder), user) for file, user in _list_files(config)]
    for name, spec in config.auth.items():
        if spec.token_request.private_key is not None:
            uses.append((spec.token_request.private_key, f"auth.{name}"))
    return group_pairs(dict.fromkeys(uses))


def _list_files(config: Config) -> Iterator[tuple[Path, str]]:
    if config.bus.broker_cert:
        yield config.folder / config.bus.broker_cert, "broker"
    for place, value in leaves(config.raw_values.get("lookup")):
        if place[1:] == ("tls", "cert"):
            yield config.folder / value, f"lookup.{place[0]}"
    steps = [(".".join(map(str, step.place[:2])), step) for step in steps_of_config(config)]
    for user, spec in (*list_adapters(config).items(), *steps):
        for path, value in leaves(spec.options, all_fields=True):
            if isinstance(value, str) and _names_certificate(spec, path):
                yield config.folder_of(spec) / value, user


def _names_certificate(spec: ComponentSpec, path: tuple[str | int, ...]) -> bool:
    component = spec.component
    if component.kind == "source" and path == ("tls", "cert"):
        listens = spec.option("dial") is False or (component.trusted and component.calls is None)
        return not listens
    return path[-2:] in (("cert",), ("tls", "cert"), ("sign", "cert"))


async def certificate_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for each client certificate whose renewal is due. The bus stays ready."""
    return [
        {
            "component": item["component"],
            "state": "degraded",
            "title": item["title"],
            "reason": item["reason"],
            "remedies": item["remedies"],
        }
        for item, is_due in await _list_expiring(control)
        if is_due
    ]


async def certificate_information(control: ControlBus) -> list[InformationJson]:
    """Returns an entry for each client certificate that expires soon, but may still be renewed in time."""
    return [item for item, is_due in await _list_expiring(control) if not is_due]


async def _list_expiring(control: ControlBus) -> list[tuple[InformationJson, bool]]:
    config = control.config
    uses = await control.remember("certificates", lambda: asyncio.to_thread(find_certificate_uses, config))
    return await asyncio.to_thread(lambda: list(_read_expiring(control, uses))) if uses else []


def _read_expiring(control: ControlBus, uses: Mapping[str, Sequence[str]]) -> Iterator[tuple[InformationJson, bool]]:
    """Yields a warning for each certificate that expires soon, and whether its renewal is due. An unreadable
    certificate is skipped, because its user reports that.
    """
    now = control.current_time
    for name, users in uses.items():
        try:
            begins, ends = read_validity(_read_pem(control, name))
        except OSError, ValueError, EsbError:
            continue
        if ends - now <= EXPIRY_WARNING_S:
            warning: InformationJson = {
                "component": f"certificate.{name}",
                "title": f"The client certificate {name} {describe_expiry(ends, now)}",
                "reason": f"it is used by {join_first(users, _NAMED_USES)}",
                "remedies": [READ_MANUAL.of(topic="https")],
            }
            yield warning, ends - now <= (ends - begins) * LAST_PART_OF_LIFE


def _read_pem(control: ControlBus, name: str) -> str | bytes:
    if not name.startswith("secret:"):
        return Path(os.path.normpath(control.config.folder / name)).read_bytes()
    return "" if control.bus is None else control.bus.services.secret(name)
