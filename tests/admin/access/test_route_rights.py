"""Rights by route: every endpoint and page is tried with and without each right, on an own and on another route."""

import base64
import json
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args
from unittest.mock import patch

import lxml.html
import pytest
from msgspec.structs import replace
from support.merging import merged
from support.page_bus import PageBus, open_page_bus
from support.users import SECTIONS, bearer, limited_user, sign_in

from esb import Reply
from esb.admin.access.rights import Principal, with_grants
from esb.admin.api.members import Members
from esb.admin.api.merge_responses import merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.api.problem_responses import error_response
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import Endpoint, find_endpoint, list_endpoints, scopes
from esb.admin.messages.message_trace import SEE_TRACE
from esb.admin.request_parsing import WITHHELD, Forbidden
from esb.admin.store.config_history import requested_plan
from esb.config.loader import load
from esb.config.specs.access import Right, UserSpec
from esb.errors import ConfigError, Rejected
from esb.features.replay.scopes import SEE_REPLAY
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

RIGHTS = get_args(Right)
ROUTE = """
[target.{0}-erp]
memory = "{0}-erp"
[route.{0}]
from = {{ memory = "{0}" }}
do = [{{ read = "json" }}]
keys = {{ order = "{{body.id}}" }}
bad = "quarantine"
cases = [{{ name = "kept", when = "body.kept", to = ["archive"] }}, {{ name = "rest", otherwise = true, to = ["{0}-erp"] }}]
"""
CONFIG = (
    'esb = 2\n[defaults]\nowner = "IT"\n[target.archive]\nmemory = "archive"\n'
    + ROUTE.format("shop")
    + ROUTE.format("payroll")
    + '[alert.payroll-late]\nroutes = ["payroll"]\nage = "1d"\n'
    + SECTIONS["ada"]
    + "".join(limited_user(right, f'"sho*" = ["{right}"]') for right in RIGHTS)
    + limited_user("all", f"shop = {json.dumps(RIGHTS)}")
    + limited_user("mixed", 'shop = ["payloads"], payroll = ["see"]')
    + limited_user("reader", 'shop = ["payloads"]', role="viewer")
    + limited_user("helper", f"shop = {json.dumps(RIGHTS)}", role="viewer")
)
OWN, OTHER = "Zaunkoenig", "Rotkehlchen"
"""They stand in the bodies, answers and reasons of the routes shop and payroll."""


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    """Each route has a delivered, a dead and a quarantined message, and one that waits for the shared target."""
    async with open_page_bus(tmp_path, CONFIG) as opened:
        opened.harness.targets["archive"].answer("down for 1h")
        for route, mark in (("shop", OWN), ("payroll", OTHER)):
            refusal = Rejected(f"no customer '{mark}'", evidence=mark.encode())
            opened.harness.targets[f"{route}-erp"].answer(Reply(status=200, body=mark.encode()), refusal)
            bodies = [json.dumps({"id": f"{route}-{n}", "text": mark, "kept": n == 2}) for n in range(3)]
            for body in (*bodies, f"{{{mark}"):
                await opened.harness.send(route, body)
                await opened.harness.settled()
        yield opened


async def call(bus: PageBus, user: str, path: str, **body: Any) -> tuple[int, Any]:
    """A POST when there is a body."""
    response = await bus.client.request("POST" if body else "GET", path, json=body or None, headers=bearer(user))
    return response.status, await response.json()


async def ids_of(bus: PageBus, route: str) -> list[str]:
    """The delivered, the dead, the waiting and the quarantined one."""
    return [item["id"] for item in (await call(bus, "ada", f"/messages?route={route}"))[1]["messages"]][::-1]


async def ask(bus: PageBus, user: str, endpoint: Endpoint, values: dict[str, Any]) -> tuple[int, str]:
    """Calls an endpoint with those of the values that it has parameters for."""

    def select(place: str) -> dict[str, Any]:
        return {p.name: values[p.name] for p in endpoint.parameters if p.place == place and p.name in values}

    path = endpoint.path.format_map({name: values.get(name, "x") for name in (p.name for p in endpoint.parameters)})
    body = select("body") if endpoint.method == "POST" else None
    response = await bus.client.request(endpoint.method, path, params=select("query"), json=body, headers=bearer(user))
    return response.status, await response.text()


