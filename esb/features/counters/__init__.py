"""Counters, and the acknowledgements that sent documents wait for. One store of a bus owns all of them.

Begin with `requests.py`, which has everything that other workers and nodes ask of the owner.
"""

from collections.abc import Sequence
from functools import partial

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.engine.bus import Bus
lazy from esb.engine.slots import Setup
lazy from esb.features.counters import acknowledgements, awaited, endpoints, numbers
lazy from esb.features.counters.endpoints import list_problems
lazy from esb.features.counters.node_owner import join_nodes
lazy from esb.features.counters.numbering import Numberer
lazy from esb.features.counters.owner import CounterCall, CounterClient, CounterOwner, LocalOwner, WorkerOwner
lazy from esb.features.workers.worker_group import WorkerGroup

NEEDS = ("workers", "cluster")


@hook
def esb_slots(setup: Setup) -> None:
    setup.slots.wrap_sender = partial(Numberer, ask=lambda request: setup.parts[CounterClient].ask(request))
    setup.slots.prune += [numbers.delete_expired, awaited.delete_expired]


@hook
def esb_open(bus: Bus) -> None:
    client = bus.parts.add(CounterClient(_choose_owner(bus), bus.store, bus.services.health))
    bus.services.counters = client
    bus.background |= {"counters": client.run, "owner of the counters": client.owner.run}


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(acknowledgements, endpoints)


@hook
def esb_status() -> StatusPart:
    return StatusPart(problems=list_problems)


def _choose_owner(bus: Bus) -> CounterOwner:
    """Returns this process's connection to the store that owns the counters. From now on this process also answers the
    requests of the others.
    """
    local = LocalOwner(bus.store)
    cluster = bus.cluster
    if cluster.node.is_clustered:
        return join_nodes(bus)
    if cluster.workers.own_folder is None:
        return local
    assert isinstance(cluster.workers, WorkerGroup)
    cluster.workers.add_handler(CounterCall, lambda call: local.request(call.request))
    return WorkerOwner(bus.store, cluster.workers)
