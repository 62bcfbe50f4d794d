"""An API that is asked page by page: each item is one message, and what was taken is remembered with the last of them."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.http.paging import next_address
from esb_plugins.steps.paging import next_link
from support.file_bus import file_bus
from support.http_peer import Peer, answer, peer
from support.waiting import until

from esb import Rejected
from esb.engine.store.outbox.accounting import check_accounting_now

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{{message.id}}.json"
[route.orders]
to = ["out"]
from = {{ poll = "GET {url}", every = "20ms", {more} }}
"""
PAGED = (
    'items = "body.data", next = "body.next", state = { since = "item.at" }, start = { since = 0 },'
    ' headers = { X-Since = "{state.since}" }'
)


def page(*items: Any, status: int = 200, headers: Mapping[str, str] | None = None, **more: Any) -> bytes:
    given = {"Content_Type": "application/json", **(headers or {})}
    return answer(status, json.dumps({"data": items, **more}), **given)


def config_text(there: Peer, more: str, path: str = "/orders?since={{state.since}}") -> str:
    return CONFIG.format(url=there.url(path.replace("{{", "{").replace("}}", "}")), more=more)


def taken(folder: Path) -> list[Any]:
    """The delivered files, by their content."""
    return sorted((json.loads(file.read_bytes()) for file in (folder / "out").glob("*.json")), key=repr)


def asked(there: Peer) -> list[str]:
    return [seen.line.split()[1] for seen in there.seen]


@pytest.mark.slow
async def test_pages_follow_one_another_and_the_state_is_kept_with_the_last_item_r2(tmp_path: Path) -> None:
    first = page({"n": 1, "at": 3}, {"n": 2, "at": 5}, next="/more?cursor=a%2Fb")
    async with peer(first, page({"n": 3, "at": 9}), *[page()] * 1000) as there:
        async with file_bus(tmp_path, config_text(there, PAGED)) as bus:
            await until(lambda: len(there.seen) > 3 and len(taken(tmp_path)) == 3)
            assert (await bus.store.query(check_accounting_now)).balanced
        assert asked(there)[:4] == ["/orders?since=0", "/more?cursor=a%2Fb", "/orders?since=9", "/orders?since=9"]
        assert there.seen[2].headers["x-since"] == "9"
        before = len(there.seen)
        async with file_bus(tmp_path, config_text(there, PAGED)):
            await until(lambda: len(there.seen) > before)
        assert asked(there)[before] == "/orders?since=9", "a new start goes on where the last one stood"
    assert [item["n"] for item in taken(tmp_path)] == [1, 2, 3]


@pytest.mark.slow
async def test_a_page_that_breaks_off_is_asked_for_again_and_no_item_comes_twice_r2(tmp_path: Path) -> None:
    one, two = {"n": 1, "at": 1}, {"n": 2, "at": 2}
    refused = answer(404, "the cursor has expired")
    script = [page(one, one, next="/more"), answer(503), refused, page(one, one, next="/more"), page(two)]
    async with peer(*script, *[page()] * 1000) as there, file_bus(tmp_path, config_text(there, PAGED)):
        await until(lambda: len(there.seen) > 5 and len(taken(tmp_path)) == 3)
    assert asked(there)[:5] == ["/orders?since=0", "/more", "/more", "/orders?since=0", "/more"]
    assert [item["n"] for item in taken(tmp_path)] == [1, 1, 2], "two items that are alike are two"


@pytest.mark.slow
async def test_pages_are_counted_until_one_is_empty(tmp_path: Path) -> None:
    more = 'items = "body.data", page = "p"'
    script = [page({"n": 1}), page({"n": 2}), *[page()] * 1000]
    async with peer(*script) as there, file_bus(tmp_path, config_text(there, more, "/orders?size=1")):
        await until(lambda: len(there.seen) > 3 and len(taken(tmp_path)) == 2)
    assert asked(there)[:4] == ["/orders?size=1", "/orders?size=1&p=1", "/orders?size=1&p=2", "/orders?size=1"]


@pytest.mark.slow
async def test_an_unchanged_response_is_no_message(tmp_path: Path) -> None:
    """RFC 9110, 13.1.2: the tag of the last answer is shown, and 304 ends the round."""
    tagged = answer(200, '{"n": 1}', Content_Type="application/json", ETag='"v1"')
    async with peer(tagged, *[answer(304)] * 1000) as there, file_bus(tmp_path, config_text(there, "", "/orders")):
        await until(lambda: len(there.seen) > 3 and len(taken(tmp_path)) == 1)
    assert {seen.headers.get("if-none-match") for seen in there.seen[1:]} == {'"v1"'}


