"""The share of a feature in the commands of the core. Its own commands are listed in `COMMANDS`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click
from msgspec import Struct

from esb.hooks import call_hook, esb_cli

if TYPE_CHECKING:
    from esb.admin.monitoring.status import BusStatus
    from esb.config.model import Config


async def _announce_nothing(config: Config) -> None:
    pass


class CliPart(Struct, frozen=True, kw_only=True):
    """The result of the hook `esb_cli`. Many commands call the hook, so each function imports its modules itself."""

    verbs: Callable[[str], Sequence[click.Command]] = lambda group: ()
    """Further commands for the group with this name, such as `messages`."""
    before_load: Callable[[Path], None] = lambda data_folder: None
    """Called by `esb run` before it reads the configuration, but not in each worker."""
    announce: Callable[[Config], Awaitable[None]] = _announce_nothing
    """Logs further lines after `esb run` has said that the bus runs."""
    render_status: Callable[[Path | None, BusStatus], str] | None = None
    """Makes the HTML of `esb status --html` from the configuration file and the status."""


def add_verbs(group: click.Group) -> None:
    """Adds the commands that features have for a group."""
    for part in call_hook(esb_cli):
        for verb in part.verbs(group.name or ""):
            group.add_command(verb)
