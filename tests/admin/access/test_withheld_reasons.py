"""A user without the right to payloads gets the code, the field and the rule of an error, and nothing of its text."""

import base64
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args, get_type_hints, is_typeddict

import pytest
from support.admin_requests import WITH_A_PROCESS, list_requests, post, rank, send
from support.careless_bus import MESSAGE_CODES, TARGET_ERRORS, VALUE, open_careless_bus
from support.table_bus import TableBus
from support.users import bearer

from esb.admin.api.payload_fields import PayloadMark
from esb.admin.changes.impact_view import hide_in_impact
from esb.admin.endpoints import list_endpoints
from esb.admin.store import message_queries
from esb.dry_run.destinations import Destination
from esb.dry_run.differences import _moved

TEXT_FIELDS = {"reason", "why", "failing", "failure", "failures", "fault", "said", "error", "errors", "summary"}
NOT_ABOUT_A_MESSAGE = {
    "an operator has typed it": "ApplyRequest DraftDetails DraftJson DraftSummary EditJson HoldJson "
    "MessageEdit ReplayJson TableChangeJson VersionJson CanaryStatus",
    "it is about the configuration or the nodes": "NodeChange NodeJson LossJson PlanErrors RouteConfig RowJson "
    "SourceLag ChangeJson ChannelTested Probed Undecided",
    "it is about a message that the user has pasted": "PastedExplanation TestRun Varied",
    "it is made of fields that are withheld before": "ShownProblem Review",
    "alerts send it, so it has only names and codes": "IncidentJson ReportedIncident",
}


def list_types(kind: Any) -> Iterator[Any]:
    """A type, and those within it that no mark covers."""
    yield kind
    if not any(isinstance(inner, PayloadMark) for inner in get_args(kind)):
        yield from (found for inner in get_args(kind) for found in list_types(inner))


def test_each_reason_in_a_response_has_a_mark_unless_it_is_about_no_message() -> None:
    waiting = [item.response for item in list_endpoints() if item.payloads != "always"]
    seen, unmarked = set(), set()
    while waiting:
        for entry in set(filter(is_typeddict, list_types(waiting.pop()))) - seen:
            seen.add(entry)
            for field, kind in get_type_hints(entry, include_extras=True).items():
                waiting.append(kind)
                if field in TEXT_FIELDS and str in list_types(kind):
                    unmarked.add(entry.__name__)
    assert unmarked - set(" ".join(NOT_ABOUT_A_MESSAGE.values()).split()) == set()


