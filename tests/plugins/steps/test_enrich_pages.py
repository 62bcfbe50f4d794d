"""A step gets all pages of a list, or holds its message: it never takes a part for the whole."""

import json
import logging
import threading
from contextlib import asynccontextmanager

import pytest
from support import held_items
from support.list_apis import Response, serving
from support.message_outcomes import fate
from support.small_configs import errors
from support.waiting import until

from esb import Answer
from esb.admin.store.dead_letter_queries import Selection
from esb.config.loader import load
from esb.dry_run.replan import open_replanner
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.staged import sequential_requests
from esb.engine.store.staged.open_messages import stored_messages
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[bus]
drain = "10ms"
[defaults]
owner = "tests@example.org"
[target.api]
http = "{call}"
{target}
[target.undo]
memory = "undo"
[target.out]
memory = "out"
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {step}]
to = [{to}]
[route.next]
from = {{ route = true }}
to = ["out"]
"""
ROWS = [{"n": number} for number in range(5)]


def enrich(options=""):
    return f"""{{ enrich = "api", with = '{{ {{"customer": body.id}} }}', into = "body.all"{options and ", "}{options} }}"""


def config_text(step, url="http://127.0.0.1:1", call="GET URL/v1/rows?c={body.customer}", **more):
    more = {"target": "", "to": '"out"', **more}
    return CONFIG.format(step=step, call=call.replace("URL", url), **more)


@asynccontextmanager
async def asking(habit, step, **more):
    """Sends one message. Gives the bus, the API, and the id of the message."""
    with serving(habit) as api:
        async with open_harness(config_text(step, api.url, **more), real=["api"]) as bus:
            uid = (await bus.send("r", '{"id": 7}')).id
            await bus.settled()
            yield bus, api, uid


def lists(bus):
    return [json.loads(body)["all"] for body in bus.targets["out"].bodies]


def part(at):
    return ROWS[int(at) : int(at) + 2]


def after(at):
    return int(at) + 2 if int(at) + 2 < len(ROWS) else None


def by_link(request):
    at = request.query.get("at", 0)
    return Response(part(at), headers={"Link": f'</v1/rows?at={after(at)}>; rel="next"'} if after(at) else {})


def by_relative_address(request):
    assert request.path == ("/v1/rows" if "c" in request.query else "/v1/more/rows")
    at = request.query.get("at", 0)
    return {"data": part(at), "next": after(at) and ("more/rows?at=2" if not at else f"?at={after(at)}")}


def by_number(request):
    return {"data": part(2 * int(request.query.get("page", 1)) - 2)}


def by_number_until_404(request):
    return page if (page := by_number(request))["data"] else Response({}, 404)


def by_header(request):
    at = request.query.get("c+c", "0 &/")[0]
    return Response(part(at), 206, {"X-Next": f"{after(at)} &/" if after(at) else ""})


def by_cursor_in_body(request):
    (at,) = request.json.get("variables", {}).get("after", [0])
    assert request.json["customer"] == 7
    return {"nodes": part(at), "endCursor": [at + 2], "hasNextPage": bool(after(at))}


def by_xml(request):
    rows = "".join(f"<Row><n>{row['n']}</n></Row>" for row in by_number(request)["data"])
    return Response(f"<Rows>{rows}\n</Rows>".encode(), headers={"Content-Type": "application/xml"})


LINK = 'items = "body", next = "Link"'
NUMBERS = 'items = "body.data", page = "page"'
GRAPHQL = 'items = "body.nodes", cursor = "body.hasNextPage ? body.endCursor : null", page = "body.variables.after"'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("habit", "options", "call", "requests"),
    [
        (by_link, f"{LINK}, pages = 3", "GET URL/v1/rows", 3),
        (by_relative_address, 'items = "body.data", next = "body.next"', "GET URL/v1/rows?c=7", 3),
        (by_number, f"{NUMBERS}, pages = 3", "GET URL/rows", 5),
        (by_number, NUMBERS, "GET URL/rows?page=1", 4),
        (by_number_until_404, f"{NUMBERS}, first = 1", "GET URL/rows", 4),
        (lambda request: part(request.query.get("offset", 0)), 'items = "body", page = "offset"', "GET URL/rows", 4),
        (lambda request: part(request.query["n"]), 'items = "body", page = "n", step = 2', "GET URL/rows?n=0", 4),
        (by_header, """items = "body", cursor = 'header["X-Next"]', page = "c+c" """, "GET URL/rows", 3),
        (by_cursor_in_body, GRAPHQL, "POST URL/graphql", 3),
        (by_xml, 'items = "body.Rows.Row", page = "page", first = 1', "GET URL/rows", 4),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_the_items_of_all_pages_are_one_list(habit, options, call, requests):
    async with asking(habit, enrich(options), call=call) as (bus, api, uid):
        assert (await fate(bus, uid))[0] == "done"
        assert [[{"n": int(row["n"])} for row in rows] for rows in lists(bus)] == [ROWS]
        assert len(api.requests) == requests


@pytest.mark.slow
@pytest.mark.parametrize(("more", "method"), [("", "GET"), (', next_method = "POST"', "POST")])
async def test_a_next_address_is_requested_with_get_unless_the_step_says_post(more, method):
    async with asking(by_link, enrich(LINK + more), call="POST URL/v1/rows") as (bus, api, _):
        assert [request.method for request in api.requests] == ["POST", method, method]
        assert lists(bus) == [ROWS]


def second_page(response):
    return lambda request: response if "at" in request.query else by_link(request)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("habit", "options", "reason"),
    [
        (by_link, f"{LINK}, pages = 2", "more than 2 pages"),
        (by_number, f"{NUMBERS}, pages = 2", "more than 2 pages"),
        (second_page(Response({}, 404)), LINK, "page 2"),
        (second_page({"errors": ["too busy"]}), LINK, "report of an error"),
        (second_page(Response(b"<html>", headers={"Content-Type": "text/html"})), LINK, "it is a web page"),
        (lambda _: Response(ROWS, headers={"Link": "</again>; rel=next"}), LINK, "leads back"),
        (lambda _: Response(ROWS, headers={"Link": "<http://localhost/x>; rel=next"}), LINK, "another host"),
        (lambda _: {"data": ROWS, "has_more": True}, 'items = "body.data", next = "body.nxt"', "has_more"),
        (lambda _: {"data": ROWS, "has_more": True}, f"{NUMBERS}, first = 1", "has_more"),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_a_list_that_is_not_whole_holds_the_message_whatever_miss_says(habit, options, reason):
    async with asking(habit, enrich(f"{options}, miss = []")) as (bus, _, uid):
        state, text = await fate(bus, uid)
        assert (state, lists(bus)) == ("quarantined", [])
        assert reason in text


@pytest.mark.slow
@pytest.mark.parametrize("body", [{"data": []}, {"other": ROWS}])
async def test_miss_applies_to_an_empty_list_and_to_an_absent_one(body):
    async with asking(lambda _: body, enrich(f'{NUMBERS}, miss = "none"')) as (bus, _, _):
        assert lists(bus) == ["none"]


async def release(bus):
    await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
    bus.bus.outbound.wake()
    await bus.settled()


async def test_a_released_message_reads_all_pages_again():
    check = "{ set = { 'body.last' = 'body.all[4].n' } }"
    async with asking(lambda _: ROWS[:2], f"{enrich(LINK)}, {check}") as (bus, api, uid):
        assert (await fate(bus, uid))[0] == "quarantined"
        api.habit = by_link
        await release(bus)
        assert lists(bus) == [ROWS]


@pytest.mark.slow
async def test_after_a_stop_the_step_goes_on_with_the_next_page(tmp_path):
    stopped, registry = threading.Event(), load_plugins()

    def habit(request):
        if request.query.get("at") == "4":
            stopped.wait(30)
        return by_link(request)

    with serving(habit) as api:
        config = load(write_config(tmp_path, config_text(enrich(LINK), api.url), {}), registry)
        async with open_config_harness(config, registry, tmp_path, real=["api"]) as bus:
            await bus.send("r", '{"id": 7}')
            await until(lambda: len(api.requests) >= 3)
        stopped.set()
        async with open_config_harness(config, registry, tmp_path, real=["api"], clock=bus.clock) as bus:
            await bus.advance(60)
            assert lists(bus) == [ROWS]
    assert [request.query.get("at") for request in api.requests] == [None, "2", "4", "4"]


async def test_a_dry_run_uses_the_stored_response_of_each_page():
    async with asking(by_link, f'{enrich(LINK)}, {{ write = "json" }}') as (bus, api, uid):
        store = bus.bus.store
        (row,) = await store.query(lambda db: db.execute("SELECT id FROM message WHERE uid = ?", (uid,)).fetchone())
        (message,) = await store.read(stored_messages, [row], store.bodies.file)
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as replanner:
            assert json.loads(replanner.plan(message).deliveries[0].body.data)["all"] == ROWS
        assert len(api.requests) == 3


USERS = {
    "enrich": {"step": enrich()},
    "ask": {"step": '{ ask = ["api"], into = "body.all" }'},
    "loop": {"step": '{ loop = "api", into = "body.all", while = "false", most = 2 }'},
    "saga": {"step": '{ saga = [{ ask = "api", undo = "undo" }], into = "body.all" }'},
    "response": {"step": '{ write = "json" }', "to": '{ target = "api", response = "route:next" }'},
}
PARTS = [
    Response(ROWS, headers={"Link": '</last>; rel="last", </2>; rel="next"'}),
    Response(ROWS, 206, {"Content-Range": "items 0-4/9"}),
]


@pytest.mark.soak(ci_step=2)
@pytest.mark.slow
@pytest.mark.parametrize("user", USERS)
@pytest.mark.parametrize("response", PARTS)
async def test_one_page_is_not_taken_for_the_whole(user, response, caplog):
    async with asking(lambda _: response, call="GET URL/rows", **USERS[user]) as (bus, _, _):
        assert bus.targets["out"].bodies == []
        assert len(bus.targets["undo"].bodies) == (user == "saga")
        (reason,) = await bus.bus.store.read(
            lambda db: db.execute("SELECT reason FROM message WHERE state = 'quarantined'").fetchone()
        )
        assert "further page" in reason


@pytest.mark.slow
@pytest.mark.parametrize("user", USERS)
async def test_a_target_can_allow_one_page_of_several(user, caplog):
    async with asking(lambda _: PARTS[0], call="GET URL/rows", **USERS[user], target="partial = true") as (bus, _, _):
        assert len(bus.targets["out"].bodies) == 1
    assert "further page" not in caplog.text


async def test_a_released_response_goes_on():
    async with asking(lambda _: PARTS[0], call="GET URL/rows", **USERS["response"]) as (bus, _, _):
        await release(bus)
        assert [json.loads(body) for body in bus.targets["out"].bodies] == [ROWS]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "is_whole"),
    [
        (Response(ROWS, 206, {"Content-Range": "0-4/5"}), True),
        (Response(ROWS, headers={"Link": '</1>; rel="prev"'}), True),
        ({"has_more": False, "nextPageToken": "", "note": '"has_more": true'}, True),
        ({"value": ROWS, "@odata.nextLink": "/2"}, False),
        ({"link": [{"relation": "next", "url": "/2"}]}, False),
    ],
)
async def test_the_signs_of_a_further_page(response, is_whole):
    async with asking(lambda _: response, enrich()) as (bus, _, _):
        assert len(lists(bus)) == is_whole


async def test_a_log_before_requests_writes_its_line_once(caplog):
    caplog.set_level(logging.INFO, "esb.steps")
    inner = '{ cases = [{ otherwise = true, do = [{ log = "inner" }] }] }'
    steps = f'{{ log = "first" }}, {inner}, {enrich(LINK)}, {{ log = "between" }}, {enrich(LINK)}, {{ log = "last" }}'
    async with asking(by_link, steps) as (bus, _, _):
        assert lists(bus) == [ROWS]
    assert [line.message for line in caplog.records if line.name == "esb.steps"] == [
        "first",
        "inner",
        "between",
        "last",
    ]


@pytest.mark.parametrize(
    ("step", "text"),
    [
        (enrich('next = "Link"'), "pages need items"),
        (enrich('items = "body", cursor = "body.c"'), "cursor needs page"),
        (enrich('items = "body", next = "local.next"'), "cannot use local"),
        (enrich(f'{LINK}, cache = "1m"'), "not cached"),
        (enrich(LINK).replace('"api"', '"undo"'), "cannot be asked for a page"),
        (f'{{ loop = [{enrich()}], while = "true", most = 3 }}', '{ loop = "api"'),
    ],
)
def test_the_check_names_what_works(step, text):
    assert text in " ".join(map(str, errors(config_text(step))))


async def test_a_next_address_that_repeats_a_secret_is_stored_without_it_and_sent_with_it(monkeypatch):
    monkeypatch.setenv("API_KEY", "a-long-key-4711")

    def habit(request):
        assert (request.path, request.query["key"]) == ("/a-long-key-4711/rows", "a-long-key-4711")
        at = request.query.get("at", 0)
        return {"data": part(at), "next": after(at) and f"{request.path}?at={after(at)}&key={request.query['key']}"}

    more = {"call": "GET URL/{secret:api}/rows?key={secret:api}", "target": '[secrets]\napi = "env:API_KEY"'}
    async with asking(habit, enrich('items = "body.data", next = "body.next"'), **more) as (bus, _, _):
        assert lists(bus) == [ROWS]
        assert "a-long-key" not in await bus.bus.store.read(
            lambda db: repr(
                [tuple(row) for table in ("answer", "delivery") for row in db.execute(f"SELECT * FROM {table}")]
            )
        )


@pytest.mark.slow
async def test_the_work_for_a_page_does_not_grow_with_the_pages_before_it(monkeypatch):
    reads, decode, tree = [], sequential_requests.unpack_response, Answer.tree
    monkeypatch.setattr(sequential_requests, "unpack_response", lambda *given: reads.append("store") or decode(*given))
    monkeypatch.setattr(Answer, "tree", lambda *given: reads.append("step") or tree(*given))

    def habit(request):
        return [{"n": at}] if (at := int(request.query["page"])) < 30 else []

    async with asking(habit, enrich('items = "body", page = "page", first = 1')) as (bus, _, _):
        assert lists(bus) == [[{"n": at} for at in range(1, 30)]]
    assert reads.count("store") < 2 * 30 and reads.count("step") < 4 * 30


def until_page(last):
    return lambda request: {"data": part(2 * min(int(request.query.get("page", 1)), last) - 2)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("last", "more", "rows"), [(1, "", None), (2, "", None), (3, "", 5), (1, ", repeats = true", 2)]
)
@pytest.mark.parametrize("first", ["", ", first = 1"])
async def test_a_repeated_page_ends_the_list_only_if_it_is_short_or_the_step_says_so(last, more, rows, first):
    async with asking(until_page(last), enrich(NUMBERS + first + more)) as (bus, _, uid):
        assert lists(bus) == ([] if rows is None else [ROWS[:rows]])
        assert ("repeats = true" in (await fate(bus, uid))[1]) == (rows is None)


@pytest.mark.slow
@pytest.mark.parametrize(("more", "found"), [("", []), (", end = [422]", [ROWS[:2]])])
async def test_a_refusal_of_an_announced_page_is_no_end_by_default(more, found):
    def habit(request):
        return {"data": ROWS[:2], "has_more": True} if request.query["page"] == "1" else Response({}, 422)

    async with asking(habit, enrich(f"{NUMBERS}, first = 1{more}")) as (bus, _, _):
        assert lists(bus) == found
