"""A held message shows the response that it has failed on, and a preview does not reuse a reply that holds it."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.held_causes import list_held, open_causes, reply, send
from support.page_bus import PageBus
from support.users import USERS, bearer
from support.waiting import until

pytestmark = pytest.mark.slow
IBAN = "DE89370400440532013000"
TOKEN = "a-token-of-the-partner"
ECHO = """[secrets]
echo = "file:token"
[auth.echo]
bearer = "secret:echo"
[target.echo]
http = "POST PARTNER/200"
id_header = "Idempotency-Key"
auth = "echo"
[route.echo]
from = { memory = "echo" }
do = [{ read = "json" }, { ask = "echo", into = "body.a" }, { set = { "body.no" = "body.a.number" } }]
to = ["erp"]
"""
TWO_CALLS = """[route.two]
from = { memory = "two" }
order_by = "{message.route}"
do = [
  { read = "json" },
  { ask = "carrier", into = "body.skipped", if = "false" },
  { ask = "carrier", into = "body.answer" },
  { ask = "articles", into = "body.article", only_reads = true },
  { set = { "body.no" = "body.answer.number" } },
]
to = ["erp"]
[route.renamed]
from = { memory = "renamed" }
do = [
  { read = "json" },
  { ask = "carrier", into = "body.answer" },
  { set = { "body.iban" = "body.answer.account" } },
  { set = { "body.no" = "body.answer.number" } },
]
to = ["erp"]
"""


async def preview(bus: PageBus) -> Any:
    return await (await bus.client.get("/held/held/preview?all=1", raise_for_status=True)).json()


async def test_the_item_shows_the_response_that_its_expression_has_read_and_no_other(tmp_path: Path) -> None:
    async with open_causes(tmp_path, TWO_CALLS) as bus:
        bus.harness.targets["carrier"].answer(reply({"error": "<b>account locked"}))
        bus.harness.targets["articles"].answer(reply({"price": 5}))
        await send(bus, "two", {})
        (item,) = await list_held(bus)
        assert [(one["target"], one["is_read"]) for one in item["responses"]] == [("carrier", True)]
        assert json.loads(item["failing"]["text"]) == {
            "answer": {"error": "<b>account locked"},
            "article": {"price": 5},
        }
        assert "&lt;b&gt;account locked" in await bus.text(f"/ui/held/held/item/{item['id']}")
        assert (await preview(bus))["counts"] == {"fails": 1}, "the reply to a write is final"


@pytest.mark.parametrize(
    ("price", "body", "is_shown"),
    [
        ({"price": "n/a"}, {"n": 1}, True),
        ({}, {"n": 1}, True),
        ({"price": 5}, {"n": "x"}, False),
        ({"price": 5}, {}, False),
    ],
)
async def test_a_reply_is_shown_and_asked_for_again_only_if_the_wrong_value_is_in_it(
    tmp_path: Path, price: object, body: dict[str, object], is_shown: bool
) -> None:
    async with open_causes(tmp_path) as bus:
        bus.harness.targets["articles"].answer(reply(price))
        await send(bus, "found", {"ean": 1, **body})
        (item,) = await list_held(bus)
        assert [json.loads(one["body"]["text"]) for one in item["responses"]] == [price] * is_shown
        found = await preview(bus)
        assert (found["ready"], found["lacking_reply"]) == (is_shown, is_shown)


@pytest.mark.parametrize("status", [404, 204])
@pytest.mark.parametrize(("route", "number"), [("found", 1), ("optional", "x")])
async def test_a_preview_does_not_reuse_a_miss(tmp_path: Path, route: str, number: object, status: int) -> None:
    async with open_causes(tmp_path) as bus:
        bus.harness.targets["articles"].answer(reply(None, status))
        await send(bus, route, {"ean": 1, "n": number})
        page = await bus.text("/ui/held/held/replay")
        assert "what goes out depends on the reply of articles" in page
        assert "Send 1 item" in page
        assert "passes now" not in page.lower()
        assert len(bus.harness.targets["articles"].received) == 1


async def test_an_article_that_is_still_missing_does_not_stop_the_other_items(tmp_path: Path) -> None:
    async with open_causes(tmp_path) as bus:
        bus.harness.targets["articles"].answer(*[reply(None, 404)] * 3, reply({"price": 5}))
        for ean in (1, 2):
            await send(bus, "found", {"ean": ean, "n": ean})
        await bus.client.post("/replays", json={"kind": "held", "all": True, "name": "again"}, raise_for_status=True)

        async def find_ended() -> Any:
            await bus.harness.advance(1)
            run = await (await bus.client.get("/replays/again")).json()
            return run["phase"] != "running" and run

        run = await until(find_ended)
        assert (run["phase"], run["left"], len(run["failed"])) == ("failed", 0, 1)
        assert [json.loads(body) for body in bus.harness.targets["erp"].bodies] == [{"price": 5, "n": 2}]


@pytest.mark.parametrize(("route", "field"), [("booked", "iban"), ("renamed", "account")])
async def test_a_response_keeps_its_hidden_values_and_needs_the_right(tmp_path: Path, route: str, field: str) -> None:
    async with open_causes(tmp_path, TWO_CALLS + USERS) as bus:
        bus.harness.targets["carrier"].answer(reply({field: IBAN, "error": f"{IBAN} is locked"}))
        await send(bus, route, {})
        (item,) = await list_held(bus, headers=bearer("ada"))
        for user, sees in (("paula", True), ("otto", False)):
            for path in ("/held/held/show", f"/ui/held/held/item/{item['id']}"):
                text = await (await bus.client.get(path, headers=bearer(user), raise_for_status=True)).text()
                assert ("is locked" in text, IBAN in text) == (sees, False)


async def test_a_login_that_a_response_repeats_is_not_shown(tmp_path: Path) -> None:
    (tmp_path / "token").write_text(TOKEN)
    async with open_causes(tmp_path, ECHO) as bus:
        await send(bus, "echo", {})
        (item,) = await until(lambda: list_held(bus))
        assert "not taken" in item["responses"][0]["body"]["text"]
        assert TOKEN not in json.dumps(item)


async def test_an_unmasked_item_shows_the_whole_response(tmp_path: Path) -> None:
    async with open_causes(tmp_path) as bus:
        bus.harness.targets["carrier"].answer(reply({"iban": IBAN}))
        await send(bus, "booked", {})
        (item,) = await list_held(bus, params={"unmask": "a ticket"})
        assert IBAN in item["responses"][0]["body"]["text"]
