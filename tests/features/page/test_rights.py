"""Every endpoint and page refuses the roles below its own, and gives payloads only to those with the right."""

import asyncio
import base64
import json
import re
from collections.abc import AsyncIterator, Iterator
from datetime import UTC
from itertools import product
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from esb_plugins.formats.hl7.sender import History, Sender, SenderOptions
from support.mllp_peers import ack, message
from support.page_bus import PageBus, open_page_bus
from support.ports import free_port
from support.users import USERS, bearer, sign_in, user_section

from esb import Reply
from esb.admin.access.payload_audit import describe_view
from esb.admin.access.rights import ROLES, Principal
from esb.admin.api.http_api import Site
from esb.admin.endpoints import Endpoint, list_endpoints
from esb.errors import DeliveryError, Rejected, StoreError, Unavailable
from esb.features.page.live import LivePages
from esb.features.page.page_part import list_pages
from esb.redaction import hide_quoted

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 2
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { check = "order@1" }, { set = { "body.copy" = "body.text" } }]
keys = { order = "{body.id}" }
bad = "quarantine"
cases = [{ name = "known", when = 'body.text != "" && body.known', to = ["erp"] }]
"""
CONTRACT = json.dumps({"properties": {"qty": {"type": "integer"}}})
MARK = "Zaunkoenig"
"""Stands in every body, header and answer."""
ADMIN_ONLY = {
    "/backup", "/drain", "/apply", "/approve", "/reload", "/rollback", "/replan", "/canary/start", "/canary/undo",
    "/canary/promote", "/canary/write", "/nodes/forget", "/nodes/change",
}  # fmt: skip
USER_OF_ROLE = {"editor": "edda", "viewer": "vera", "operator": "otto"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def bus(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[PageBus]:
    """One message each is delivered, dead, waiting, parked and in quarantine."""
    config, files = (
        CONFIG + USERS + user_section("adam", "admin") + user_section("edda", "editor"),
        {"contracts/order@1.json": CONTRACT},
    )
    async with open_page_bus(tmp_path_factory.mktemp("rights"), config, files) as opened:
        answer = MARK.encode()
        opened.harness.targets["erp"].answer(
            Reply(status=200, body=answer), Rejected("refused", evidence=answer), Unavailable("busy", evidence=answer)
        )
        for number, fields in enumerate([{}, {}, {}, {"known": False}, {"qty": MARK}]):
            body = json.dumps({"id": f"order-{number}", "text": MARK, "known": True, **fields})
            await opened.harness.send("orders", body, headers={"x-note": MARK})
            await opened.harness.settled()
        yield opened


async def read(bus: PageBus, user: str, path: str) -> Any:
    return await (await bus.client.get(path, headers=bearer(user))).json()


def fill(path: str, ids: list[str]) -> Iterator[str]:
    """The path with each value of its placeholders."""
    names = re.findall(r"\{(\w+)[^}]*\}", path)
    values = {"id": ids, "kind": ["dead", "quarantine", "parked"], "name": ["erp", "orders"]}
    for chosen in product(*(values.get(name, ["release"]) for name in names)):
        yield re.sub(r"\{[^}]*\}", "{}", path).format(*chosen)


async def list_ids(bus: PageBus) -> list[str]:
    return [item["id"] for item in (await read(bus, "vera", "/messages"))["messages"]]


async def list_views(bus: PageBus, actor: str) -> list[str]:
    actions = (await read(bus, "vera", "/actions?limit=1000"))["actions"]
    return [item["object"] for item in actions if (item["what"], item["actor"]) == ("view payloads", actor)]


@pytest.mark.slow
async def test_nothing_but_the_form_and_static_files_is_open_without_signing_in(bus: PageBus) -> None:
    routes = [(route.method, route.resource.canonical) for route in bus.client.app.router.routes()]
    assert len(routes) > len(list_endpoints()) + len(list_pages())
    for method, path in routes:
        if path not in ("/login", "/logout", "/static/{name}"):
            response = await bus.client.request(method, next(fill(path, ["x"])), allow_redirects=False)
            assert response.status == 401, path
    assert (await bus.client.get("/worker/users", headers=bearer("ada"))).status == 404


@pytest.mark.slow
async def test_every_endpoint_refuses_the_roles_below_its_own(bus: PageBus) -> None:
    assert {item.path for item in list_endpoints() if item.needed_role == "admin"} >= ADMIN_ONLY
    for endpoint in list_endpoints():
        for role in ROLES[: ROLES.index(endpoint.needed_role)]:
            path, headers = next(fill(endpoint.path, ["x"])), bearer(USER_OF_ROLE[role])
            response = await bus.client.request(endpoint.method, path, json={}, headers=headers)
            assert (response.status, (await response.json())["code"]) == (403, "C403"), (role, path)


async def test_the_position_of_a_source_is_a_payload(tmp_path: Path) -> None:
    source = f'{{ poll = "GET http://127.0.0.1:{free_port()}/?n={{state.n}}", every = "1h", state = {{ n = "item.n" }}, start = {{ n = "{MARK}" }} }}'
    async with open_page_bus(
        tmp_path, CONFIG.replace('{ memory = "orders" }', source) + USERS, {"contracts/order@1.json": CONTRACT}
    ) as own:
        shown, withheld = await read(own, "ada", "/sources"), await read(own, "vera", "/sources")
        assert "/sources" in await list_views(own, "ada")
    assert (MARK in str(shown), MARK in str(withheld), len(withheld["sources"])) == (True, False, 1)


@pytest.mark.slow
async def test_every_form_needs_the_token_and_a_viewer_changes_nothing(bus: PageBus) -> None:
    async def list_changes() -> list[Any]:
        actions = (await read(bus, "vera", "/actions?limit=1000"))["actions"]
        return [item for item in actions if not item["what"].startswith(("refused ", "sign in"))]

    ids, before = await list_ids(bus), await list_changes()
    token = await sign_in(bus.client, "", "vera")
    form = {"csrf": token, "reason": "try", "all": "1", "route": "orders", "target": "erp", "id": ids[0]}
    try:
        for page in list_pages():
            for path in fill(page.path, ids[:1]) if page.method == "POST" else ():
                assert (await bus.client.post(path, data={**form, "csrf": ""})).status == 403, path
                assert (await bus.client.post(path, data=form, allow_redirects=False)).status < 500, path
    finally:
        bus.client.session.cookie_jar.clear()
    assert await list_changes() == before


@pytest.mark.slow
async def test_no_endpoint_and_no_page_gives_payloads_without_the_right_or_without_a_record(bus: PageBus) -> None:
    ids = await list_ids(bus)
    showing = set()
    for item in (*list_endpoints(), *list_pages()):
        takes = {parameter.name for parameter in getattr(item, "parameters", ())}
        query = [(name, "1") for name in ("body", "answers", "steps") if name in takes]
        for path in fill(item.path, ids) if item.method == "GET" and not item.path.endswith("/plan") else ():
            response = await bus.client.get(path, params=query, headers=bearer("adam"))
            text = await response.text()
            assert response.status != 500, path
            assert MARK not in text, path
            assert base64.b64encode(MARK.encode()).decode()[:12] not in text, path
            if item in list_endpoints():
                text = await (await bus.client.get(path, params=query, headers=bearer("ada"))).text()
                if MARK in re.sub(r"; it is \\\"\w+", "", text):  # a reason quotes one value, and is no view
                    showing.add(path)
    views = {view.split()[0] for view in await list_views(bus, "ada")}
    assert (
        {f"/messages/{ids[0]}", f"/trace/{ids[0]}", "/held/dead", "/held/parked/show", "/waiting"} <= showing <= views
    )
    assert not await list_views(bus, "adam")


async def test_a_user_without_the_right_still_sees_what_happened(bus: PageBus) -> None:
    (letter,) = (await read(bus, "vera", "/held/quarantine/show"))["letters"]
    assert letter["reason"] == "Field body.qty: breaks its contract (JSON Schema) (M231)"
    assert letter["original"]["withheld"]
    (journey,) = (await read(bus, "vera", "/trace/order-1"))["journeys"]
    assert journey["deliveries"][0]["state"] == "dead"
    assert not (await read(bus, "vera", f"/search?q={MARK}"))["found"]
    assert (await read(bus, "vera", f"/messages/{letter['id']}?unmask=why"))["code"] == "C403"
    assert (await read(bus, "paula", f"/messages/{letter['id']}?unmask=why"))["code"] == "C710"


async def test_a_view_of_the_log_is_recorded_without_its_lines() -> None:
    (endpoint,) = (item for item in list_endpoints() if item.path == "/log")
    assert describe_view(endpoint, {}, {"log": [{"id": "esb 000000000001"}]}) == "/log"


async def test_a_view_is_recorded_once_and_is_refused_when_it_cannot_be(
    bus: PageBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*arguments: Any) -> None:
        raise StoreError("the disk is full")

    path = f"/messages/{(await list_ids(bus))[0]}"
    with monkeypatch.context() as patch:
        patch.setattr("esb.admin.control_bus.ControlBus.record_action", fail)
        assert (await read(bus, "paula", f"{path}?body=1"))["status"] == 503
    for address in (path, f"{path}?body=1", "/summary"):
        await read(bus, "paula", address)
    assert await list_views(bus, "paula") == [path]
    await read(bus, "paula", "/held/dead")
    assert len(await list_views(bus, "paula")) == 2, "the reason of the dead letter has the words of its target"


@pytest.mark.slow
async def test_a_plan_shows_how_messages_would_change_only_with_the_right(bus: PageBus) -> None:
    file = bus.harness.bus.config.file
    running = file.read_text()
    file.write_text(running.replace('"body.copy" = "body.text"', '"body.copy" = "body.id"'))
    try:
        shown, withheld = await asyncio.gather(read(bus, "ada", "/plan"), read(bus, "adam", "/plan"))
    finally:
        file.write_text(running)
    assert MARK in json.dumps(shown["impact"])
    assert MARK not in json.dumps(withheld)
    assert withheld["impact"]["counts"] == shown["impact"]["counts"]
    assert "/plan" in await list_views(bus, "ada")


async def test_live_pages_do_not_share_reasons_between_users_with_different_rights() -> None:
    async def call(caller: Principal, endpoint: Endpoint, fields: Any) -> tuple[int, Any]:
        return 200, caller.sees_payloads

    live = LivePages(Site(name="plant", call=call, now=float, zone=lambda: UTC))
    status = next(item for item in list_endpoints() if item.path == "/status")
    for right in (True, False):
        assert await live._call_once(Principal(role="viewer", sees_payloads=right), status, {}) == (200, right)


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("body.total: is more than 100; it is 101", "body.total: is more than 100; it is ***"),
        ('"say "hi" now" is not a number', "*** is not a number"),
        ("the target's column has 'O'Brien' twice", "the target's column has *** twice"),
        ('cut at "Hub', "cut at ***"),
        ("Key (name)=(Huber) already exists", "Key (name)=*** already exists"),
    ],
)
async def test_a_reason_loses_the_values_that_it_quotes(reason: str, shown: str) -> None:
    assert hide_quoted(reason) == shown


@pytest.mark.slow
async def test_no_endpoint_and_no_page_gives_the_text_of_an_hl7_answer_without_the_right(tmp_path: Path) -> None:
    def error_of(answer: bytes) -> Exception:
        with pytest.raises(DeliveryError, match=MARK) as raised:
            Sender(message(), "d", SenderOptions(address="lab:1")).read(answer, History(print))
        return raised.value

    answers = [ack("AE", f'1|{MARK}\'s "id" {MARK}')[1:-2], ack("AR", f"1|{MARK} is locked")[1:-2], MARK.encode()]
    answers.append(ack("AE", f"1|{MARK} {'long ' * 80}")[1:-2])
    config = CONFIG.partition("do = ")[0] + 'to = ["erp"]\n' + USERS + user_section("adam", "admin")
    async with open_page_bus(tmp_path, config, {}) as own:
        own.harness.targets["erp"].answer(*map(error_of, answers))
        for number in range(len(answers)):
            await own.harness.send("orders", str(number))
            await own.harness.settled()
        own.harness.bus.services.health("target.erp", "degraded", f"late refusal: {error_of(answers[0])}")
        ids = await list_ids(own)
        for item in (*list_endpoints(), *list_pages()):
            for path in fill(item.path, ids) if item.method == "GET" and not item.path.endswith("/plan") else ():
                text = await (await own.client.get(path, headers=bearer("adam"))).text()
                assert MARK not in text, (path, text[max(0, text.find(MARK) - 150) :][:200])
        assert MARK in str(await read(own, "ada", "/held/dead"))
