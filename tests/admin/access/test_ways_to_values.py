"""Every way to a value passes the same rights. The requests are made from the routes of the application, so that a new
endpoint or page is tried too; the hidden values are in `test_marked_values.py`."""

import json
import logging
import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest
from support.admin_requests import WITH_A_PROCESS, encode, list_requests, post, prepare_values, rank, send
from support.marked_bus import marks_in
from support.rights_bus import CLEAR, MISSING, PAYLOAD, PAYLOADS, PROTECTED, ROW, SECRET, TABLES, USERS, rights_bus
from support.table_bus import TableBus, open_table_bus
from support.users import user_section

from esb.admin.access import payload_audit
from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.admin.held.addresses import describe_address
from esb.admin.messages.message_view import show_message
from esb.message.ids import UID_PATTERN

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
                if marks & allowed & PAYLOADS - TABLES and len(await read_views(bus, user)) == views:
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
        own, whole = [await bus.get("/review", user, draft=draft["id"]) for user in ("edda", "vito")]
        views = await read_views(bus, "edda")
    assert missing["cells"] == {"code": MISSING}
    assert [len(review["effects"][0]["messages"]) for review in (own, whole)] == [5, 7]
    assert PAYLOAD not in str(own)
    assert views[0] == ("view keys", f"/tables/missing table plants.csv {missing['examples'][0]['id']}")
    assert views[1][1].startswith(f"/tables/review draft {draft['id']} {own['effects'][0]['messages'][0]['id']}")


async def read_json(bus: TableBus, user: str, path: str, **fields: str) -> Any:
    status, text = await send(bus, user, ("GET", path, fields))
    assert status == 200, text
    return json.loads(text)


@pytest.mark.slow
async def test_a_protected_key_is_in_no_page_or_log_of_a_viewer_and_only_its_whole_value_finds_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
):
    caplog.set_level(logging.INFO, "esb")
    async with rights_bus(tmp_path) as (bus, token):
        visits = (await read_json(bus, "vera", "/messages", route="visits"))["messages"]
        await bus.change("insured.csv", key=PROTECTED, to="lab archive")
        dead = bus.harness.targets["archive"].received[0].id
        values = await prepare_values(bus, token) | {
            "id": [*(item["id"] for item in visits[:2]), dead], "ids": [[dead]], "kind": ["held"], "name": ["visits"],
            "route": ["visits"], "target": ["clinic", "archive"], "table": ["insured.csv"],
        }  # fmt: skip
        reads = [item for item in list_requests(bus, values) if item[0] == "GET" and not WITH_A_PROCESS.search(item[1])]
        reads += [("GET", path, {"q": "V-1"}) for path in ("/search", "/ui/search", "/ui/timeline")]
        leaks = [request for request in reads if PROTECTED in (await send(bus, "vera", request))[1]]
        texts = (PROTECTED, f"insured={PROTECTED}", PROTECTED[:-1])
        *whole, begun = [(await read_json(bus, "vera", "/search", q=text))["found"] for text in texts]
        by_once = (await read_json(bus, "vito", "/search", q=f"once={PROTECTED}/V-1"))["found"]
        by_key = (await read_json(bus, "vera", "/messages", key=PROTECTED))["messages"]
        [held] = (await read_json(bus, "vito", "/held/held/show", ids=dead))["letters"]
        [preview] = (await read_json(bus, "vito", "/held/dead/preview", ids=dead))["deliveries"]
        planned = {name: PROTECTED if "insured" in name else text for name, text in held["values"].items()}
        printed = describe_address(bus.bus.services, "archive", planned, Redactor(bus.bus.config))
        explained = await read_json(bus, "vito", f"/explain/{visits[-1]['id']}")
        behind = await read_json(bus, "vito", "/waiting", target="clinic")
        control = create_control_bus(bus.bus)
        unmasked = await show_message(control, {"id": visits[-1]["id"], "unmask": "a complaint", "actor": "ada"})
    assert [path for _, path, _ in leaks] == []
    for shown in (caplog.text, whole, by_once, behind, explained, held["reason"], held["values"]):
        assert PROTECTED not in str(shown), shown
    for address in (held["address"], preview["address"]):
        assert re.fullmatch(r"name = hidden:[0-9a-f]{8}-[\w-]+\.json", *address)
    assert re.fullmatch(r"name = hidden:[0-9a-f]{8}-\*\*\*\.json", *printed)  # this redactor has read no message
    assert explained["key"].startswith("hidden:")
    assert "cannot reach POST http://127.0.0.1:1/hidden:" in str(behind)
    assert re.fullmatch(r"hidden:[0-9a-f]{8}", visits[-1]["keys"]["insured"])
    assert visits[-1]["keys"]["visit"] == "V-1", "only the last name of its path is the same"
    assert (by_key, list(map(len, whole)), len(by_once), begun) == (visits, [len(visits)] * 2, 1, [])
    assert unmasked["keys"]["insured"] == PROTECTED


ROUTED = """esb = 2
[bus]
admin = "127.0.0.1:1"
[defaults]
owner = "ops"
safe_to_repeat = true
[target.erp]
memory = "erp"
[map.share]
share = "100 / body.n"
[route.orders]
from = [{ memory = "orders" }, { route = true }]
do = [{ read = "json" }]
cases = CASES
[route.lists]
from = { memory = "lists" }
do = [{ read = "json" }, { split = "body" }, { write = "json" }]
to = ["route:orders"]
""" + "".join([user_section("vera", "viewer"), user_section("vito", "viewer", True), user_section("adam", "admin")])
CUSTOMERS = ("Qzfirst7", "Qzsecond7")
TABLE = {"lookups/customers.csv": b"key,to,map\nQzfirst7,erp,share\nother,erp,\nQzsecond7,erp,share\n"}
TO_ERP = 'do = [{ map = "share" }], to = ["erp"]'


