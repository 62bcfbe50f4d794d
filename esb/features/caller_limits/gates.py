"""Puts a gate in front of the sources that need one."""

from __future__ import annotations

import hashlib
from datetime import tzinfo
from functools import partial
from pathlib import Path

from esb.config.model import RouteSpec, SourceSpec
from esb.engine.ingress.acceptor import Acceptor
from esb.engine.ingress.ingress_context import IngressContext
from esb.features.caller_limits.caller_counts import CallerCounts
from esb.features.caller_limits.caller_limits import CallerLimits, allowance_of
from esb.features.caller_limits.caller_slots import CallerSlots
from esb.features.caller_limits.gate import Gate


class Gates:
    """`folder` is the data folder that all workers share. `counts` has the calls that have passed any gate."""

    def __init__(self, context: IngressContext, folder: Path, has_workers: bool, zone: tzinfo) -> None:
        self.counts = CallerCounts(context.store, context.clock)
        self._context = context
        self._folder = folder / "limits"
        self._has_workers = has_workers
        self._zone = zone

    def guard(self, name: str, route: RouteSpec, spec: SourceSpec, acceptor: Acceptor) -> Acceptor | Gate:
        """The `accept` of a source. Raises OSError when the counts of its limits cannot be kept."""
        limits = None
        if spec.limit is not None or spec.quota is not None:
            path = self._folder / hashlib.sha256(name.encode()).hexdigest()[:32]
            slots = CallerSlots(path, allowance_of(spec), self._has_workers)
            limits = CallerLimits(name, spec, slots, self._context.clock, self._zone)
        has_logins = spec.auth is not None and spec.option("listener") is not None
        if not (limits or has_logins or spec.version or route.checks_versions):
            return acceptor
        return Gate(route.name, spec, acceptor, limits, partial(self.counts.count, name), self._context)
