"""The configuration that a bus runs."""

from msgspec import Struct

from esb.config.model import Config
from esb.engine.routing.component_services import BusServices
from esb.plugin.registry import Registry


class RunningConfig(Struct, eq=False):
    """The configuration with the plugins and services that belong to it. A reload replaces all three at once; parts of
    the bus that need the current ones hold this object."""

    config: Config
    registry: Registry
    services: BusServices
