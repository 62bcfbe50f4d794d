"""The workers of one bus on one machine: each process has its own store, and they share limits, sources and messages.

`store_assignment.py` gives each group of routes a store, `supervisor.py` starts the processes, and `worker.py` joins
each to the others. `ownership.py` decides which worker must get a message, and `spreading.py` hands it over.
"""

from functools import partial

from esb.hooks import hook
lazy from esb.cli.cli_part import CliPart, DoctorChecks, WorkerCommands
lazy from esb.engine.bus import Bus
lazy from esb.engine.reload import ChangeSteps, PreparedChange
lazy from esb.engine.slots import Setup
lazy from esb.features.workers.commands import CHECKS, WORKER_COMMANDS
lazy from esb.features.workers.inherited_pauses import inherit_pauses
lazy from esb.features.workers.spreading import spread_over_workers
lazy from esb.features.workers.worker import change_owners, join_workers, serve_requests, share_refusals

NEEDS = ("cluster",)


@hook
def esb_slots(setup: Setup) -> None:
    if setup.workers.own_folder is not None:
        setup.slots.spread = spread_over_workers
        setup.parts.add(setup.workers)
        setup.slots.join_cluster.insert(0, partial(join_workers, setup))  # a node builds on the placement of workers


@hook
def esb_open(bus: Bus) -> None:
    if bus.cluster.workers.own_folder is not None:
        share_refusals(bus)
        bus.servers.append(inherit_pauses(bus))
        bus.servers.append(serve_requests(bus))


@hook
def esb_change(bus: Bus, change: PreparedChange) -> ChangeSteps | None:
    if bus.cluster.workers.own_folder is None:
        return None
    return change_owners(bus, change.config)


@hook
def esb_cli() -> CliPart:
    return CliPart(doctor=_load_checks, workers=_load_commands)


def _load_checks() -> DoctorChecks:
    return CHECKS


def _load_commands() -> WorkerCommands:
    return WORKER_COMMANDS
