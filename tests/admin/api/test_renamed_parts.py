"""After a rename the admin API and the page speak the new names, and change no text of a user or a partner."""

import json
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import lxml.html
import pytest
from support.page_bus import PageBus, open_page_bus
from support.users import SECTIONS, bearer, limited_user, sign_in

from esb.admin.api.name_fields import translate_names
from esb.admin.endpoints import list_endpoints
from esb.admin.serializers import GroupJson
from esb.errors import Rejected
from esb.message.part_names import Names

pytestmark = pytest.mark.slow

PARTS = """
[target.{0}-erp]
memory = "erp"
#was = "zzold-erp"
[target.{0}-slow]
memory = "slow"
#was = "zzold-slow"
[route.{0}]
#was = "zzold"
from = {{ memory = "in" }}
do = [{{ read = "json" }}]
keys = {{ order = "{{body.id}}" }}
bad = "quarantine"
retain = {{ body = "1d", journey = "1d" }}
cases = [{{ name = "late", when = "body.late", to = ["{0}-slow"] }}, {{ name = "rest", otherwise = true, to = ["{0}-erp"] }}]
"""
HEAD = (
    'esb = 2\n[defaults]\nowner = "IT"\n'
    + SECTIONS["ada"]
    + limited_user("before", '"zzo*" = ["replay", "payloads", "pause"]')
    + limited_user("after", '"zzn*" = ["replay", "payloads", "pause"]')
    + limited_user("both", '"zz*" = ["apply"]')
)
OLD = HEAD + PARTS.format("zzold")
NEW = HEAD + PARTS.format("zznew").replace("#was", "was")
REUSED = NEW + '[target.other]\nmemory = "other"\n[route.zzold]\nfrom = { memory = "other" }\nto = ["other"]\n'
OWN_WORDS = "route zzold and target.zzold-erp, --route zznew"
ID_OR_WAS = re.compile(r"[0-9a-f]{8}\.zzold-\w+|was = \W+zzold")
WITH_HISTORY = ("/actions", "/audit", "/log", "/ui/audit", "/ui/config")


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    """Has a delivered, a dead, a waiting and a quarantined message under the old names."""
    async with open_page_bus(tmp_path, OLD) as opened:
        opened.harness.targets["zzold-slow"].answer("down for 1h")
        opened.harness.targets["zzold-erp"].answer("ok", Rejected("no customer"))
        for body in (*(json.dumps({"id": f"order-{n}", "late": n == 2}) for n in range(3)), "{"):
            await opened.harness.send("zzold", body)
            await opened.harness.settled()
        yield opened


async def call(bus: PageBus, path: str, user: str = "ada", status: int = 200, **body: Any) -> Any:
    """A POST when there is a body."""
    response = await bus.client.request("POST" if body else "GET", path, json=body or None, headers=bearer(user))
    assert response.status == status, await response.text()
    return await response.json()


async def ids_of(bus: PageBus, route: str, user: str = "ada") -> list[str]:
    return [item["id"] for item in (await call(bus, f"/messages?route={route}", user))["messages"]][::-1]


def find_old_names(path: str, text: str) -> set[tuple[str, str]]:
    found = re.findall(r".{0,50}zzold.{0,20}", ID_OR_WAS.sub("", text))
    return set() if path.startswith(WITH_HISTORY) else {(path, words) for words in found}


