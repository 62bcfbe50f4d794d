"""The members of a group, and which of several notices wins."""

from itertools import permutations

import pytest

from esb.engine.peers import GroupNotice
from esb.features.cluster.nodes.member_list import SILENT_AFTER_S, GroupMember, MemberList
from esb.features.cluster.rabbitmq.control_messages import NodeHeartbeat

ME = GroupMember("g-1", "a")


def news(node: str, name: str, *, stopped: bool = False) -> NodeHeartbeat:
    return NodeHeartbeat(1, node, name, "", "hash", stopped)


def pause(at: float, on: bool, by: str, reason: str = "") -> GroupNotice:
    return GroupNotice("target", "erp", at, on, reason, None, by)


def test_a_node_is_waited_for_while_it_is_heard_and_remembered_when_it_is_silent() -> None:
    roster = MemberList(ME)
    assert roster.record_news(news("g-2", "b"), 100.0)
    assert not roster.record_news(news("g-2", "b"), 105.0), "nothing new"
    member = roster.members["g-2"]
    assert roster.is_alive(member, 105.0 + SILENT_AFTER_S - 1)
    assert not roster.is_alive(member, 105.0 + SILENT_AFTER_S)
    assert roster.record_news(news("g-2", "b", stopped=True), 106.0)
    again = MemberList(ME)
    again.load(roster.encode())
    assert again.members["g-2"].stopped
    assert again.members["g-2"].last_seen_at == 106.0


@pytest.mark.parametrize(
    ("now", "since", "standing"),
    [
        (1010.0, 0.0, "up"), (1020.0, 0.0, "silent"), (1020.0, None, "unknown"), (1020.0, 1010.0, "unknown"),
        (1030.0, 1010.0, "silent"),
    ],
    ids=["speaks", "died", "nothing can be heard", "listened to just now", "listened to for long"],
)  # fmt: skip
def test_a_node_counts_as_dead_only_while_it_could_have_been_heard(
    now: float, since: float | None, standing: str
) -> None:
    roster = MemberList(ME)
    roster.record_news(news("g-2", "b"), 1000.0)
    assert roster.state_of(roster.members["g-2"], now, since) == standing
    assert roster.state_of(ME, now, since) == "here"
    roster.record_news(news("g-2", "b", stopped=True), 1000.0)
    assert roster.state_of(roster.members["g-2"], now, since) == ("unknown" if since is None else "stopped")


def test_nodes_of_one_name_are_told_apart_by_their_ids() -> None:
    roster = MemberList(ME)
    roster.record_news(news("g-2", "a"), 1.0)
    assert roster.name_of("g-2") == "a (g-2)"
    assert roster.name_of("g-1") == "a (g-1)"
    roster.record_news(news("g-3", "c"), 1.0)
    assert roster.name_of("g-3") == "c"


def test_a_removed_node_is_a_member_again_when_it_is_heard() -> None:
    roster = MemberList(ME)
    roster.record_news(news("g-2", "b"), 1.0)
    struck = GroupNotice("node", "g-2", 50.0, True)
    assert roster.apply_notice(struck)
    assert not roster.members
    roster.record_news(news("g-2", "b"), 60.0)
    assert not roster.apply_notice(struck)
    assert "g-2" in roster.members


@pytest.mark.parametrize(
    ("notices", "holds"),
    [
        ([pause(1, True, "ann", "x"), pause(2, False, "bob")], ""),
        ([pause(1, False, "bob"), pause(2, True, "ann", "x")], "x"),
        ([pause(1, True, "bus", "login"), pause(2, False, "bus")], ""),
        ([pause(1, True, "ann", "x"), pause(2, True, "bus", "login"), pause(3, False, "bus")], "x"),
        ([pause(1, True, "bus", "login"), pause(2, False, "ann")], ""),
        ([pause(1, False, "ann"), pause(2, True, "bus", "login")], "login"),
    ],
    ids=["resumed", "paused", "probed", "a probe undoes no person", "a person ends a trip", "tripped since"],
)
def test_the_order_of_notices_does_not_change_the_result_r27(notices: list[GroupNotice], holds: str) -> None:
    for some in permutations(notices):
        roster = MemberList(ME)
        for notice in some:
            roster.apply_notice(notice)
        standing = roster.active_notice("target", "erp")
        assert ("" if standing is None else standing.reason) == holds


def test_a_local_change_is_newer_than_all_known_ones_whatever_the_clocks_say() -> None:
    roster = MemberList(ME)
    roster.apply_notice(pause(1000.0, True, "ann", "an hour ahead"))
    assert roster.apply_notice(roster.with_latest_time(pause(5.0, False, "bob")))
    assert roster.active_notice("target", "erp") is None
