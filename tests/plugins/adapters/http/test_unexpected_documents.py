"""A poll or a response that is not the expected document is held, by the evidence of earlier ones."""

from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest
from support.http_peer import Peer, answer, peer
from support.small_configs import registry
from support.waiting import until

from esb.config.loader import load
from esb.testing.harness import Harness, open_config_harness, write_config

pytestmark = pytest.mark.slow

HEAD = 'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n'
SENDS = f"""{HEAD}route.r = {{ from.memory = "r", do = [{{ read = "json" }}], to = ["api"] }}
[target.api]
http = "POST URL"
"""
ASKS = SENDS.replace('}], to = ["api"]', '}, { enrich = "api", with = "1", into = "body.a" }], to = ["out"]')
POLLS = f"""{HEAD}[route.r]
to = ["out"]
[route.r.from]
poll = "GET URL?from={{period.start}}&to={{period.end}}"
every = "10s"
period = {{ start = "2020-01-01" }}
"""
WAIVER = '\n[[waive]]\ncode = "W481"\nat = "{}"\ndoubt = "unexpected-document"\nreason = "right"\n'
PAGE = answer(200, "<!DOCTYPE html><html><body>Hello soon</body></html>", content_type="text/html")


def document(text: str) -> bytes:
    return answer(200, text, content_type="application/xml" if text.startswith("<") else "application/json")


GOOD = document('{"status": "ok", "data": [{"id": 1}]}')
ERROR = document('{"status": "error", "message": "expired"}')


def run(folder: Path, text: str, there: Peer) -> AbstractAsyncContextManager[Harness]:
    config = load(write_config(folder, text.replace("URL", there.url()), {}), registry())
    return open_config_harness(config, registry(), folder, real=["api"], sources="poll" in text)


async def send(bus: Harness, count: int = 1) -> None:
    for _ in range(count):
        await bus.send("r", b'{"id": 1}')
        assert await bus.run_until_done(600)


async def states(bus: Harness, table: str) -> list[str]:
    return await bus.bus.store.read(
        lambda db: [state for (state,) in db.execute(f"SELECT state FROM {table} ORDER BY id")]
    )


def windows(there: Peer) -> list[list[str]]:
    """The parts of each request with the start and the end of its window."""
    return [request.line.split("&") for request in there.seen]


async def poll(bus: Harness, there: Peer, count: int) -> str:
    """The health of the source after so many polls in all."""
    healths = bus.bus.services.healths
    if count > 1:
        healths.pop("route.r")
        await bus.advance(10)
    await until(lambda: len(there.seen) >= count and "route.r" in healths and (count > 1 or bus.targets["out"].bodies))
    await bus.settled()
    return healths["route.r"].state


@pytest.mark.parametrize(
    ("text", "script", "is_held"),
    [
        (SENDS, [GOOD, PAGE], True),
        (SENDS + 'ok = "status in [200, 204]"', [answer(204), PAGE], True),
        (SENDS + "batch = { count = 1 }", [GOOD, PAGE], True),
        (SENDS, [GOOD, document('{"success": false, "error": "closed"}')], True),
        (ASKS, [GOOD, PAGE], True),
        (
            ASKS.replace('a" }]', 'a" }, { keep = "!has(body.a.error)", reason = "x" }]'),
            [GOOD, document('{"error": "unknown"}')],
            False,
        ),
        (SENDS, [PAGE, answer(204), PAGE], False),
        (SENDS + "ok = 'reply.contains(\"soon\")'", [answer(200, "soon"), PAGE], False),
    ],
    ids=["page", "after no content", "batch", "error", "enrich", "error that is read", "always pages", "ok"],
)
async def test_an_unexpected_response_is_held(tmp_path, text, script, is_held):
    async with peer(*script) as there, run(tmp_path, text, there) as bus:
        await send(bus, len(script))
        assert (set(await states(bus, "delivery")) != {"delivered"}) == is_held


