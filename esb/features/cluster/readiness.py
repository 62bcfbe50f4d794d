"""Lists the components that do not count for a node's readiness.

They fail with the broker, another node or a system that is read. They would fail at every node, so a load balancer that
counted them would have no node left.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.route_groups import is_read_at_home
from esb.config.specs.components import ComponentSpec, SourceSpec
from esb.engine.bus import Bus
from esb.features.cluster.status import find_node
from esb.plugin.declarations.remote import Remote

_GROUP_PARTS: Final = ("broker", "control", "counters", "homes", "keys", "topics")


def list_group_components(bus: Bus) -> Iterator[str]:
    """Yields the components whose failure leaves a node ready, because they would fail at every node.

    These are the parts of the group, the sources that fetch, and the sources and targets that use its broker. A paused
    source is not among them.
    """
    if (node := find_node(bus)) is None:
        return
    yield from (name for name in bus.services.healths if name in _GROUP_PARTS or name.startswith("queue."))
    specs: dict[str, ComponentSpec] = {f"target.{name}": spec for name, spec in bus.config.targets.items()}
    specs |= {state.name: state.spec for state in bus.inbound.sources if state.pause_reason is None}
    yield from (name for name, spec in specs.items() if _fetches(spec) or _uses_broker(spec, node.server.hosts))


def _fetches(spec: ComponentSpec) -> bool:
    """Whether this is a source that fetches its input, unlike a listener. A listener has callers, also if its
    `placement` keeps it to one node.
    """
    return isinstance(spec, SourceSpec) and "line" not in spec.traits and is_read_at_home(replace(spec, placement=None))


def _uses_broker(spec: ComponentSpec, hosts: Sequence[tuple[str, int]]) -> bool:
    remote = Remote.of_url(str(spec.main_value))
    return (remote.host, remote.port) in hosts
