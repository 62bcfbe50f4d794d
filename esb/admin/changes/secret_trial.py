"""Tries to read the new and changed secrets of a configuration, and never shows their values."""

import threading
import time
from collections.abc import Sequence
from typing import Final

from esb.admin.changes.new_routes import RouteNote
from esb.config.lint.remotes import list_secret_names
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.errors import ConfigError, Problem, SecretMissing
from esb.redaction import PluginReference, Secrets, printable

READ_TIMEOUT_S: Final = 10.0
"""The longest wait for all secrets. A plugin may ask a vault that does not respond."""


def list_changed_secrets(before: Config, after: Config) -> list[str]:
    """Returns the names of the secrets that are new, are read from another place, or have a new use.

    Other secrets are not tried, so that one that has gone missing does not hold up an unrelated repair.
    """
    newly_used = {name for _, name in _list_uses(after) - _list_uses(before)}
    return [
        name for name, reference in after.secrets.items() if before.secrets.get(name) != reference or name in newly_used
    ]


def _list_uses(config: Config) -> set[tuple[Place, str]]:
    """Returns each section with the name of each secret that it uses, directly or through a login."""
    logins = config.raw_values.get("auth", {})
    uses = set()
    for path, value in leaves(config.raw_values):
        login = logins.get(value) if path[-1] == "auth" else None
        uses |= {(path[:2], name) for name in list_secret_names([value, login])}
    return uses


def require_readable_secrets(before: Config, after: Config, next_step: str = "apply the change again") -> None:
    """Raises ConfigError if this process cannot read a new or changed secret."""
    faults = _find_faults(after, list_changed_secrets(before, after))
    hint = f"let the bus read it, then {next_step}"
    problems = [Problem(SecretMissing.code, printable(fault), hint) for fault in faults.values()]
    if problems:
        raise ConfigError(problems)


def try_as_bus(config: Config, names: Sequence[str]) -> list[RouteNote]:
    """Returns a warning for each unreadable secret. The process must have the user and environment of the bus."""
    advice = "The change cannot be applied until the bus can read this secret"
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
        reference = config.secrets[name]
        if isinstance(reference, PluginReference):
            reference.retry()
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
