"""A node knows which other nodes are too old, and asks those that may have been upgraded again."""

import json

import pytest

from esb.features.cluster.nodes.node_releases import NodeReleases
from esb.features.cluster.rabbitmq.control_messages import NodeHeartbeat


def system(version: str) -> tuple[int, bytes]:
    return 200, json.dumps({"stores": [{"version": version}]}).encode()


@pytest.mark.parametrize(
    ("reply", "is_refused", "is_asked_again"),
    [
        (system("0.9.0"), True, False),
        ((404, b"{}"), True, False),
        (system("1.0.0"), False, False),
        ((503, b"{}"), False, True),
    ],
)
def test_only_a_node_before_1_0_is_refused(reply: tuple[int, bytes], is_refused: bool, is_asked_again: bool) -> None:
    releases = NodeReleases()
    releases.record_replies({"b": reply})
    assert ("S723" in releases.refusal_of("b"), bool(releases.select_unknown(["b"]))) == (is_refused, is_asked_again)
    assert releases.is_accepted("b") == (not is_refused and not is_asked_again)


@pytest.mark.parametrize(("release", "unknown"), [("", {"b"}), ("2.0.0", set())])
def test_a_refused_node_gets_a_new_chance_when_it_connects_again(release: str, unknown: set[str]) -> None:
    releases = NodeReleases()
    releases.record_replies({"b": system("0.9.0")})
    releases.record_heartbeat(NodeHeartbeat(1, "b", "b", "", "hash"), has_returned=False)
    assert releases.refusal_of("b")
    releases.record_heartbeat(
        NodeHeartbeat(1, "b", "b", "", "hash", requests_news=True, release=release), has_returned=False
    )
    assert (releases.refusal_of("b"), releases.select_unknown(["b"])) == ("", unknown)