def has_value(text: str) -> bool:
    """Whether a text has the value, also within Base64."""
    runs = [run[: len(run) // 4 * 4] for run in re.findall(r"[A-Za-z0-9+/]{16,}", text)]
    return VALUE.lower() in text.lower() or any(VALUE.encode() in base64.b64decode(run) for run in runs)


async def read(bus: TableBus, user: str, path: str, **query: Any) -> Any:
    return await (await bus.client.get(path, params=query, headers=bearer(user))).json()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("user", "is_whole"),
    [("otto", False), *(pytest.param(user, True, marks=pytest.mark.soak) for user in ("otto", "sid", "adam"))],
)
async def test_no_endpoint_and_no_page_has_the_text_of_any_error(tmp_path: Path, user: str, is_whole: bool) -> None:
    """The short form shows two items, and leaves out the forms of the pages."""
    async with open_careless_bus(tmp_path, ["M259"]) as bus:
        await post(bus, "/replays", "ada", name="again", kind="dead", all=True)
        await bus.harness.advance(5)
        held = await read(bus, "ada", "/held/held")
        rows = await bus.bus.store.query(message_queries.messages)
        ids = {*(group["example"] for group in held["groups"]), *(row.uid for row in rows if row.route != "targets")}
        values = {
            "id": sorted(ids), "kind": ["held"], "route": ["steps", "targets"], "target": list(TARGET_ERRORS),
            "name": ["again", "steps", "unavailable"], "scope": ["target"], "table": ["x"],
            "draft": ["x"], "body": [""],
        }  # fmt: skip
        if not is_whole:
            values |= {"id": [held["messages"][0]["id"], held["deliveries"][-1]["id"]], "target": ["valueerror"]}
            values |= {"route": ["targets"], "name": ["again"]}
        requests = [item for item in list_requests(bus, values) if not WITH_A_PROCESS.search(item[1])]
        requests = [item for item in requests if is_whole or item[0] == "GET" or "/ui/" not in item[1]]
        requests += [("GET", path, {"all": "1"}) for path in ("/ui/held/held/replay", "/held/held/preview")]
        requests += [("POST", "/held/quarantine/release", {"all": True})]
        leaks = {item[:2] for item in sorted(requests, key=rank) if has_value((await send(bus, user, item))[1])}
        with_right = [await read(bus, "ada", path) for path in ("/held/held", "/status", "/waiting", "/replays")]
    assert leaks == set()
    assert all(has_value(str(response)) for response in with_right)


@pytest.mark.slow
async def test_each_code_is_named_and_found_with_its_field_but_no_text_of_an_error(tmp_path: Path) -> None:
    async with open_careless_bus(tmp_path, MESSAGE_CODES) as bus:
        held = await read(bus, "vera", "/held/quarantine", route="steps", limit=1000)
        texts = (VALUE, VALUE[:6], "went astray", "M259", "body.name", "D440")
        found = {user: [(await read(bus, user, "/search", q=q))["found"] for q in texts] for user in ("vera", "ada")}
    reasons = {item["reason"] for item in held["messages"]}
    assert not has_value(str(held) + str(found["vera"]))
    assert {code for code in MESSAGE_CODES for text in reasons if text.endswith(f"({code})")} == set(MESSAGE_CODES)
    assert "Field body.name: division by zero (M257)" in reasons
    assert list(map(bool, found["vera"])) == [False, False, False, True, True, True]
    assert all(found["ada"])


async def test_the_name_of_a_group_cannot_be_computed_from_a_guess_of_its_reason(tmp_path: Path) -> None:
    """Whoever provokes the same error in a bus of their own gets another name."""
    names = []
    for folder in (tmp_path / "shop", tmp_path / "own"):
        folder.mkdir()
        async with open_careless_bus(folder, []) as bus:
            (group,) = (await read(bus, "otto", "/held/dead", route="targets", target="rejected"))["groups"]
            names.append(group["group"])
    assert names[0] != names[1]


@pytest.mark.slow
async def test_a_group_is_selected_by_its_name_and_not_by_a_guess_of_its_reason(tmp_path: Path) -> None:
    stored = f"targets/rejected/permanent D440 {VALUE}.json went astray"
    async with open_careless_bus(tmp_path, []) as bus:
        (group,) = (await read(bus, "otto", "/held/dead", route="targets", target="rejected"))["groups"]
        assert (await read(bus, "otto", "/held/dead", group=stored))["code"] == "C403"
        assert (await read(bus, "paula", "/held/dead", group=stored))["groups"][0]["group"] == group["group"]
        _, response = await post(bus, "/held/dead/discard", "otto", group=group["group"], reason="a test")
    assert (group["title"], response["discarded"]) == ("The target refuses the message (D440)", 3)


async def test_the_status_names_the_code_of_a_part_and_keeps_the_words_of_the_bus_and_of_an_operator(tmp_path: Path):
    async with open_careless_bus(tmp_path, []) as bus:
        await post(bus, "/pause", "otto", scope="target", name="rejected", reason='for "stocktaking"')
        bus.bus.services.health("backup", "degraded", 'the folder "copies" is full')
        status = await read(bus, "vera", "/status")
    problems = {item["component"]: item["reason"] for item in status["problems"]}
    targets = {item["name"]: item for item in status["targets"]}
    assert problems["route.steps"] == "the file cannot be read (D501)"
    assert problems["backup"] == 'the folder "copies" is full'
    assert targets["unavailable"]["failing"] == "the target has an error at the moment (D410)"
    assert targets["rejected"]["halt"]["why"] == 'paused: for "stocktaking"'


def test_the_impact_of_a_change_names_a_failure_only_by_its_code() -> None:
    failed = Destination(state="quarantined", code="M259", why=f"M259 {VALUE}")
    difference = _moved("fails", failed, Destination("erp"))
    group = {"what": difference.what, "effect": difference.effect, "trouble": difference.trouble}
    (shown,) = hide_in_impact({"groups": [group]})["groups"]
    assert not has_value(str(shown))
    assert shown["effect"] == "be held (M259 a string with another form) instead of going to erp"