@pytest.mark.parametrize("user", ["ada", pytest.param("after", marks=pytest.mark.soak)])
async def test_each_query_answers_as_before_and_has_the_old_name_only_in_ids(bus: PageBus, user: str) -> None:
    ids = await ids_of(bus, "zzold")
    await call(bus, "/subject/hold", name="audit", route="zzold", reason="court")

    async def ask_all(user: str, name: str) -> dict[tuple[str, int], tuple[int, str]]:
        choices = [
            {"id": ids[1], "scope": "route", "name": name, "route": name, "target": f"{name}-erp", "steps": "1"},
            {"id": ids[2], "scope": "target", "name": f"{name}-slow", "target": f"{name}-slow"},
            {"id": ids[3], "scope": "route", "name": name, "route": name, "answers": "1"},
        ]
        queries = [item for item in list_endpoints() if item.method == "GET" and not item.path.endswith("/plan")]
        answers = {}
        for endpoint in queries:
            for number, values in enumerate(choices):
                path = endpoint.path.format(kind="held", **values)
                response = await bus.client.get(path, params=values, headers=bearer(user))
                answers[endpoint.path, number] = response.status, await response.text()
        return answers

    before = await ask_all("before" if user == "after" else user, "zzold")
    await bus.harness.apply_config(NEW)
    after = await ask_all(user, "zznew")
    assert [key for key in after if after[key][0] != before[key][0]] == []
    assert {found for (path, _), (_, text) in after.items() for found in find_old_names(path, text)} == set()


async def test_each_link_of_the_page_works_and_has_the_old_name_only_in_ids(bus: PageBus) -> None:
    await bus.harness.apply_config(NEW)
    await sign_in(bus.client, "", "ada")
    waiting = ["/"]
    seen = {"/"}
    found = set()
    while waiting:
        path = waiting.pop()
        response = await bus.client.get(path)
        assert response.ok, path
        text = await response.text(errors="replace")
        found |= find_old_names(path, text)
        for link in lxml.html.fromstring(text).xpath("//a[starts-with(@href, '/ui/')]/@href"):
            kind = re.sub(r"#.*|=[^&]*", "", link)
            if kind not in seen and not link.startswith(("/ui/help", *WITH_HISTORY)):
                seen.add(kind)
                waiting.append(link)
    assert found == set()
    assert {"/ui/routes/zznew", "/ui/targets/zznew-erp"} <= seen


async def test_texts_and_data_of_users_keep_their_words(bus: PageBus) -> None:
    fields = {"route": "zzold", "target": "zzold-erp", "component": "route.zzold"}
    body = json.dumps({"id": "zzold", "late": False, "text": OWN_WORDS, **fields})
    bus.harness.targets["zzold-erp"].answer(Rejected(OWN_WORDS, evidence=OWN_WORDS.encode()))
    sent = await bus.harness.send("zzold", body, headers=fields, about=fields)
    await bus.harness.settled()
    await bus.harness.apply_config(NEW)
    paused = await call(bus, "/pause", scope="target", name="zznew-slow", reason=OWN_WORDS)
    assert paused["next"] == "esb resume target zznew-slow"

    message = await call(bus, f"/messages/{sent.id}?body=1")
    assert (message["route"], message["body"]["text"], message["keys"]) == ("zznew", body, {"order": "zzold"})
    assert message["headers"] == message["source"] == fields
    assert OWN_WORDS in message["deliveries"][0]["reason"]
    assert message["deliveries"][0]["history"][0]["said"]["evidence"] == OWN_WORDS
    assert [item["id"] for item in (await call(bus, "/search?q=order%3Dzzold"))["found"]] == [sent.id]
    slow = (await call(bus, "/status"))["targets"][1]
    assert (slow["paused"], slow["halt"]["why"]) == (OWN_WORDS, f"paused: {OWN_WORDS}")
    assert [item["why"] for item in (await call(bus, "/actions?q=zznew-slow"))["actions"]] == [OWN_WORDS]


def test_the_reason_in_the_group_of_a_message_is_not_taken_for_a_target() -> None:
    group = {"group": "a/erp/crm differ", "target": ""}
    assert translate_names(group, GroupJson, Names({"a": "b"}, {"erp": "sap"}))["group"] == "b/erp/crm differ"


