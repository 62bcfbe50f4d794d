"""Puts a gate in front of the sources that need one."""

from __future__ import annotations

import hashlib
from datetime import tzinfo
from functools import partial

from esb.engine.bus import Bus
from esb.engine.ingress.ingress_context import ClosableAccept, Entrance
from esb.features.caller_limits.caller_counts import CallerCounts
from esb.features.caller_limits.caller_limits import CallerLimits, allowance_of
from esb.features.caller_limits.caller_slots import CallerSlots
from esb.features.caller_limits.gate import Gate


def guard(bus: Bus, zone: tzinfo, accept: ClosableAccept, entrance: Entrance) -> ClosableAccept:
    """Puts a gate in front of a source that needs one. Raises OSError when the counts of its limits cannot be kept."""
    if entrance.specs is None:
        return accept
    (route, spec), name, workers = entrance.specs, entrance.name, bus.cluster.workers
    limits = None
    if spec.limit is not None or spec.quota is not None:
        path = workers.folder / "limits" / hashlib.sha256(name.encode()).hexdigest()[:32]
        slots = CallerSlots(path, allowance_of(spec), workers.own_folder is not None)
        limits = CallerLimits(name, spec, slots, bus.clock, zone)
    has_logins = spec.auth is not None and spec.option("listener") is not None
    if not (limits or has_logins or spec.version or route.checks_versions):
        return accept
    return Gate(route.name, spec, accept, limits, partial(bus.parts[CallerCounts].count, name), entrance.context)
