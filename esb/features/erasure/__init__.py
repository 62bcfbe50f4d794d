"""The data of one person: find, export and erase it, or put it on a legal hold.

`store/family.py` decides which messages belong to a person, `erasures.py` removes them, and `proof.py` searches for
what is left. The engine itself keeps held messages and sends no erased delivery. `commands.py` has `esb subject`.
"""

from collections.abc import Sequence

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.engine.bus import Bus
lazy from esb.features.erasure import erasing, holding
lazy from esb.features.erasure.erasures import Erasures, HoldComparison, RunningParts

NEEDS = ("caller_limits", "cluster", "drafts", "replay")


@hook
def esb_open(bus: Bus) -> None:
    """Adds three maintenance jobs: list the messages under legal holds, compare the holds of nodes, finish erasures.
    Pruning keeps all that a hold may cover, until the first job has listed its messages.
    """
    erasures = bus.parts.add(Erasures(bus.store, RunningParts(bus.outbound, bus.staged, bus.responder)))
    comparison = HoldComparison(bus.store, bus.cluster.membership)

    bus.maintenance.add("legal holds", lambda: erasures.list_held(bus.config), before="pruning")
    bus.maintenance.add("the legal holds of other nodes", comparison.check, before="pruning")
    bus.maintenance.add("erasure", lambda: erasures.finish(bus.config), before="pruning")


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    """Serves `/subject/...`."""
    return list_declared(erasing, holding)