def aim_at(endpoint: Endpoint, route: str, uid: str) -> dict[str, Any]:
    """Parameters that name a route, its target and its dead message."""
    values = {
        "route": route, "target": f"{route}-erp", "id": uid, "ids": [uid], "kind": "dead", "scope": "route",
        "name": f"{route}-erp" if endpoint.path == "/config/target" else route, "reason": "test", "rule": "r",
        "text": "{}", "base": "0", "dry": True, "plan": "0" * 12, "key": "k.k",
    }  # fmt: skip
    return values | ({"body": base64.b64encode(b"{}").decode()} if endpoint.method == "POST" else {"body": "1"})


def list_unaimed(endpoint: Endpoint) -> Iterator[dict[str, Any]]:
    """Parameters that select everything, or the shared target."""
    for kind in ("dead", "quarantine"):
        yield {"kind": kind, "answers": "1", "body": "1"}
    yield {"kind": "dead", "q": "payroll"}
    yield {"kind": "dead", "scope": "target", "name": "archive", "target": "archive", "id": "payroll-1"}


@pytest.mark.slow
async def test_an_endpoint_needs_its_right_and_one_without_a_scope_is_refused(bus: PageBus) -> None:
    uid = (await ids_of(bus, "shop"))[1]
    for endpoint in list_endpoints():
        if endpoint.needed_role == "editor":  # tables and forms name their users
            continue
        for right in (*RIGHTS, "all"):
            rights = endpoint.scope.rights if endpoint.scope else ()
            has_right = bool(rights) and (right == "all" or right in rights or "see" in rights)
            is_allowed = has_right and (endpoint.payloads != "always" or right == "all")
            status, text = await ask(bus, right, endpoint, aim_at(endpoint, "shop", uid))
            assert (status != 403, status < 500) == (is_allowed, True), (right, endpoint.path, text)
    assert (await bus.client.get("/metrics", headers=bearer("all"))).status == 403


@pytest.mark.slow
async def test_no_endpoint_shows_or_changes_another_route(bus: PageBus) -> None:
    assert (await call(bus, "ada", "/replays", name="payroll", kind="delivered", all=True, route="payroll"))[0] == 200
    await bus.harness.advance(60)
    others, before = await ids_of(bus, "payroll"), await call(bus, "ada", "/messages?route=payroll")
    for endpoint in (item for item in list_endpoints() if item.needed_role != "editor"):
        status, text = await ask(bus, "all", endpoint, aim_at(endpoint, "payroll", others[1]))
        named = {item.name for item in endpoint.parameters} & {"route", "target", "id", "name"}
        assert status == 403 or not named, (endpoint.path, text)
        for values in list_unaimed(endpoint):
            status, text = await ask(bus, "all", endpoint, values) if endpoint.method == "GET" else (200, "")
            leaked = [word for word in (OTHER, *others, *(["payroll"] if status == 200 else [])) if word in text]
            assert (status < 500, leaked) == (True, []), (endpoint.path, values, text)
    assert await call(bus, "ada", "/messages?route=payroll") == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "fields", "result"),
    [("/held/dead/release", {}, "released"), ("/held/dead/discard", {}, "discarded"),
     ("/replays", {"name": "again", "kind": "dead"}, "selected"),
     ("/replays", {"name": "again", "kind": "delivered"}, "selected"),
     ("/held/dead/release", {"delivered": True, "target": "shop-erp"}, "released")],
)  # fmt: skip
async def test_a_bulk_action_takes_only_the_items_of_own_routes(
    bus: PageBus, path: str, fields: dict[str, Any], result: str
) -> None:
    before = await call(bus, "ada", "/messages?route=payroll")
    _, response = await call(bus, "all", path, all=True, reason="test", within="*", **fields)
    assert response[result] == 1 + ("delivered" in fields)
    await bus.harness.advance(60)
    assert await call(bus, "ada", "/messages?route=payroll") == before
    assert len((await call(bus, "see", "/replays"))[1]["replays"]) == (path == "/replays")


