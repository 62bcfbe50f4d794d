"""The releases of the other nodes, by which a node refuses those that are too old."""

from collections.abc import Iterable, Mapping

from esb.admin.api.releases import TOO_OLD_CODE, is_too_old, read_release
from esb.features.cluster.rabbitmq.control_messages import NodeHeartbeat


class NodeReleases:
    """The release of each running node by its id, as far as it is known. A node of 1.0 or earlier does not state it in
    its heartbeat, and must be asked."""

    def __init__(self) -> None:
        self._by_node: dict[str, str] = {}
        self._stating: set[str] = set()

    def record_heartbeat(self, heartbeat: NodeHeartbeat, *, has_returned: bool) -> None:
        """Notes the release that a node states in its heartbeat.

        A node that connects or was away may have been upgraded, and is asked again.
        """
        if heartbeat.release:
            self._by_node[heartbeat.node] = heartbeat.release
            self._stating.add(heartbeat.node)
            return
        self._stating.discard(heartbeat.node)
        if heartbeat.requests_news or has_returned:
            self._by_node.pop(heartbeat.node, None)

    def record_replies(self, replies: Mapping[str, tuple[int, bytes]]) -> None:
        """Notes the releases in the replies to `RELEASE_PATH`."""
        for node, reply in replies.items():
            if (release := read_release(*reply)) is not None:
                self._by_node[node] = release

    def select_unknown(self, nodes: Iterable[str]) -> set[str]:
        return set(nodes) - self._by_node.keys()

    def may_be_older(self, nodes: Iterable[str]) -> bool:
        """Returns whether one of these nodes may run a release up to 1.0."""
        return not self._stating.issuperset(nodes)

    def is_accepted(self, node: str) -> bool:
        """Returns whether the node is known to be new enough."""
        return node in self._by_node and not is_too_old(self._by_node[node])

    def refusal_of(self, node: str) -> str:
        """Returns why this node is refused, with the step that helps; "" if it is not."""
        release = self._by_node.get(node)
        if not is_too_old(release):
            return ""
        step = "Upgrade all nodes to 1.0 first, or stop them all for the upgrade"
        return f"it runs esb {release}. {step} ({TOO_OLD_CODE})"
