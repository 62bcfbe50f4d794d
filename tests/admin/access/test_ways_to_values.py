"""Every way to a value passes the same rights. The requests are made from the routes of the application, so that a new
endpoint or page is tried too; the hidden values are in `test_marked_values.py`."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import pytest
from support.admin_requests import WITH_A_PROCESS, encode, list_requests, post, prepare_values, rank, send
from support.marked_bus import marks_in
from support.rights_bus import CLEAR, MISSING, PAYLOAD, PAYLOADS, ROW, SECRET, USERS, rights_bus
from support.table_bus import TableBus

from esb.admin.access import payload_audit
from esb.admin.endpoints import list_endpoints

MARK = re.compile(r"Qz[a-z]+7")


async def read_views(bus: TableBus, user: str) -> list[tuple[str, str]]:
    query = "SELECT what, object FROM action WHERE actor = ? AND what LIKE 'view %'"
    return await bus.bus.store.read(lambda db: [tuple(row) for row in db.execute(query, (user,))])


def choose_users(at: int, path: str, is_whole: bool) -> Sequence[str]:
    """The short form gives an endpoint to the strongest user who lacks each right, and a page to one user in turn."""
    if is_whole:
        return list(USERS)
    if WITH_A_PROCESS.search(path):
        return ["adam"]
    if path.startswith("/ui/"):
        return [list(USERS)[at % len(USERS)]]
    role = next((item.needed_role for item in list_endpoints() if item.path == path), "viewer")
    return {"editor": ["edda", "abe", "otto", "adam"], "admin": ["sid", "adam"]}.get(role, ["otto", "paula", "sid"])


@pytest.mark.parametrize(
    "is_whole", [pytest.param(False, marks=pytest.mark.slow), pytest.param(True, marks=pytest.mark.soak)]
)
@pytest.mark.slow
async def test_no_endpoint_or_page_shows_a_value_without_its_right_or_without_a_record(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_whole: bool
) -> None:
    monkeypatch.setattr(payload_audit, "REPEAT_S", 0.0)
    seen, faults = defaultdict(set), defaultdict(set)
    async with rights_bus(tmp_path) as (bus, token):
        requests = sorted(list_requests(bus, await prepare_values(bus, token)), key=rank)
        for at, request in enumerate(requests):
            for user in choose_users(at, request[1], is_whole):
                allowed = USERS[user][1]
                views = len(await read_views(bus, user)) if allowed & PAYLOADS else 0
                _, text = await send(bus, user, request)
                marks = marks_in(text, MARK)
                seen[user] |= marks
                for mark in marks - allowed:
                    faults[request[0], request[1], mark].add(user)
                if marks & allowed & PAYLOADS and len(await read_views(bus, user)) == views:
                    faults[request[0], request[1], "no record"].add(user)
    assert not faults, dict(faults)
    for user in ("edda", "paula", "sid", "adam"):
        assert seen[user] == USERS[user][1], f"the requests of {user} do not reach each value"


@pytest.mark.slow
async def test_the_playground_uses_a_key_only_with_the_right_to_see_payloads_and_records_each_result(tmp_path: Path):
    async with rights_bus(tmp_path) as (bus, token):
        for route, who in (("back", token), ("side", token), ("out", CLEAR), ("signs", "x")):
            for user in ("otto", "rita", "sid", "adam"):
                status, refusal = await post(bus, "/playground", user, route=route, body=encode(who=who))
                assert (status, "right to see the payloads" in refusal["title"]) == (403, True), (route, user)
        refusal = await post(bus, "/inject", "otto", route="back", body=encode(who=token, n=1))
        assert (refusal[0], CLEAR in str(refusal)) == (422, False), refusal
        for _ in range(2):
            assert CLEAR in str(await post(bus, "/playground", "paula", route="back", body=encode(who=token)))
        assert await read_views(bus, "paula") == [("view payloads", "/playground route back secret:field-key")] * 2


@pytest.mark.slow
async def test_the_playground_shows_rows_only_of_tables_that_the_person_may_read(tmp_path: Path):
    body = encode(patient="ann", code="B", no=1)
    async with rights_bus(tmp_path) as (bus, _):
        for route, table in (("wards", "wards.csv"), ("terms", "terms.csv"), ("cases", "partners.csv")):
            await bus.get("/rows", "paula", 403, table=table)
            status, refusal = await post(bus, "/playground", "paula", route=route, body=body)
            assert (status, table in refusal["title"]) == (403, True)
        assert ROW in str(await post(bus, "/playground", "adam", route="wards", body=body))
        assert "Bonn" in str(await post(bus, "/playground", "otto", route="orders", body=body))
        assert await read_views(bus, "otto") == await read_views(bus, "adam") == []


@pytest.mark.slow
async def test_the_name_of_a_secret_in_a_cell_or_a_message_stays_these_letters(tmp_path: Path):
    async with rights_bus(tmp_path) as (bus, _):
        message = {"no": 1, "code": "S", "note": "{secret:hmac_shop} secret:hmac_shop"}
        _, shown = await post(bus, "/playground", "ada", route="orders", body=encode(**message))
        await bus.harness.send("orders", json.dumps(message))
        await bus.harness.settled()
        sent = bus.harness.targets["shop"].received[-1]
    assert (shown["protected"], SECRET in str(shown)) == ([], False)
    assert b'"plant":"{secret:hmac_shop}"' in sent.body
    assert SECRET.encode() not in sent.body
    assert all(SECRET not in value.partition("?")[0] for value in sent.values.values())


@pytest.mark.slow
async def test_an_editor_without_payloads_sees_missing_values_and_five_keys_and_each_view_is_recorded(tmp_path: Path):
    async with rights_bus(tmp_path) as (bus, _):
        [missing] = (await bus.get("/missing", table="plants.csv"))["missing"]
        assert (await bus.get("/missing", "abe", table="plants.csv"))["missing"] == [], "an approver adds no row"
        draft = await bus.draft("plants.csv", code="B", plant="Bern")
        own, whole = [await bus.get("/review", user, draft=draft["id"]) for user in ("edda", "vera")]
        views = await read_views(bus, "edda")
    assert missing["cells"] == {"code": MISSING}
    assert [len(review["effects"][0]["messages"]) for review in (own, whole)] == [5, 7]
    assert PAYLOAD not in str(own)
    assert views[0] == ("view keys", f"/tables/missing table plants.csv {missing['examples'][0]['id']}")
    assert views[1][1].startswith(f"/tables/review draft {draft['id']} {own['effects'][0]['messages'][0]['id']}")