@pytest.mark.slow
async def test_a_limit_counts_only_the_messages_of_own_routes(bus: PageBus) -> None:
    own = await ids_of(bus, "shop")
    assert [item["id"] for item in (await call(bus, "see", "/messages?limit=1"))[1]["messages"]] == own[-1:]
    assert [item["id"] for item in (await call(bus, "see", "/search?limit=1"))[1]["found"]] == own[-1:]
    groups = (await call(bus, "see", "/held/held"))[1]["groups"]
    assert [(item["route"], item["kind"]) for item in groups] == [("shop", "quarantine"), ("shop", "dead")]
    assert (await call(bus, "see", "/summary"))[1]["held"] == {"dead": 1, "parked": 0, "quarantine": 1}
    assert [item["name"] for item in (await call(bus, "see", "/status"))[1]["targets"]] == ["archive", "shop-erp"]


@pytest.mark.slow
async def test_a_shared_target_and_the_whole_bus_are_not_paused_with_the_right_for_one_route(bus: PageBus) -> None:
    assert (await call(bus, "pause", "/pause", scope="target", name="shop-erp", reason="test"))[0] == 200
    assert (await call(bus, "pause", "/pause", scope="target", name="archive", reason="test"))[0] == 403
    assert (await call(bus, "pause", "/resume", scope="bus"))[0] == 403


@pytest.mark.slow
@pytest.mark.parametrize("user", ["mixed", "reader", "see"])
async def test_payloads_are_shown_and_recorded_for_their_route_only(bus: PageBus, user: str) -> None:
    own, other = (await ids_of(bus, "shop"))[1], (await ids_of(bus, "payroll"))[1]
    for path in (f"/messages/{other}?body=1&payloads_within=*&within=*", "/held/dead/show?body=1", f"/trace/{other}"):
        assert OTHER not in str(await call(bus, user, path)), path
    assert (await call(bus, "ada", f"/actions?what=view+payloads&who={user}"))[1]["actions"] == []
    for path in (f"/messages/{own}?body=1", "/held/dead/show?route=shop", f"/explain/{own}?steps=1", "/trace/shop-1"):
        assert (OWN in str(await call(bus, user, path))) == (user != "see"), path
    views = (await call(bus, "ada", f"/actions?what=view+payloads&who={user}"))[1]["actions"]
    assert bool(views) == (user != "see")


@pytest.mark.slow
@pytest.mark.parametrize("user", ["all", "see", "helper"])
async def test_each_link_and_button_of_the_page_works_and_shows_no_other_route(bus: PageBus, user: str) -> None:
    """The helper is also a viewer, and so sees the other route without its payloads."""
    hidden = [OTHER, *([] if user == "helper" else ["payroll", *await ids_of(bus, "payroll")])]
    await sign_in(bus.client, "", user)
    waiting, seen, forms, failures = ["/"], {"/"}, {}, []
    while waiting:
        response = await bus.client.get(path := waiting.pop())
        page = lxml.html.fromstring(text := await response.text(errors="replace"))
        failures += [(path, word) for word in hidden if word in text] + [(path, response.status)] * (not response.ok)
        for link in page.xpath("//a[starts-with(@href, '/ui/') and not(contains(@href, '/help'))]/@href"):
            if (kind := re.sub(r"#.*|(?<!route)=[^&]*", "", link)) not in seen:
                seen.add(kind)
                waiting.append(link)
        for form in page.xpath("//form[@method='post' and @action!='/logout' and .//button[not(@disabled|@type)]]"):
            values = form.form_values()
            forms[form.action, *values] = [*values, ("reason", "test"), ("text", "{}")]
    for (action, *_), values in forms.items():
        response = await bus.client.post(action, data=values)
        failures += [(action, values)] * (response.status == 403 or response.status >= 500)
    assert (failures, bool(forms), "/ui/targets/archive" in seen) == ([], user != "see", True)


