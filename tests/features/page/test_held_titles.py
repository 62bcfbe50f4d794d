"""The title of a held item is for an operator. The keys and commands of its reason are in a folded part."""

import json
from pathlib import Path

import pytest
from lxml import html
from support.held_causes import list_held, open_causes, reply, send
from support.page_bus import PageBus
from support.users import USERS, bearer
from support.waiting import until

from esb.admin.control_bus import create_control_bus

pytestmark = pytest.mark.slow
BY_IBAN = """[route.accounts]
from = { memory = "accounts" }
do = [{ read = "json" }]
cases = { table = "books.csv", when = { postcode = "body.iban" }, otherwise = "park" }
[route.sums]
from = { memory = "sums" }
do = [{ read = "json" }, { set = { "body.n" = "int(body.iban)" } }]
to = ["erp"]
"""
FILTERED = """[route.some]
from = { memory = "some" }
do = [{ read = "json" }, { keep = "body.n > 1", reason = "too few" }]
to = ["erp"]
"""
SHARE = """[route.share]
from = { memory = "share" }
do = [{ read = "json" }, { set = { "body.share" = "100 / int(body.n)" } }]
to = ["erp"]
"""
OTHER_LENGTH = "The value for postcode has a different number of digits than the table expects, but fits a range"
OLD_MEANING = "a string matches a range of codes of another length, such as 1067 in 01000-09999"
OLD_REASON = (
    f"held by strict: routes.toml:39 W481 {OLD_MEANING}; write int(x) in when if it has lost its zeros; else add a "
    "column for size(x). Then release it, or insist with esb held waive ID --rule route.zip --why REASON"
)
"""A reason as 0.9.0 has stored it."""


async def read_item(bus: PageBus, name: str) -> tuple[str, str]:
    """The title of an item, and the text of its folded part."""
    page = html.fromstring(await bus.text(f"/ui/held/held/item/{name}"))
    [folded] = page.xpath("//details[@class='for-editors'][not(@open)]")
    return page.get_element_by_id("title").text_content(), folded.text_content()


async def test_each_title_names_the_fault_and_the_whole_reason_is_folded(tmp_path: Path) -> None:
    cases = [
        ("zip", {"zip": "1067"}, "Postcode 1067 has four digits, but the table expects five"),
        ("zip", {}, "The field zip has no value, so the route cannot choose a target"),
        ("number", {}, "The field n is missing"),
        ("number", {"n": "1; O. K"}, '"1; O. K" is not an integer'),
        ("contract", {"n": 0}, "The field n is less than the minimum of 1; it is 0"),
        ("found", {"ean": 1, "n": "x"}, 'Field n: "x" is not an integer'),
        ("lists", "sku,n\nA,5\nB,2\nTotal,7\n", "The last line of a table looks like totals, and is read as a row"),
        ("cases", {"kind": "b"}, "Ask sales"),
        ("shop", {"status": 422}, "The target has refused it: answered 422"),
        ("plain", {}, "The target may have received it, but has not confirmed that"),
    ]
    async with open_causes(tmp_path) as bus:
        bus.harness.targets["articles"].answer(reply({"price": 5}))
        bus.harness.targets["erp"].answer("504")
        for route, body, _ in cases:
            await send(bus, route, body)

        async def list_all() -> list[dict[str, str]]:
            items = await list_held(bus)
            return items if len(items) == len(cases) else []

        titles = []
        for item in await until(list_all):
            title, folded = await read_item(bus, item["id"])
            assert item["reason"] in folded
            assert item["next"] in folded
            titles.append(title)
    assert sorted(titles) == sorted(title for _, _, title in cases)


async def test_equal_causes_form_one_group_whose_title_has_none_of_their_values(tmp_path: Path) -> None:
    async with open_causes(tmp_path) as bus:
        for code in ("1067", "2099", "0001067"):
            await send(bus, "zip", {"zip": code})
        [group] = (await (await bus.client.get("/held/held")).json())["groups"]
        assert (group["count"], group["title"]) == (3, OTHER_LENGTH)
        assert "1067" not in group["reason"]
        assert html.fromstring(await bus.text("/ui/held")).xpath("//*[@class='causes']//h3/a/text()") == [OTHER_LENGTH]
        assert OTHER_LENGTH in html.fromstring(await bus.text("/")).xpath("//article//*[@class='reason']/text()")