async def test_an_earlier_item_is_released_by_its_shown_group(bus: PageBus) -> None:
    ids = await ids_of(bus, "zzold")
    await bus.harness.apply_config(NEW)
    assert await ids_of(bus, "zznew") == await ids_of(bus, "zzold") == ids
    [group] = (await call(bus, "/held/dead?target=zznew-erp"))["groups"]
    assert (await call(bus, "/held/dead/release", "after", group=group["group"], route="zznew"))["released"] == 1
    await bus.harness.settled()
    assert (await call(bus, f"/messages/{ids[1]}"))["deliveries"][0]["state"] == "delivered"


async def test_processing_again_sends_only_what_has_changed_beside_the_names(bus: PageBus) -> None:
    await bus.harness.apply_config(NEW)
    preview = await call(bus, "/process-again?route=zznew")
    assert (preview["ready"], preview["missing"], preview["wrong"]) == (0, {}, {})
    await bus.harness.apply_config(NEW.replace('memory = "erp"', 'memory = "erp"\ndo = [{ set = { "body.x" = "1" } }]'))
    preview = await call(bus, "/process-again?route=zznew&target=zznew-erp")
    assert list(preview["different"]) == ["zznew-erp"]
    await call(bus, "/process-again", name="again", route="zznew", target="zznew-erp")
    await bus.harness.advance(60)
    run = await call(bus, "/replays/again")
    assert (run["succeeded"], find_old_names("", json.dumps(run))) == (preview["ready"], set())
    assert (await call(bus, "/process-again?route=zznew&target=zznew-erp"))["ready"] == 0


@pytest.mark.parametrize(
    ("old", "new", "note"),
    [
        ('to = ["zznew-erp"]', 'to = ["zznew-slow"]', "it belongs to zznew-slow"),
        ("zznew-erp", "other", "other may have got it as zznew-erp"),
    ],
)
async def test_the_notes_of_processing_again_have_the_new_names(bus: PageBus, old: str, new: str, note: str) -> None:
    await bus.harness.apply_config(NEW)
    await bus.harness.apply_config(NEW.replace('was = "zzold-erp"', "").replace(old, new))
    preview = await call(bus, "/process-again?route=zznew")
    assert note in str(preview["findings"])


async def test_a_legal_hold_and_an_erasure_follow(bus: PageBus) -> None:
    uid = (await ids_of(bus, "zzold"))[0]
    await call(bus, "/subject/hold", name="audit", route="zzold", reason="court")
    await bus.harness.apply_config(NEW)
    [hold] = (await call(bus, "/subject/hold", name="audit", route="zznew", reason="court"))["holds"]
    assert (hold["on"], hold["messages"]) == ("route zznew", 4)
    receipt = await call(bus, "/subject/erase", subject="order=order-0", reason="asked")
    assert [(item["route"], bool(item["stays"])) for item in receipt["items"]] == [("zznew", True)]
    assert find_old_names("", json.dumps(receipt)) == set()
    receipt = await call(bus, "/subject/erase", subject="order=order-0", reason="asked", accept=["route.zznew"])
    assert [place["name"] for place in receipt["accepted"]] == ["route.zznew"]
    assert "order-0" in str(await call(bus, f"/messages/{uid}?body=1"))
    await call(bus, "/subject/release", name="audit", reason="over")
    receipt = await call(bus, "/subject/erase", subject="order=order-0", reason="asked")
    assert find_old_names("", json.dumps(receipt)) == set()
    assert "order-0" not in str(await call(bus, f"/messages/{uid}?body=1"))


async def test_the_retention_of_the_new_name_deletes_earlier_messages_after_their_hold(bus: PageBus) -> None:
    uid = (await ids_of(bus, "zzold"))[0]
    await call(bus, "/subject/hold", name="audit", route="zzold", reason="court")
    await bus.harness.apply_config(NEW.replace('"1d"', '"1m"'))
    await bus.harness.advance(600)
    assert uid in await ids_of(bus, "zznew")
    await call(bus, "/subject/release", name="audit", reason="over")
    await bus.harness.advance(600)
    assert uid not in await ids_of(bus, "zznew")


