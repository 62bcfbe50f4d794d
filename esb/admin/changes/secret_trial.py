"""Tries to read the new and changed secrets of a plan, and never shows their values."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from typing import Final

from esb.admin.changes.new_routes import RouteNote
from esb.config.model import Config
from esb.errors import SecretMissing
from esb.redaction import Secrets, printable

READ_TIMEOUT_S: Final = 10.0
"""The longest wait for all secrets. A plugin may ask a vault that does not respond."""


def list_changed_secrets(before: Config, after: Config) -> list[str]:
    """Returns the names of the secrets that are new, or are read from another place."""
    return [name for name, reference in after.secrets.items() if before.secrets.get(name) != reference]


def try_as_bus(config: Config, names: Sequence[str]) -> list[RouteNote]:
    """Returns a warning for each unreadable secret. The process must have the user and environment of the bus."""
    advice = "Whatever needs this secret will fail. Let the bus read it before you apply the change"
    return [_as_note(name, f"{fault}. {advice}") for name, fault in _find_faults(config, names).items()]


def try_as_command(config: Config, names: Sequence[str]) -> list[RouteNote]:
    """Returns a warning for each secret that this command cannot read, for a bus that cannot be asked."""
    advice = "This command has tried it, not the bus. Make sure that the bus's user and environment have this secret"
    return [_as_note(name, f"{fault}. {advice}") for name, fault in _find_faults(config, names).items()]


def _as_note(name: str, text: str) -> RouteNote:
    return {"route": "", "text": printable(f"{SecretMissing.code} {text}"), "is_serious": True, "secret": name}


def _find_faults(config: Config, names: Sequence[str]) -> dict[str, str]:
    """Returns why each unreadable secret cannot be read. A reader that hangs is left behind in its thread."""
    faults = {name: f'secret "{name}" gave no value within {READ_TIMEOUT_S:.0f} s' for name in names}

    def read(name: str) -> None:
        try:
            Secrets(config.secrets, config.folder).read(f"secret:{name}")
        except SecretMissing as error:
            faults[name] = str(error)
        else:
            faults[name] = ""

    readers = [threading.Thread(target=read, args=(name,), name="esb-secret", daemon=True) for name in names]
    for reader in readers:
        reader.start()
    deadline = time.monotonic() + READ_TIMEOUT_S
    for reader in readers:
        reader.join(max(0.0, deadline - time.monotonic()))
    return {name: fault for name, fault in faults.items() if fault}
