"""The workers of one bus on one machine: each process has its own store, and they share limits, sources and messages.

`store_assignment.py` gives each group of routes a store, `supervisor.py` starts the processes, and `worker.py` joins
each to the others. `ownership.py` decides which worker must get a message, and `spreading.py` hands it over.
"""

from functools import partial
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.cli.cli_part import CliPart, DoctorChecks, WorkerCommands
    from esb.engine.bus import Bus
    from esb.engine.reload import ChangeSteps, PreparedChange
    from esb.engine.slots import Setup

NEEDS = ("cluster", "canary")


@hook
def esb_slots(setup: Setup) -> None:
    if setup.workers.own_folder is not None:
        from esb.features.workers.spreading import spread_over_workers
        from esb.features.workers.worker import join_workers

        setup.slots.spread = spread_over_workers
        setup.parts.add(setup.workers)
        setup.slots.join_cluster.insert(0, partial(join_workers, setup))  # a node builds on the placement of workers


@hook
def esb_open(bus: Bus) -> None:
    if bus.cluster.workers.own_folder is not None:
        from esb.features.workers.inherited_pauses import inherit_pauses
        from esb.features.workers.worker import serve_requests, share_refusals

        share_refusals(bus)
        bus.servers.append(inherit_pauses(bus))
        bus.servers.append(serve_requests(bus))


@hook
def esb_change(bus: Bus, change: PreparedChange) -> ChangeSteps | None:
    if bus.cluster.workers.own_folder is None:
        return None
    from esb.features.workers.worker import change_owners

    return change_owners(bus, change.config)


@hook
def esb_cli() -> CliPart:
    from esb.cli.cli_part import CliPart

    return CliPart(doctor=_load_checks, workers=_load_commands)


def _load_checks() -> DoctorChecks:
    from esb.features.workers.commands import CHECKS

    return CHECKS


def _load_commands() -> WorkerCommands:
    from esb.features.workers.commands import WORKER_COMMANDS

    return WORKER_COMMANDS
