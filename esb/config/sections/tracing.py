"""Checks `[bus.tracing]`."""

from __future__ import annotations

import re
from importlib.util import find_spec
from typing import Final

from esb.config.model import Config, Place
from esb.config.sections.logins import check_reference
from esb.config.toml.diagnostics import Diagnostics
from esb.plugin.extras import install_hint
from esb.redaction import is_login_header

_PLACE: Final[Place] = ("bus", "tracing")
_COLLECTOR_URL: Final = re.compile(r"https?://(\[[0-9a-fA-F:.]+\]|[\w.-]+)(:\d{1,5})?(/[^\s?#]*)?")
_MODULES: Final = ("opentelemetry.sdk", "opentelemetry.exporter.otlp.proto.http")


def check_tracing(config: Config, diagnostics: Diagnostics) -> None:
    """Reports impossible values, logins in the text, and missing packages."""
    tracing = config.bus.tracing
    if tracing is None:
        return
    if not _COLLECTOR_URL.fullmatch(tracing.otlp):
        hint = 'write "http://HOST:4318"; a login belongs into headers'
        diagnostics.add((*_PLACE, "otlp"), "E112", "otlp is not the address of a receiver of OTLP over HTTP", hint)
    if tracing.sample > 1:
        diagnostics.add((*_PLACE, "sample"), "E112", f"sample is over 100%: {tracing.sample}", "write 100% or less")
    for name, value in tracing.headers.items():
        if value.startswith("secret:") or is_login_header(name):
            check_reference(value, config.secrets, (*_PLACE, "headers", name), diagnostics)
    if not all(map(_is_installed, _MODULES)):
        message, hint = "tracing needs a package that is not installed", install_hint("otel")
        diagnostics.add_unavailable(_PLACE, "E204", message, hint, f"{message}: {hint}", key=True)


def _is_installed(module: str) -> bool:
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # a package above it is missing
        return False
