"""The certificates that sources and targets name in their own options, such as those of AS2."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import TypedDict, cast

lazy from cryptography.hazmat.primitives.hashes import SHA256
lazy from cryptography.x509 import Certificate

from esb.admin.api.merge_rules import Earliest, Identity
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.plain_values import format_time
from esb.admin.request_parsing import check_name
from esb.admin.request_types import ConnectionRequest
from esb.config.specs.components import ComponentSpec
from esb.engine.routing.component_services import BusServices
from esb.errors import EsbError
from esb.redaction import one_line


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


def describe_peer_certificates(services: BusServices, row: str) -> list[str]:
    """Returns the subject, fingerprint and end of each certificate that a row trusts. It needs no secret.

    The `check_files` of a shipped adapter with certificates returns those of its peer.
    """
    certificates: list[Certificate] = []
    for spec in services.config.adapters:
        component = spec.component
        if spec.place[1] == row and component.trusted and component.certificate_ends and component.check_files:
            with suppress(EsbError):  # the check of the configuration reports that
                found = component.check_files(spec.options, services.context(spec, "admin"))
                certificates += cast("list[Certificate]", found)
    return [_describe(certificate) for certificate in dict.fromkeys(certificates)]


def _describe(certificate: Certificate) -> str:
    subject = one_line(certificate.subject.rfc4514_string(), 200)
    fingerprint = certificate.fingerprint(SHA256()).hex(":").upper()
    return f'"{subject}" (SHA-256 {fingerprint}, ends {certificate.not_valid_after_utc.date()})'


@get("/certificates")
async def list_certificates(control: ControlBus, request: ConnectionRequest) -> CertificateList:
    """The certificates of the sources and targets that use a connection, or that a row makes. Raises UnknownName."""
    config = control.config
    name = check_name("connection", request["connection"], {*config.connections, *config.rows})
    if name in config.connections:
        adapters = [spec for spec in config.adapters if spec.place in config.connections[name].uses]
    else:
        adapters = [spec for spec in config.adapters if spec.place[1] == name]
    ends = await asyncio.to_thread(read_certificate_ends, control, adapters)
    return {"certificates": [{"name": name, "ends": format_time(end)} for name, end in ends.items()]}
