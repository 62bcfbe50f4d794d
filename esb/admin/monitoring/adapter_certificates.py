"""The ends of the certificates that sources and targets name in their own options, such as those of AS2."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import TypedDict

from esb.admin.api.merge_rules import Earliest, Identity
from esb.admin.control_bus import ControlBus
from esb.admin.plain_values import format_time
from esb.admin.request_parsing import check_name
from esb.admin.request_types import ConnectionRequest
from esb.config.specs.components import ComponentSpec
from esb.errors import EsbError


class NamedCertificate(TypedDict):
    """A certificate, and the time at which it ends."""

    name: Identity[str]
    ends: Earliest[str]


class CertificateList(TypedDict):
    """The certificates of one connection."""

    certificates: list[NamedCertificate]


def read_certificate_ends(control: ControlBus, adapters: Iterable[ComponentSpec]) -> dict[str, float]:
    """Returns the end of each certificate of these adapters in a running bus, by its name. It reads files."""
    ends: dict[str, float] = {}
    for spec in adapters:
        if spec.component.certificate_ends is not None and control.bus is not None:
            with suppress(EsbError):  # the source or target reports that itself
                ends |= spec.component.certificate_ends(spec.options, control.bus.services.context(spec, "admin"))
    return ends


async def list_certificates(control: ControlBus, request: ConnectionRequest) -> CertificateList:
    """The certificates of the sources and targets that use a connection. Raises UnknownName."""
    config = control.config
    connection = config.connections[check_name("connection", request["connection"], config.connections)]
    adapters = [spec for spec in config.adapters if spec.place in connection.uses]
    ends = await asyncio.to_thread(read_certificate_ends, control, adapters)
    return {"certificates": [{"name": name, "ends": format_time(end)} for name, end in ends.items()]}