@pytest.mark.slow
async def test_the_right_to_replay_is_enough_to_send_a_message_again_on_its_page(bus: PageBus) -> None:
    delivered = (await ids_of(bus, "shop"))[0]
    await sign_in(bus.client, "", "replay")
    page = lxml.html.fromstring(await bus.text(f"/ui/process-again?id={delivered}"))
    form = page.find(".//main").forms[-1]
    assert form.fields["configuration"] == bus.harness.bus.config.hash
    response = await bus.client.post(form.action, data={**form.fields, "reason": "lost", "add": "1"})
    assert "is sent to shop-erp again" in await response.text()


@pytest.mark.slow
async def test_a_page_of_another_route_or_of_the_whole_bus_is_refused(bus: PageBus) -> None:
    own, other = (await ids_of(bus, "shop"))[0], (await ids_of(bus, "payroll"))[0]
    token = await sign_in(bus.client, "", "all")
    assert OWN in await bus.text(f"/ui/messages/{own}")
    for path in (f"messages/{other}", "held/dead?route=payroll", "system", "audit"):
        await bus.text(f"/ui/{path}", 403)
    assert (await bus.client.post("/ui/routes/payroll/pause", data={"csrf": token, "reason": "x"})).status == 403


@pytest.mark.slow
async def test_a_field_about_the_whole_bus_that_nobody_has_declared_is_hidden(bus: PageBus) -> None:
    """Only a response that the store limits to the named routes may pass as it is."""
    limited = (scopes.SEE_SELECTION, scopes.SEE_MESSAGE, scopes.SEE_EXPLANATION, SEE_TRACE)
    limited += (SEE_REPLAY, scopes.SEE_OWN_TARGET)
    control = create_control_bus(bus.harness.bus)
    request = {"within": "shop", "scope": "target", "name": "archive", "target": "shop-erp", "route": "shop", "ids": []}
    for endpoint in (item for item in list_endpoints() if item.method == "GET" and item.scope not in (None, *limited)):

        async def add_fields(*arguments: Any, handler: Any = endpoint.handler) -> Any:
            return {**await handler(*arguments), "text": OTHER, "map": {OTHER: 1}, "list": [OTHER]}

        named = request | ({"name": "shop"} if endpoint.scope is scopes.SEE_ROUTE else {})
        assert OTHER not in str(await replace(endpoint, handler=add_fields).run(control, named)), endpoint.path


@pytest.mark.slow
async def test_errors_and_reasons_of_other_changes_are_hidden(bus: PageBus, tmp_path: Path) -> None:
    file = write_config(tmp_path, CONFIG.replace('to = ["payroll-erp"]', 'to = ["archive"]'), {})
    plan = requested_plan(bus.harness.bus.config, load(file, load_plugins()), {}).hash
    assert (await call(bus, "ada", "/apply", plan=plan, reason="payroll moves"))[0] == 200
    file.write_text(CONFIG.replace('to = ["payroll-erp"]', 'to = ["nothing"]'))
    await call(bus, "ada", "/apply", plan=plan)
    for path in ("/config", "/history"):
        assert ["payroll" in str(await call(bus, user, path)) for user in ("ada", "all")] == [True, False], path


@pytest.mark.slow
async def test_a_target_is_not_an_own_one_while_it_has_deliveries_of_another_route(
    bus: PageBus, tmp_path: Path
) -> None:
    async def apply(user: str, text: str) -> int:
        wanted = load(write_config(tmp_path, text, {}), load_plugins())
        return (await call(bus, user, "/apply", plan=requested_plan(bus.harness.bus.config, wanted, {}).hash))[0]

    before, _, after = CONFIG.rpartition('to = ["archive"]')
    assert await apply("ada", text := before + 'to = ["payroll-erp"]' + after) == 200
    for path in ("/now", "/waiting/update"):
        assert (await call(bus, "all", path, target="archive"))[0] == 403
    assert await apply("all", text.replace('memory = "archive"', 'memory = "elsewhere"')) == 403