@pytest.mark.parametrize(
    ("text", "table", "state"),
    [
        (SENDS, "delivery", "parked"),
        (SENDS.replace("POST", "PUT"), "delivery", "parked"),
        (SENDS + WAIVER.format("target.api"), "delivery", "delivered"),
        (SENDS + WAIVER.format("target.api").replace("unexpected-document", "not-found-page"), "delivery", "parked"),
        (ASKS, "message", "quarantined"),
    ],
    ids=["POST", "PUT", "waived", "another doubt is waived", "enrich"],
)
async def test_esb_holds_each_unexpected_response_also_after_a_restart(tmp_path, text, table, state):
    async with peer(GOOD, PAGE, PAGE) as there:
        async with run(tmp_path, text, there) as bus:
            await send(bus)
        async with run(tmp_path, text, there) as bus:
            await send(bus, 2)
            assert (await states(bus, table))[1:] == [state, state]


@pytest.mark.parametrize(
    ("items", "good", "other", "health"),
    [
        ('items = "body.data"', GOOD, ERROR, "down"),
        ('items = "body.data[*]"', GOOD, document('{"code": 401, "data": null}'), "down"),
        ('items = "body.L.O"', document("<L><O><a>1</a></O></L>"), document("<Error>no</Error>"), "down"),
        ('items = "body.data"', GOOD, document('{"Success": false, "data": []}'), "down"),
        ("""items = 'body.?ok.orValue(true) ? body.data : []'""", GOOD, document('{"ok": false, "data": []}'), "up"),
        ("", GOOD, document('{"Success": false}'), "down"),
        ('items = "body.data"', GOOD, document('{"Errors": ["shard 2"], "data": [{"id": 2}]}'), "down"),
        ('items = "body.data"', GOOD, document('{"error": {"code": 0}, "data": [{"id": 2}]}'), "up"),
        ("", GOOD, PAGE, "down"),
        ("", PAGE, PAGE, "up"),
        ('items = "body.data"', GOOD, document('{"status": "ok", "count": 0}'), "up"),
        ('items = "body.data"', GOOD, document('{"message": "no results"}'), "up"),
        ('items = "body.data"' + WAIVER.format("route.r.from"), GOOD, ERROR, "up"),
    ],
    ids=[
        "error",
        "null",
        "xml",
        "refusal",
        "refusal that is read",
        "refusal as the only item",
        "errors beside items",
        "no error",
        "page",
        "always pages",
        "omitted",
        "no results",
        "waived",
    ],
)
async def test_an_unexpected_page_moves_no_position(tmp_path, items, good, other, health):
    async with peer(good, other, other, good) as there, run(tmp_path, POLLS + items + "\n", there) as bus:
        assert [await poll(bus, there, count) for count in (1, 2, 3, 4)] == ["up", health, health, "up"]
        assert (windows(there)[1][0] == windows(there)[3][0]) == (health == "down")


async def test_a_window_grows_past_an_empty_page_with_names_of_its_own(tmp_path):
    empty = document('{"hinweis": "keine Treffer"}')
    async with peer(GOOD, empty, GOOD) as there, run(tmp_path, POLLS + 'items = "body.data"', there) as bus:
        assert [await poll(bus, there, count) for count in (1, 2, 3)] == ["up", "down", "up"]
    _, (start, end), (next_start, next_end) = windows(there)
    assert next_start == start
    assert next_end > end


async def test_a_window_keeps_its_end_once_it_has_given_items(tmp_path):
    first = document('{"data": [{"id": 1}], "next": "/second"}')
    text = POLLS + 'items = "body.data"\nnext = "body.next"'
    async with peer(first, ERROR, ERROR, ERROR) as there, run(tmp_path, text, there) as bus:
        await until(lambda: "D543" in str(bus.bus.services.healths.get("route.r")))
        await poll(bus, there, 3)
        await poll(bus, there, 4)
    assert there.seen[0].line == there.seen[3].line