def write_cases(case: str) -> str:
    return "[" + ", ".join(f'{{ name = "{name}", {case.replace("NAME", name)} }}' for name in CUSTOMERS) + "]"


CASES = {
    "on": '{ table = "customers.csv", on = "body.customer" }',
    "when": '{ table = "customers.csv", when = { key = "body.customer" } }',
    "written": write_cases(f"""when = 'body.customer == "NAME"', {TO_ERP}"""),
    "failing": write_cases("""when = 'body.customer == "NAME" && 1 / body.n > 0', park = "blocked" """),
}
"""Each treats both customers alike."""


def open_routed_bus(folder: Path, kind: str) -> AbstractAsyncContextManager[TableBus]:
    config = ROUTED.replace("CASES", CASES[kind]).replace('"erp"\n', '"erp"\ndo = [{ write = "json" }]\n', 1)
    return open_table_bus(folder, config, TABLE)


async def read_about(bus: TableBus, user: str, uid: str) -> dict[str, str]:
    """Each response about one message, without its IDs, times and sizes."""
    values = {"id": [uid], "kind": ["held"]}
    reads = [item for item in list_requests(bus, defaultdict(lambda: ["x"], values)) if uid in item[1]]
    reads += [("GET", path, {"q": uid, "ids": uid}) for path in ("/ui/timeline", "/held/held/show", "/ui/search")]
    reads += [("GET", "/search", {"q": uid})]
    texts = {
        request[1].replace(uid, "ID"): (await send(bus, user, request))[1] for request in reads if request[0] == "GET"
    }
    return {path: VARYING.sub("", text) for path, text in texts.items()}


VARYING = re.compile(
    r"""[0-9a-f-]{8,}|\d+:\d\d[:.\d]*|"size": ?\d+|\d+ (?:B|bytes|s|ms)\b|"position": ?"[^"]*"|value="[^"]*\""""
)


@pytest.mark.slow
@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("kind", CASES)
async def test_a_viewer_cannot_tell_two_messages_apart_that_differ_only_in_their_case(tmp_path: Path, kind: str):
    async with open_routed_bus(tmp_path, kind) as bus:
        for n in (1, 0):  # the second fails within the case
            uids = []
            for customer in CUSTOMERS:
                await bus.harness.send("orders", json.dumps({"customer": customer, "n": n}))
                await bus.harness.settled()
                uids.append((await read_json(bus, "vera", "/messages"))["messages"][0]["id"])
            first, second = [await read_about(bus, "vera", uid) for uid in uids]
            for path, text in first.items():
                assert (text, marks_in(text, MARK)) == (second[path], set()), path
            assert ("a row of customers.csv" in first["/ui/messages/ID"]) == (kind in ("on", "when"))
        assert CUSTOMERS[1] in (await read_about(bus, "vito", uids[1]))["/explain/ID"]
        for path in ("/messages", "/held/held", "/ui/held/held", "/ui/messages", "/report", "/status", "/metrics"):
            assert marks_in((await send(bus, "vera", ("GET", path, {})))[1], MARK) == set(), path


@pytest.mark.slow
async def test_only_a_user_with_payloads_or_in_charge_of_a_table_learns_which_rows_and_messages_have_met(
    tmp_path: Path,
):
    async with rights_bus(tmp_path) as (bus, _):
        draft = await bus.draft("plants.csv", code="B", plant="Bern")
        shown = {}
        for user in ("vera", "otto", "vito", "edda"):
            row = (await bus.get("/rows", user, table="plants.csv"))["rows"][0]
            review = await bus.get("/review", user, draft=draft["id"])
            shown[user] = (
                row["used"],
                bool(row["last"]),
                bool(UID_PATTERN.search(str([review["effects"], review["impact"]]))),
            )
        change = (await bus.act("/approve", (await bus.act("/apply", draft))["draft"], "abe"))["change"]
        for user in shown:
            lists = [
                await bus.get(path, user, table="plants.csv", change=change) for path in ("/affected", "/process-again")
            ]
            shown[user] += (bool(lists[0]["examples"]), bool(lists[1]["findings"]))
    assert shown["vera"] == shown["otto"] == (None, False, False, False, False)
    assert shown["vito"] == shown["edda"] == (7, True, True, True, True)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["on", "when"])
async def test_a_field_that_is_hidden_later_is_hidden_in_the_cases_of_older_messages(tmp_path: Path, kind: str):
    async with open_routed_bus(tmp_path, kind) as bus:
        await bus.harness.send("lists", json.dumps([{"customer": CUSTOMERS[1], "n": n} for n in (1, 0)]))
        await bus.harness.settled()
    file = tmp_path / "routes.toml"
    file.write_text(file.read_text().replace("[bus]", '[bus]\nhide = ["customer"]'))
    async with open_table_bus(tmp_path) as bus:
        uids = [item["id"] for item in (await read_json(bus, "vito", "/messages"))["messages"]]
        shown = [await read_about(bus, "vito", uid) for uid in uids]
    assert [path for texts in shown for path, text in texts.items() if marks_in(text, MARK)] == []
    assert any('"row 3"' in texts["/messages/ID"] and '"row 3"' in texts["/explain/ID"] for texts in shown)