NEIGHBOURS = (
    '[topic."pay.done"]\n[target.vault]\nmemory = "vault"\n[route.keep]\nfrom = { route = true }\nto = ["vault"]\n'
    '[route.feed]\nfrom = { memory = "feed" }\nto = ["route:keep", "topic:pay.done"]\n'
)
NEW_ROUTE = '[route.shop-new]\nfrom = {}\nto = ["archive"]\n[route.shop]'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "status"),
    [
        ('memory = "shop-erp"', 'memory = "shop-erp"\nconcurrency = 2', 200),
        ('to = ["shop-erp"]', 'to = ["shop-erp", "archive"]', 200),
        ("[route.shop]", NEW_ROUTE.format('{ memory = "new" }'), 200),
        ("[route.shop]", NEW_ROUTE.format('{ topic = "pay.done" }'), 403),
        *(('to = ["shop-erp"]', f'to = ["shop-erp", "{to}"]', 403) for to in ("vault", "route:keep", "topic:pay.done")),
        ('to = ["payroll-erp"]', 'to = ["shop-erp"]', 403),
        ('memory = "archive"', 'memory = "archive"\nconcurrency = 2', 403),
        ('"sho*" = ["apply"]', '"*" = ["apply"]', 403),
        ("[defaults]", '[secrets]\nkey = "env:KEY"\n[auth.new]\nbearer = "secret:key"\n[defaults]', 403),
        ('owner = "IT"', 'owner = "Sales"', 403),
        ("", "", 403),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_the_right_to_apply_holds_for_changes_of_own_routes_only(
    tmp_path: Path, old: str, new: str, status: int
) -> None:
    async with open_page_bus(tmp_path, text := CONFIG + NEIGHBOURS) as bus:
        running = bus.harness.bus.config
        file = write_config(tmp_path, text.replace(old, new), {} if old else {"contracts/a@1.json": "{}"})
        plan = requested_plan(running, load(file, load_plugins()), {}).hash
        assert (await call(bus, "approve", "/apply", plan=plan))[0] == 403
        assert (await call(bus, "apply", "/apply", plan=plan, break_glass=True, reason="x"))[0] == 403
        assert ((await call(bus, "approve", "/approve", plan=plan, key="k.k"))[0] == 403) == (status == 403)
        assert (await call(bus, "apply", "/apply", plan=plan))[0] == status
        assert (bus.harness.bus.config.hash != running.hash) == (status == 200)


@pytest.mark.slow
async def test_no_right_for_a_route_reaches_a_table_or_a_draft(tmp_path: Path) -> None:
    text, files = CONFIG + '[lookup.wages]\ncsv = "wages.csv"\nkey = "id"\n', {"lookups/wages.csv": f"id\n{OTHER}\n"}
    async with open_page_bus(tmp_path, text, files) as bus:
        draft = await (await bus.client.post("/drafts/open", json={}, headers=bearer("ada"))).json()
        assert "draft" in draft, draft
        values = {"table": "wages.csv", "draft": draft["draft"], "revision": draft["revision"], "plan": "0" * 12}
        values |= {"changes": [], "version": "0", "reason": "test"}
        for endpoint in (item for item in list_endpoints() if item.needed_role == "editor"):
            status, answer = await ask(bus, "all", endpoint, values)
            is_list = endpoint.path == "/tables"
            assert (status == 200, status < 500, OTHER in answer) == (is_list, True, False), (endpoint.path, answer)
            assert not is_list or not re.search(f"wages|{draft['draft']}", answer)


@pytest.mark.slow
async def test_a_plan_warns_of_an_own_source_on_the_folder_of_another_route_without_its_name(tmp_path: Path) -> None:
    text = CONFIG + '[target.wages]\nfile = "wages"\n'
    async with open_page_bus(tmp_path, text) as bus:
        own = text.replace('{ memory = "shop" }', '{ file = "wages" }')
        write_config(tmp_path, own, {})
        plan = await (await bus.client.get("/plan", headers=bearer("apply"))).text()
        assert own != text and "reads where the target of another route writes" in plan and "target wages" not in plan


async def test_an_own_change_does_not_start_the_canary_of_another_route(tmp_path: Path) -> None:
    text = CONFIG + '[bus]\ncanary = { config = "next.toml" }\n'
    async with open_page_bus(tmp_path, text, {"next.toml": CONFIG.replace("body.kept", "body.more")}) as bus:
        other = {"next.toml": CONFIG.replace('to = ["payroll-erp"]', 'to = ["shop-erp"]')}
        file = write_config(tmp_path, text.replace("[route.shop]", '[route.shop]\nabout = "new"'), other)
        plan = requested_plan(bus.harness.bus.config, load(file, load_plugins()), {}).hash
        assert (await call(bus, "apply", "/apply", plan=plan))[0] == 403


@pytest.mark.slow
async def test_a_change_of_an_own_event_names_no_other_subscriber_and_none_of_its_targets(tmp_path: Path) -> None:
    publish = """to = [{ target = "topic:sold", do = [{ set = { "header.x-a" = '"1"' } }] }]"""
    text = CONFIG + f'[route.shop2]\nfrom = {{ memory = "shop2" }}\n{publish}\n'
    text += '[target.wages]\nmemory = "wages"\npaused = "later"\n[route.bonus]\nfrom = { topic = "sold" }\n'
    text += """cases = [{ when = 'header["x-a"] == "1"', to = ["wages"] }]\n"""
    async with open_page_bus(tmp_path, text) as bus:
        await bus.harness.send("shop2", "{}")
        await bus.harness.settled()
        write_config(tmp_path, text.replace(publish, publish.replace("1", "2")), {})
        plan = await (await bus.client.get("/plan", headers=bearer("apply"))).json()
        assert "fail in another route" in str(plan)
        status, applied = await call(bus, "apply", "/apply", plan=plan["hash"])
    assert status == 200
    assert not re.search("bonus|wages", f"{plan} {applied}")


def test_a_request_that_one_store_forbids_is_forbidden() -> None:
    responses = [MemberResponse("worker 1", 200, {"released": 0})]
    responses.append(MemberResponse("worker 2", *error_response(Forbidden("this needs a right"))))
    assert merge_responses(find_endpoint("POST", "/held/{kind}/release"), responses)[0] == 403


def test_the_merged_search_of_several_stores_says_whether_it_has_payloads() -> None:
    page = {"found": [], "incomplete": False, "before": None, "limit": 1, "by_key": False}
    for states in ((True, True), (True, False)):
        assert merged("/search", [{**page, WITHHELD: state} for state in states])[WITHHELD] == all(states)


async def test_another_node_applies_the_limit(bus: PageBus) -> None:
    async def ask_itself(method: str, path: str, body: bytes, include_workers: bool) -> Any:
        return SimpleNamespace(replies={"b": await peers.handle_request(method, path, body)}, missing=[], away=False)

    peers = SimpleNamespace(request=ask_itself)
    cluster = SimpleNamespace(membership=peers, node=SimpleNamespace(is_clustered=True))
    with patch.object(bus.harness.bus, "cluster", cluster):
        query = Members(create_control_bus(bus.harness.bus))
    query.answer_nodes()
    _, response = await query.query(find_endpoint("GET", "/messages"), {"within": "shop"}, "others")
    assert {item["route"] for item in response["found"][0].answer["messages"]} == {"shop"}


@pytest.mark.slow
async def test_the_page_shows_the_plan_of_an_own_route_and_nothing_of_another(bus: PageBus, tmp_path: Path) -> None:
    write_config(tmp_path, CONFIG.replace('to = ["shop-erp"]', 'to = ["shop-erp", "archive"]'), {})
    await sign_in(bus.client, "", "all")
    text = await bus.text("/ui/config/plan")
    assert ("/ui/config/apply" in text, "payroll" in text, OTHER in text) == (True, False, False)


def test_the_payloads_of_a_limited_section_do_not_spread_to_the_routes_of_another() -> None:
    sections = [UserSpec(role="editor", payloads=True, rights={"shop": ("see",)}), UserSpec(role="viewer")]
    caller = with_grants(Principal(role="editor"), sections)
    assert (caller.role, caller.sees_payloads_of("shop"), caller.sees_payloads_of("payroll")) == ("viewer", True, False)


@pytest.mark.parametrize("rights", ['shpo = ["see"]', '"a,*" = ["see"]', "shop = []", 'shop = ["read"]'])
def test_a_right_that_cannot_work_is_an_error(tmp_path: Path, rights: str) -> None:
    with pytest.raises(ConfigError, match=r'E830|E113 user "odd": "shop" cannot be "read"'):
        load(write_config(tmp_path, CONFIG + limited_user("odd", rights), {}), load_plugins())
