"""A search finds a message by whatever a person knows of it, and never by a hidden value."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.encryption import NEW_KEY, OLD_KEY
from support.http_peer import answer, peer
from support.merging import merged
from support.order_bus import command, count_rows, open_bus, prune_after, rewrite_in_version_11
from support.waiting import until

from esb import Incoming
from esb.admin.control_bus import create_control_bus
from esb.admin.messages import search
from esb.admin.messages.message_words import single_hit
from esb.admin.monitoring.journal import list_actions
from esb.admin.request_parsing import BadRequest, Forbidden, UnknownName
from esb.admin.store import message_search
from esb.testing.harness import Harness

CASES = """cases = [
  { name = "test", when = 'body.id == "0"', drop = "Übung 100% of a_test" },
  { name = "both", when = 'body.id == "2"', to = ["erp", "archive"] },
  { name = "rest", otherwise = true, to = ["erp"] },
]
[target.archive]
memory = "archive"
"""


async def send(bus: Harness, number: str, name: str = "", **fields: str) -> str:
    bus.clock.advance(0.001)
    body = json.dumps({"id": number, "customer": "Huber", **fields}).encode()
    accepted = await bus.bus.inbound.inject("orders", Incoming(body=body, about={"name": name}))
    await bus.settled()
    return accepted.id


async def ask(bus: Harness, **request: Any) -> Any:
    return await search.search_messages(create_control_bus(bus.bus), request)


async def find(bus: Harness, **request: Any) -> list[str]:
    return [item["id"] for item in (await ask(bus, **request))["found"]]


@pytest.mark.parametrize(("newest", "listed"), [(0, 0), (1, 1), (0, 100), (100, 100)])
@pytest.mark.slow
async def test_each_criterion_finds_its_messages_however_common_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, newest: int, listed: int
) -> None:
    monkeypatch.setattr(message_search, "NEWEST_ROWS", newest)
    monkeypatch.setattr(message_search, "MAX_LISTED_ROWS", listed)
    async with peer(answer(201), answer(422, "field 'customer_no' is required"), answer(201)) as erp:
        target = f'http = "POST {erp.url()}"'
        async with open_bus(tmp_path, target, steps="", route=CASES) as bus:
            plain, dead = await send(bus, "4711", "Eil-Mu\u0308ller.json"), await send(bus, "2", "b.json")
            middle = str(bus.clock.now() + 0.0005)
            dropped, again = await send(bus, "0"), await send(bus, "4711")
            expected: list[tuple[dict[str, str], list[str]]] = [
                ({}, [again, dropped, dead, plain]),
                ({"q": "4711"}, [again, plain]), ({"q": "\ufeff order = 4711\xa0\n"}, [again, plain]),
                ({"q": "other=4711"}, []), ({"q": '"4711"'}, []), ({"q": "4711", "until": middle}, [plain]),
                ({"q": dead.upper()}, [dead]), ({"q": f"out/{dead}.erp.json"}, [dead]),
                ({"q": "MÜLLER"}, [plain]), ({"q": ".json"}, [dead, plain]), ({"q": "übung"}, [dropped]),
                ({"q": "öbung"}, []), ({"q": "0% of a_"}, [dropped]), ({"q": "1%test"}, []), ({"q": "'; --\0"}, []),
                ({"q": "422"}, [dead]), ({"q": "Customer_No"}, [dead]), ({"q": "evidence"}, []),
                ({"q": ".json", "target": "archive"}, [dead]), ({"q": "4711", "target": "archive"}, []),
                ({"target": "erp"}, [again, dead, plain]), ({"state": "dead"}, [dead]), ({"state": "parked"}, []),
                ({"target": "archive", "state": "dead"}, []), ({"target": "archive", "state": "done"}, [dead]),
                ({"route": "orders", "state": "done", "since": middle}, [again]),
            ]  # fmt: skip
            assert [(request, await find(bus, **request)) for request, _ in expected] == expected
            [hit] = (await ask(bus, q="customer_no"))["found"]
    assert hit["match"] == {"in": "reason", "text": 'erp: answered 422; it said "field `customer_no` is required"'}
    assert (hit["targets"], hit["file"]) == ({"erp": "dead", "archive": "delivered"}, "b.json")


@pytest.mark.slow
@pytest.mark.parametrize("listed", [0, 100])
@pytest.mark.damages_store
async def test_old_open_and_held_messages_are_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listed: int
) -> None:
    monkeypatch.setattr(message_search, "NEWEST_ROWS", 0)
    monkeypatch.setattr(message_search, "MAX_LISTED_ROWS", listed)
    async with open_bus(tmp_path, steps="", route='to = ["erp"]') as bus:
        await send(bus, "delivered")
        bad = (await bus.send("orders", "{")).id
        await bus.bus.pauses.pause("target", "erp", "closed")
        due, in_line, in_broker, parked = [await send(bus, number, "a.json") for number in "1234"]
        changes = {in_line: "line = 1", in_broker: "state = 'forwarded'", parked: "state = 'parked'"}
        change = "UPDATE delivery SET due = NULL, {} WHERE message = (SELECT id FROM message WHERE uid = '{}')"
        await create_control_bus(bus.bus).access.commit(
            lambda transaction: [transaction.db.execute(change.format(to, uid)).rowcount for uid, to in changes.items()]
        )
        assert await find(bus, target="erp", state="open") == [parked, in_broker, in_line, due]
        assert await find(bus, state="parked") == await find(bus, state="parked", q="a.js") == [parked]
        assert (await find(bus, state="quarantined"), await find(bus, state="parked", q="1")) == ([bad], [])


@pytest.mark.slow
async def test_only_one_exact_hit_leads_straight_to_the_message(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        one, *_ = [await send(bus, *item) for item in [("1", "eil.csv"), ("7", "a1.csv"), ("7", "b1.csv")]]
        hits = [single_hit(await ask(bus, q=text)) for text in ("1", one, "EIL.csv", "eil", "7", "")]
    assert hits == [one, one, one, None, None, None]
    assert '> {"number":"1","who":"Huber"}' in await command(tmp_path, "messages", "search", "1")
    listed = await command(tmp_path, "messages", "search", "1.csv", "--limit", "1")
    assert ("b1.csv" in listed, "a1.csv" in listed, "there are more messages: add --before" in listed) == (1, 0, 1)
    assert "esb trace ID shows the history of each" in await command(tmp_path, "messages", "search", "1.csv")


@pytest.mark.slow
@pytest.mark.parametrize("query", ["", "7", "file"])
async def test_pages_of_two_stores_leave_no_message_out(tmp_path: Path, query: str) -> None:
    for name in "ab":
        (tmp_path / name).mkdir()
    async with open_bus(tmp_path / "a") as one, open_bus(tmp_path / "b") as other:
        other.clock.advance(0.0005)
        sent = [await send(bus, "7", "file7") for bus in (one, other, one, other, one)]
        found, before = [], ""
        while before is not None:
            page = merged("/search", [await ask(bus, q=query, limit=2, before=before) for bus in (one, other)])
            found, before = [*found, *(item["id"] for item in page["found"])], page["before"]
    assert found == sent[::-1]


async def test_a_hidden_value_finds_nothing_without_unmask(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(
        '[field]\nid = { type = "text" }\ncustomer = { class = "pii" }'
    )
    async with peer(answer(422, "Huber is blocked")) as erp:
        steps, route = '{ check = "order@1" }', 'to = ["erp"]'
        async with open_bus(tmp_path, f'http = "POST {erp.url()}"', steps=steps, route=route) as bus:
            uid = await send(bus, "1", "Huber.json")
            nothing = await ask(bus, q="Meier")
            assert [await ask(bus, q=text) for text in ("Huber", "hub", '"Huber is"')] == [nothing] * 3
            shown = await ask(bus, q="blocked")
            assert (len(shown["found"]), "Huber" in json.dumps(shown)) == (1, False)
            assert await find(bus, q="Huber", unmask="a complaint") == [uid]


async def test_a_key_of_a_hidden_field_finds_nothing_without_unmask(tmp_path: Path) -> None:
    async with open_bus(tmp_path, route='to = ["erp"]\n[bus]\nname = "b"\nhide = ["id"]') as bus:
        uid = await send(bus, "4711")
        assert [await ask(bus, q=text) for text in ("4711", "order=4711", "order 47")] == [await ask(bus, q="4712")] * 3
        assert await find(bus, q="4711", unmask="a complaint") == [uid]
        [action] = (await list_actions(create_control_bus(bus.bus), {"limit": 1}))["actions"]
    assert (action["what"], action["object"], action["why"]) == ("unmask", "search", "a complaint")


async def test_a_search_that_runs_out_of_time_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_bus(tmp_path) as bus:
        await send(bus, "1", "eil.csv")
        monkeypatch.setattr(search, "TIME_LIMIT_S", 0.0)
        monkeypatch.setattr(message_search, "_STEPS_PER_CHECK", 1)
        response = await ask(bus, q="eil")
        assert (response["found"], response["incomplete"]) == ([], True)
    with pytest.raises(AssertionError, match="the search ran out of time"):
        await command(tmp_path, "messages", "search", "eil")
    assert merged("/search", [{**response, "incomplete": False}, response])["incomplete"]


@pytest.mark.slow
async def test_a_search_without_a_hit_says_so(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        await send(bus, "1", "eil.csv")
    assert "no message found. To search the values in bodies" in await command(tmp_path, "messages", "search", "Huber")
    assert "no message found\n" in await command(tmp_path, "messages", "search", "--state", "dead")
    assert "no message found" not in await command(tmp_path, "messages", "search", "eil")


async def test_wrong_criteria_are_refused_with_the_cause(tmp_path: Path) -> None:
    wrong = {"state": "ded", "target": "epr", "before": "x", "q": "x" * 501, "since": "yesterday"}
    async with open_bus(tmp_path) as bus:
        for name, value in wrong.items():
            with pytest.raises((BadRequest, UnknownName), match=r"dead|erp|before must|at most 500|not a time"):
                await ask(bus, **{name: value})


@pytest.mark.slow
async def test_file_names_of_an_older_store_are_found_and_go_with_their_messages(tmp_path: Path) -> None:
    async with open_bus(tmp_path, retain='body = "1h", journey = "1h"') as bus:
        uid = await send(bus, "1", "Eil.csv")
    rewrite_in_version_11(tmp_path / "var" / "esb.db")
    assert uid in await command(tmp_path, "messages", "search", "eil")
    async with open_bus(tmp_path, retain='body = "1h", journey = "1h"') as bus:
        assert await find(bus, q="eil") == [uid]
        await prune_after(bus, 2)
        assert await count_rows(bus, "file_name") == 0


BODIES = {"bodies": "1", "route": "orders", "since": "2020-01-01"}


@pytest.mark.slow
@pytest.mark.parametrize(("rows", "keys"), [(0, ""), (100, ""), (0, OLD_KEY)])
async def test_a_key_or_an_id_is_found_as_people_type_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rows: int, keys: str
) -> None:
    monkeypatch.setattr(message_search, "NEWEST_ROWS", rows)
    monkeypatch.setattr(message_search, "MAX_LISTED_ROWS", rows)
    async with open_bus(tmp_path, keys=keys) as bus:
        plain, third, fourth, oil = [await send(bus, key) for key in ("4702", "P-4725-3", "p-4725-4", "O\u0308l 7")]
        named = await send(bus, "1", "470.csv")
        expected = {
            "order 4702": [plain], "Order: 4702": [plain], "order 4702, plant 7": [plain], "plant 4702": [],
            "p-4725-3": [third], "P-4725": [fourth, third], "ORDER p-47": [fourth, third], "4725": [], "p%": [],
            "öL 7": [oil], "order ÖL": [oil], "470": [named, plain], ", ": [], "order=": [],
            "Order #4702": [plain], "order#4702": [plain], "#4702": [plain], "order # 4702": [plain], "#": [],
            f"…{third[-12:]}": [third], third[:23].upper(): [third],
        }  # fmt: skip
        assert {text: await find(bus, q=text) for text in expected} == expected
        assert [single_hit(await ask(bus, q=text)) for text in ("p-4725-3", "öl")] == [third, None]


@pytest.mark.slow
async def test_a_whole_key_is_found_in_any_capitals_with_each_key_and_goes_with_its_message(tmp_path: Path) -> None:
    sent: list[str] = []
    for keys, value in (("", "McRoe"), (OLD_KEY, "mcrOE"), (f"{NEW_KEY},{OLD_KEY}", "MCROE")):
        async with open_bus(tmp_path, keys=keys, retain='body = "1h", journey = "1h"') as bus:
            sent += [await send(bus, value), await send(bus, f"{value}s")][:1]
            for _ in range(2):
                response = await ask(bus, q="mcroe")
                assert (sorted(item["id"] for item in response["found"]), response["by_key"]) == (sorted(sent), True)
                await until(lambda: not bus.bus.store.keys.earlier)
            if len(sent) == 3:
                await prune_after(bus, 2)
                assert await count_rows(bus, "keyed") == 0


@pytest.mark.slow
async def test_commands_take_the_part_of_an_id_that_only_one_message_has(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        one, other = await send(bus, "4702"), await send(bus, "4703")
    assert (await command(tmp_path, "messages", "show", one[-12:])).startswith(one)
    assert (await command(tmp_path, "trace", "order 4703")).startswith(other)
    with pytest.raises(AssertionError, match=f"C404 .* can mean.*{other}  orders  order 4703.*{one}"):
        await command(tmp_path, "messages", "show", one[:8])


async def test_the_beginning_of_a_key_finds_nothing_in_a_route_that_hides_it(tmp_path: Path) -> None:
    other = '[route.pay]\nfrom = { memory = "pay" }\ndo = [{ read = "json" }]\nkeys = { order = "{body.iban}" }'
    async with open_bus(tmp_path, route=f'to = ["erp"]\n{other}\nto = ["erp"]') as bus:
        await bus.send("pay", '{"iban": "DE4455"}')
        shown = await send(bus, "DE41")
        assert [await find(bus, q=text) for text in ("de4", "de44", "de4455")] == [[shown], [], []]


@pytest.mark.slow
async def test_words_in_bodies_are_found_but_no_hidden_value(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.admin.messages.search.MAX_BODY_BYTES", 500)
    async with open_bus(tmp_path, route='to = ["erp"]\n[bus]\nname = "b"\nhide = ["customer"]') as bus:
        uid = await send(bus, "1", note="Müller &amp; Söhne for Huber", iban="DE4455667788")
        await send(bus, "2", note="Müller" * 100)
        expected = {"söhne MÜLLER": [uid], '"müller & s"': [uid], '"söhne müller"': [], "huber": [], "DE4455": []}
        assert {text: await find(bus, q=text, **BODIES) for text in expected} == expected
        response = await ask(bus, q="müller", **BODIES)
        assert (response["unsearched"], "Huber" in str(response), "DE44" in str(response)) == (1, False, False)
        assert await find(bus, q="huber", unmask="a complaint", **BODIES) == [uid]
        assert await find(bus, q="müller", until="2021-01-01", **BODIES) == []
        with pytest.raises(Forbidden, match="right to see payloads"):
            await ask(bus, q="müller", withhold="1", **BODIES)
        for missing in ("q", "route", "since"):
            with pytest.raises(BadRequest, match="needs words, a route, and a time"):
                await ask(bus, **{name: value for name, value in {"q": "a", **BODIES}.items() if name != missing})
    output = await command(
        tmp_path, "messages", "search", "söhne", "--bodies", "--route", "orders", "--since", "2020-01-01"
    )
    assert (uid in output, "1 body was not searched" in output) == (True, True)


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0, 600])
async def test_a_search_in_the_bodies_of_two_stores_goes_on_where_it_was_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seconds: int
) -> None:
    monkeypatch.setattr(search, "TIME_LIMIT_S", seconds)
    monkeypatch.setattr(search, "_BODIES_OF_BATCH", 2)
    for name in "ab":
        (tmp_path / name).mkdir()
    async with open_bus(tmp_path / "a") as one, open_bus(tmp_path / "b") as other:
        other.clock.advance(0.0005)
        sent = [await send(bus, word) for word in ("nail", "bolt", "nail", "nail") for bus in (one, other)]
        pages, before = [], ""
        while before is not None:
            pages.append(
                merged("/search", [await ask(bus, q="nail", limit=2, before=before, **BODIES) for bus in (one, other)])
            )
            before = pages[-1]["before"]
    assert [item["id"] for page in pages for item in page["found"]] == [*sent[:2], *sent[4:]][::-1]
    assert pages[0]["incomplete"] == (seconds == 0)
