"""Merging the responses of several nodes: sums, missing nodes, and paging without gaps."""

from typing import Any

import pytest
from support.merging import merged

from esb.admin import request_parsing as question
from esb.admin.api.merge_responses import AbsentMember, merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.endpoints import find_endpoint

KNOWS = MemberResponse("node a", 200, {"released": 1})
NOTHING = MemberResponse("node b", 404, {"title": "there is no such thing", "status": 404, "code": "C404"})
BROKEN = MemberResponse("node c", 409, {"title": "the store is damaged", "status": 409, "code": "S530"})
SILENT = MemberResponse("worker 2", 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("found", "status", "absent"),
    [
        ([KNOWS, NOTHING], 200, []),
        ([KNOWS, BROKEN], 200, [AbsentMember("node c", "refused", None, "the store is damaged")]),
        ([SILENT, KNOWS], 200, [AbsentMember("worker 2")]),
        ([NOTHING, BROKEN], 409, None),
        ([NOTHING, SILENT], 404, None),
        ([SILENT], 503, None),
    ],
    ids=["one knows", "one cannot tell", "one is silent", "a refusal says more", "nobody has it", "nobody"],
)
def test_the_node_that_knows_an_item_answers_and_silent_nodes_are_named(
    found: list[MemberResponse], status: int, absent: list[AbsentMember] | None
) -> None:
    output, answer = merge_responses(find_endpoint("POST", "/held/{kind}/release"), found)
    assert output == status
    if absent is not None:
        assert answer == {"released": 1, **({"absent": absent} if absent else {})}


def test_a_problem_says_at_which_nodes_it_is() -> None:
    problem = {"component": "target.erp", "state": "down", "reason": "login refused"}
    found = [MemberResponse(name, 200, {"problems": [problem]}) for name in ("node a", "node b")]
    assert merge_responses(find_endpoint("GET", "/status"), found)[1] == {
        "problems": [{**problem, "at": "node a, node b"}]
    }
    assert merge_responses(find_endpoint("GET", "/status"), found[:1])[1] == {"problems": [problem]}


def test_groups_of_one_target_with_different_reasons_stay_apart() -> None:
    def group(name: str, count: int, first: str) -> dict[str, Any]:
        return {"group": name, "route": "orders", "target": "erp", "count": count, "first": first, "last": first}

    one, two = [group("g1", 2, "2026-01-02"), group("g2", 1, "2026-01-03")], [group("g1", 3, "2026-01-01")]
    found = merged("/held/{kind}", [{"groups": one}, {"groups": two}])["groups"]
    assert found == [{**group("g1", 5, "2026-01-01"), "last": "2026-01-02"}, group("g2", 1, "2026-01-03")]


def test_a_limit_applies_to_the_merged_result() -> None:
    rows = [[{"id": f"{name}{n}", "accepted": f"{n}"} for n in range(3)] for name in "ab"]
    found = [MemberResponse(name, 200, {"messages": rows[at]}) for at, name in enumerate("ab")]
    assert [row["id"] for row in merge_responses(find_endpoint("GET", "/messages"), found, limit=2)[1]["messages"]] == [
        "b2",
        "a2",
    ]


def test_each_node_finds_its_own_place_in_the_next_page() -> None:
    one, two = question.format_cursor("g-1", (12, 7)), question.format_cursor("g-2", (500, 0))
    after = merged("/held/{kind}/show", [{"after": one}, {"after": None}, {"after": two}])["after"]
    assert question.parse_cursor({"after": after}, "g-1") == (12, 7)
    assert question.parse_cursor({"after": after}, "g-2") == (500, 0)
    assert question.parse_cursor({"after": after}, "g-3") is None, "it has no more"
    assert question.parse_cursor({}, "g-3") == (0, 0)
    assert merged("/held/{kind}/show", [{"after": None}, {"after": None}])["after"] is None


@pytest.mark.parametrize("name", ["first", "last", "at", "phase", "by_key"])
def test_a_name_that_a_user_chose_does_not_decide_how_counts_are_merged(name: str) -> None:
    answers = [{"routes": [{"name": "orders", "repaired": {name: count}}]} for count in (2, 3)]
    assert merged("/status", answers) == {"routes": [{"name": "orders", "repaired": {name: 5}}]}


def test_a_member_without_a_canary_does_not_hide_that_of_another() -> None:
    none, tried = {"state": "none", "next": "esb plan"}, {"state": "tried", "next": "esb canary promote"}
    assert merged("/canary", [none, tried]) == tried
    assert merged("/canary", [none, none]) == none


def test_a_silent_worker_makes_the_bus_degraded() -> None:
    ready = MemberResponse("worker 1", 200, {"state": "ready", "problems": []})
    _, answer = merge_responses(find_endpoint("GET", "/ready"), [ready, SILENT])
    assert (answer["state"], answer["absent"]) == ("degraded", [AbsentMember("worker 2")])
