"""The hook `esb_cli`, by which a feature extends the commands of the core. A feature's own commands are listed in
`COMMANDS`.
"""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

import click
from msgspec import Struct

from esb.cli.output import CommandError
from esb.hooks import call_hook, hook_spec
lazy from esb.admin.monitoring.bus_status import BusStatus
lazy from esb.admin.operation.backup import BackedUp
lazy from esb.admin.store.backup import Restored
lazy from esb.cli.service_manager import ServiceManager
lazy from esb.config.model import Config
lazy from esb.engine.cluster import Workers

Finding = dict[str, str]


class WorkerCommands(Struct, frozen=True, kw_only=True):
    """The work of `esb run`, `esb backup` and `esb restore` for a bus with workers. Each raises StoreError."""

    supervise: "Callable[[Config, int, Sequence[str], Callable[[], Config | None], ServiceManager], int]"
    """Runs so many workers with these arguments, and returns the exit code. The function is a `LoadLast`."""
    make_group: "Callable[[int, int, Path], Workers]"
    """Takes the number of this worker, the number of all, and the data folder."""
    adapt_config: "Callable[[Config, int, int], Config]"
    back_up: "Callable[[Path, Mapping[str, object]], Awaitable[BackedUp]]"
    restore: "Callable[[Path, Path, float], Restored]"


class DoctorChecks(Struct, frozen=True, kw_only=True):
    """Further findings of `esb doctor`."""

    always: "Callable[[Config], Sequence[Finding]]"
    while_running: "Callable[[Config], Sequence[Finding]]" = lambda config: ()
    """May ask the bus, and raise the errors of that request."""


async def _announce_nothing(config: Config) -> None:
    pass


class CliPart(Struct, frozen=True, kw_only=True):
    """The additions of one feature to the commands of the core, as its hook `esb_cli` returns them.

    Many commands call the hook, so the features import their modules lazily.
    """

    verbs: Callable[[str], Sequence[click.Command]] = lambda group: ()
    """Further commands for the group with this name, such as `messages`."""
    before_load: Callable[[Path], bool] = lambda data_folder: False
    """Called by `esb run` before it reads the configuration, but not in each worker. True if it wrote files."""
    announce: "Callable[[Config], Awaitable[None]]" = _announce_nothing
    """Logs further lines after `esb run` has said that the bus runs."""
    render_status: "Callable[[Path | None, BusStatus], str] | None" = None
    """Makes the HTML of `esb status --html` from the configuration file and the status."""
    doctor: Callable[[], DoctorChecks] | None = None
    workers: Callable[[], WorkerCommands] | None = None
    other_nodes: Callable[[Path], Sequence[str]] = lambda data_folder: ()
    """The nodes that a stopped bus has known, and whose stores are elsewhere."""


@hook_spec
def esb_cli() -> CliPart | None:
    """Returns additions to the commands of the core."""


def list_doctor_checks() -> list[DoctorChecks]:
    return [part.doctor() for part in call_hook(esb_cli) if part.doctor is not None]


def require_workers() -> WorkerCommands:
    """Returns the commands of the feature `workers`.

    Raises CommandError if the feature is not installed, because using one store alone would leave the messages of the
    others behind.
    """
    for part in call_hook(esb_cli):
        if part.workers is not None:
            return part.workers()
    raise CommandError("this bus needs the feature workers, which this installation lacks", 2)


def add_verbs(group: click.Group) -> None:
    """Adds the commands that features have for a group."""
    for part in call_hook(esb_cli):
        for verb in part.verbs(group.name or ""):
            group.add_command(verb)
