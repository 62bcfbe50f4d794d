"""The configuration that a bus runs."""

from __future__ import annotations

from esb.config.model import Config
from esb.engine.routing.component_services import BusServices
from esb.plugin.registry import Registry


class RunningConfig:
    """The configuration with the plugins and services that belong to it. A reload replaces all three at once; parts of
    the bus that need the current ones hold this object."""

    def __init__(self, config: Config, registry: Registry, services: BusServices) -> None:
        self.config = config
        self.registry = registry
        self.services = services