@pytest.mark.parametrize("config", [NEW, REUSED], ids=["free", "used again"])
async def test_the_rights_for_the_old_name_do_not_reach_the_renamed_route(bus: PageBus, config: str) -> None:
    ids = await ids_of(bus, "zzold", "before")
    await bus.harness.apply_config(config)
    assert await ids_of(bus, "zznew", "after") == ids
    assert "order-0" in (await call(bus, f"/messages/{ids[0]}?body=1", "after"))["body"]["text"]
    for path in (f"/messages/{ids[0]}", "/messages?route=zznew", "/config/route?name=zznew"):
        await call(bus, path, "before", 403)
    for path in ("/messages", "/search", "/held/held", "/status", "/graph", "/summary", "/traffic", "/waiting"):
        assert "zznew" not in str(await call(bus, path, "before")), path
    assert (await call(bus, "/held/dead/release", "before", all=True))["released"] == 0
    if config == REUSED:
        sent = await call(bus, "/inject", route="zzold", body="e30=")
        assert await ids_of(bus, "zzold", "before") == [sent["id"]]
        await call(bus, f"/messages/{sent['id']}", "after", 403)
    else:
        await call(bus, "/messages?route=zzold", "before", 403)


async def test_the_right_to_apply_is_enough_for_a_rename_that_gives_nobody_more(bus: PageBus) -> None:
    ids = await ids_of(bus, "zzold")
    bus.harness.bus.config.file.write_text(NEW.replace("zznew", "zzother"))
    plan = await call(bus, "/plan", "both")
    assert {item["name"] for item in plan["changes"]} == {"zzother", "zzother-erp", "zzother-slow"}
    await call(bus, "/apply", "both", plan=plan["hash"])
    assert await ids_of(bus, "zzother", "both") == ids


@pytest.mark.parametrize("kind", ["route", "target"])
@pytest.mark.parametrize("is_removed", [False, True])
async def test_was_takes_no_memory_from_another_team(bus: PageBus, kind: str, is_removed: bool) -> None:
    parts = '[target.{0}]\nmemory = "{0}"\n[route.{0}]\nfrom = {{ memory = "{0}" }}\nto = ["{0}"]\n'
    text = OLD + parts.format("wages")
    await bus.harness.apply_config(text)
    if is_removed:
        bus.harness.targets["wages"].answer(Rejected("no account"))
        await bus.harness.send("wages", "{}")
        await bus.harness.settled()
        text = OLD
        await bus.harness.apply_config(text)
    own = parts.format("zzmine").replace(f"[{kind}.zzmine]", f'[{kind}.zzmine]\nwas = "wages"')
    bus.harness.bus.config.file.write_text(text + own)
    refusal = await call(bus, "/plan", "both", 403)
    assert ("gains rights" if kind == "route" else "every route that") in refusal["title"]


async def test_a_rename_that_gives_rights_needs_an_admin_and_later_changes_do_not(bus: PageBus) -> None:
    bus.harness.bus.config.file.write_text(NEW)
    assert "renames" in (await call(bus, "/plan", "both", 403))["title"]
    await bus.harness.apply_config(NEW)
    bus.harness.bus.config.file.write_text(NEW.replace('"1d"', '"2d"'))
    assert {item["name"] for item in (await call(bus, "/plan", "both"))["changes"]} == {"zznew"}


def test_each_endpoint_translates_route_and_target_and_no_text() -> None:
    names = Names({"a": "b"}, {"a": "c"})
    for endpoint in list_endpoints():
        request = {item.name: "a" for item in endpoint.parameters}
        shown = translate_names(request, endpoint.request, names)
        assert (shown.get("route", "b"), shown.get("target", "c"), shown.get("reason", "a")) == ("b", "c", "a")
        assert translate_names({"next": "a"}, endpoint.response, names) == {"next": "a"}