@pytest.mark.slow
async def test_a_200_with_the_same_tag_makes_messages_only_of_changed_items(tmp_path: Path) -> None:
    script = [page({"n": n}, headers={"ETag": '"v1"'}, at=at) for at, n in enumerate((1, 1, 1, 2, 2))]
    async with peer(*script, *[answer(304)] * 1000) as there:
        async with file_bus(tmp_path, config_text(there, 'items = "body.data"', "/orders")) as bus:
            await until(lambda: len(there.seen) > len(script) and {"n": 2} in taken(tmp_path))
            assert (await bus.store.query(check_accounting_now)).balanced
        assert taken(tmp_path) == [{"n": 1}, {"n": 2}]


@pytest.mark.slow
async def test_an_unchanged_response_is_no_message_after_a_restart_either(tmp_path: Path) -> None:
    tagged = answer(200, '{"n": 1}', Content_Type="application/json", ETag='"v1"')
    async with peer(tagged, *[answer(304)] * 1000) as there:
        async with file_bus(tmp_path, config_text(there, "", "/orders")):
            await until(lambda: len(there.seen) > 1 and len(taken(tmp_path)) == 1)
        before = len(there.seen)
        async with file_bus(tmp_path, config_text(there, "", "/orders")):
            await until(lambda: len(there.seen) > before)
    assert there.seen[before].headers.get("if-none-match") == '"v1"'


@pytest.mark.slow
async def test_the_validator_of_a_page_counts_only_for_that_page_and_only_after_it_was_stored(tmp_path: Path) -> None:
    """304 ends the round: it would leave out what was not asked for yet."""
    tag = {"ETag": '"v1"'}
    first = page({"n": 1, "at": 1}, next="/more", headers=tag)
    script = [page(7, headers=tag), first, answer(404), first, page({"n": 2, "at": 1}), first, page({"n": 3, "at": 1})]
    more = 'items = "body.data", next = "body.next", state = { since = "item.at" }'
    async with peer(*script, *[page()] * 1000) as there, file_bus(tmp_path, config_text(there, more, "/orders")):
        await until(lambda: len(there.seen) > len(script))
    assert not [seen.line for seen in there.seen[: len(script)] if "if-none-match" in seen.headers]


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (answer(200, '{"data": 7}', Content_Type="application/json"), "D446"),
        (answer(200, "{", Content_Type="application/json"), "D446"),
        (page({"n": 1}), "M251"),
        (answer(401), "D430"),
    ],
)
@pytest.mark.slow
async def test_a_page_that_cannot_be_taken_is_reported_and_taken_when_it_can_be(
    output: bytes, reason: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with peer(output, page({"n": 7, "at": 1})) as there, file_bus(tmp_path, config_text(there, PAGED)):
        await until(lambda: len(taken(tmp_path)) == 1)
    assert f"route.orders is down: {reason}" in caplog.text
    assert [item["n"] for item in taken(tmp_path)] == [7]


@pytest.mark.parametrize(
    ("header", "found"),
    [
        ('<https://a/x?p=2>; rel="next", <https://a/x?p=9>; rel="last"', "https://a/x?p=2"),
        ('<https://a/x?p=1>; rel="prev", </x?p=3>; title="a, b"; rel="last next"', "/x?p=3"),
        ("<https://a/x>;rel=next", "https://a/x"),
        ('<https://a/x>; rel="nextish"', None),
        ("", None),
    ],
)
def test_the_next_page_is_read_from_a_link_header(header: str, found: str | None) -> None:
    assert next_link(header) == found


def test_a_next_page_stays_at_its_host() -> None:
    assert next_address("https://a.example/x?p=1", "?p=2") == "https://a.example/x?p=2"
    assert next_address("https://a.example/x", "https://a.example:443/y") == "https://a.example:443/y"
    assert next_address("https://a.example:8443/x", "http://A.example/y?p=2") == "https://a.example:8443/y?p=2"
    for bad in ("https://b.example/", "http://b.example/", "//b.example/", "file:///etc/passwd", 7):
        with pytest.raises(Rejected):
            next_address("https://a.example/x", bad)