async def test_enrich_does_not_cache_an_unexpected_response(tmp_path):
    text = ASKS.replace('with = "1"', 'with = "{body.id}", cache = "1h"')
    async with peer(GOOD, PAGE, GOOD) as there, run(tmp_path, text, there) as bus:
        await bus.send("r", b'{"id": 2}')
        assert await bus.run_until_done(600)
        await send(bus, 2)
        assert [b"soon" in body for body in bus.targets["out"].bodies] == [False, False]


@pytest.mark.parametrize(
    ("last", "state"), [(ERROR, "quarantined"), (document('{"status": "ok"}'), "done")], ids=["error", "end"]
)
async def test_esb_holds_a_list_of_enrich_that_ends_with_an_unexpected_page(tmp_path, last, state):
    text = ASKS.replace('with = "1"', 'with = "1", items = "body.data", page = "page", first = 1')
    async with peer(GOOD, last) as there, run(tmp_path, text, there) as bus:
        await send(bus)
        assert await states(bus, "message") == [state]


async def test_the_advice_of_a_poll_names_all_keys_of_a_waiver(tmp_path):
    async with peer(GOOD, PAGE) as there, run(tmp_path, POLLS, there) as bus:
        await poll(bus, there, 1)
        await poll(bus, there, 2)
        assert 'code = "W481", at = "route.r.from", doubt = "unexpected-document"' in str(
            bus.bus.services.healths["route.r"]
        )


def page(text: str) -> bytes:
    return answer(200, f"<html><body>{text}</body></html>", content_type="text/html")


def statuses(text: str) -> bytes:
    return answer(207, text, content_type="application/xml" if text.startswith("<") else "application/json")


BATCH = SENDS + "batch = { count = 1 }"
EACH = SENDS + "batch = { count = 1, each = 'reply[i].id == 1' }"
DAV = '<multistatus xmlns="DAV:"><response><status>HTTP/1.1 {}</status></response></multistatus>'
FIRST_ANSWERS = {
    "maintenance": (SENDS, page("Down for maintenance"), "parked"),
    "login": (SENDS, page('<input name="p" type="password">'), "parked"),
    "thanks": (SENDS, page("Thank you. We have your maintenance request."), "delivered"),
    "no success": (SENDS, document('{"success": false}'), "parked"),
    "no success of a batch": (BATCH, document('{"success": false}'), "parked"),
    "success": (SENDS, document('{"success": true, "errors": []}'), "delivered"),
    "a verdict that ok reads": (SENDS + "ok = 'has(reply.ok)'", document('{"ok": false}'), "delivered"),
    "waived": (SENDS + WAIVER.format("target.api"), document('{"success": false}'), "delivered"),
    "failed item": (SENDS, statuses('{"items": [{"status": 201}, {"status": 422}]}'), "parked"),
    "failed item of a batch": (BATCH, statuses('[{"id": 1, "error": "unknown"}]'), "parked"),
    "failed item in a 200": (BATCH, document('[{"id": 1, "success": false}]'), "parked"),
    "errors in a 200": (BATCH, document('{"errors": true, "items": [{"index": {"status": 400}}]}'), "parked"),
    "good items in a 200": (BATCH, document('[{"success": true, "errors": [], "status": "rejected"}]'), "delivered"),
    "an item of no batch": (SENDS, document('{"checks": [{"ok": false}]}'), "delivered"),
    "an item that each judges": (EACH, statuses('[{"id": 1, "status": 409}]'), "delivered"),
    "good items": (SENDS, statuses('{"items": [{"status": 201, "id": 404}], "failed": 0}'), "delivered"),
    "failed WebDAV": (SENDS, statuses(DAV.format("423 Locked")), "parked"),
    "good WebDAV": (SENDS, statuses(DAV.format("200 OK")), "delivered"),
}


@pytest.mark.parametrize(("text", "response", "state"), FIRST_ANSWERS.values(), ids=FIRST_ANSWERS)
@pytest.mark.soak(ci_step=5)
async def test_a_first_answer_is_held_if_it_tells_of_a_failure(tmp_path, text, response, state):
    async with peer(response) as there, run(tmp_path, text, there) as bus:
        await send(bus)
        assert await states(bus, "delivery") == [state]