@pytest.mark.parametrize(
    ("route", "body"),
    [("accounts", {"iban": "7391"}), ("accounts", {"iban": "7391", "n": 7391}), ("sums", {"iban": "DE7391-5500"})],
)
async def test_no_title_has_a_hidden_value(tmp_path: Path, route: str, body: object) -> None:
    async with open_causes(tmp_path, BY_IBAN) as bus:
        await send(bus, route, body)
        [item] = await list_held(bus)
        listed = await (await bus.client.get("/held/held?answers=1")).json()
        titles = [entry["title"] for entry in (item, *listed["groups"], *listed["messages"])]
    assert len(titles) == 3
    assert "7391" not in json.dumps(titles)
    assert "four" not in json.dumps(titles)


async def test_a_title_has_plain_words_for_the_errors_of_expressions_parsers_and_databases(tmp_path: Path) -> None:
    cases = [
        ("share", {"n": 0}, "Division by zero"),
        ("share", {"n": None}, "The field n has no value"),
        ("once", {}, "The field no is missing, so a repeat of the message could not be recognised"),
        ("xml", "<a>B & B</a>", 'The content cannot be read: not XML: an "&" in a text must be written as "&amp;"'),
        ("xml", "<a>B&B</a>", 'The content cannot be read: not XML: an "&" in a text must be written as "&amp;"'),
        ("found", {"ean": 1, "n": 1}, "No row was found in articles"),
    ]
    async with open_causes(tmp_path, SHARE) as bus:
        bus.harness.targets["articles"].answer(reply(None, 404))
        for route, body, _ in cases:
            await send(bus, "invoices" if route == "once" else route, body)
        items = await list_held(bus)
    assert sorted(item["title"].partition(" (line")[0] for item in items) == sorted(title for _, _, title in cases)
    assert not any(item["responses"] for item in items)


async def test_no_title_has_a_value_for_a_user_who_may_not_see_payloads(tmp_path: Path) -> None:
    async with open_causes(tmp_path, USERS) as bus:
        await send(bus, "zip", {"zip": "1067"})
        await send(bus, "number", {"n": "Huber"})
        items = await list_held(bus, headers=bearer("vera"))
        listed = await (await bus.client.get("/held/held?answers=1", headers=bearer("vera"))).json()
    titles = {entry["title"] for entry in (*items, *listed["groups"], *listed["messages"])}
    assert titles == {
        "A message needed a guess (W481): number-or-code, at route.zip",
        "A string with another form (M259), in the step set",
    }


async def test_a_reason_of_an_earlier_release_has_a_title_and_stays_whole(tmp_path: Path) -> None:
    async with open_causes(tmp_path) as bus:
        await send(bus, "zip", {"zip": "1067"})
        access = create_control_bus(bus.harness.bus).access
        await access.commit(lambda change: change.db.execute("UPDATE message SET reason = ?", (OLD_REASON,)).rowcount)
        [item] = await list_held(bus)
        title, folded = await read_item(bus, item["id"])
    assert item["reason"] == OLD_REASON
    assert title.lower() == OLD_MEANING
    assert OLD_REASON in folded


async def test_the_preview_of_an_item_that_no_target_gets_promises_no_sending(tmp_path: Path) -> None:
    async with open_causes(tmp_path, FILTERED) as bus:
        await send(bus, "some", {"n": "x"})
        [item] = await list_held(bus)
        await bus.harness.apply_config((tmp_path / "routes.toml").read_text().replace("body.n > 1", "body.n == 'y'"))
        page = await bus.text(f"/ui/held/held/replay?ids={item['id']}")
    assert "passes now" in page
    assert "No target gets anything" in page
    assert "be sent" not in page
