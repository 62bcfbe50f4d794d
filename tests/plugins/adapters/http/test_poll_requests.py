"""A poll by POST, with a cursor, and with a time window."""

import json
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from email.utils import formatdate
from urllib.parse import parse_qsl
from xml.etree import ElementTree

import pytest
from esb_plugins.adapters.http.polling.poll_options import HttpPoll
from esb_plugins.adapters.http.polling.poll_position import describe_position
from esb_plugins.adapters.http.polling.poll_state import state_after_empty_page
from esb_plugins.adapters.http.polling.poll_window import WindowOptions
from support.list_apis import Response, serving
from support.small_configs import errors
from support.waiting import until

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.expressions import Environment
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

REGISTRY = load_plugins()
CONFIG = """esb = 2
[bus]
time_zone = "Europe/Berlin"
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.r]
to = ["out"]
[route.r.from]
every = "10m"
{options}
"""
MIDNIGHT = int(datetime(2026, 10, 24, 22, tzinfo=UTC).timestamp())
"""In Berlin, three hours before the end of summer time."""
ROWS = [{"n": number} for number in range(5)]


class Polling:
    def __init__(self, bus, clock):
        self.bus, self.clock = bus, clock

    async def rested(self):
        """Returns when the source waits for its next poll, and all items are delivered."""
        await until(lambda: self.clock.now() + 600 in self.clock.due_times(), "the poll does not end")
        await self.bus.settled()

    async def again(self, times=1):
        for _ in range(times):
            self.clock.advance(600)
            await self.rested()

    @property
    def numbers(self):
        return sorted(json.loads(body)["n"] for body in self.bus.targets["out"].bodies)

    @property
    def problem(self):
        return self.bus.bus.services.healths["route.r"].reason


@asynccontextmanager
async def polling(folder, api, options, clock=None):
    """A bus whose first poll has ended. Its store stays in the folder."""
    clock = clock or VirtualClock(MIDNIGHT)
    config = load(write_config(folder, CONFIG.format(options=options.replace("URL", api.url)), {}), REGISTRY)
    async with open_config_harness(config, REGISTRY, folder, clock=clock, sources=True) as bus:
        source = Polling(bus, clock)
        await source.rested()
        yield source


SINCE = 'a "b" \\ & <c>'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "place", "media", "read"),
    [
        ('{ {"since": state.since} }', "at", "json", json.loads),
        ('{{"since": "{state.since}"}}', "at", "json", json.loads),
        ("since={state.since}", "at", "x-www-form-urlencoded", lambda body: dict(parse_qsl(body.decode()))),
        ("<q><since>{state.since}</since></q>", "q.at", "xml", lambda b: {e.tag: e.text for e in ElementTree.XML(b)}),
    ],
)
@pytest.mark.parametrize("paging", ['cursor = "body.next"', 'step = "items"\nfirst = 0'])
async def test_each_page_of_a_post_has_the_first_state_and_its_cursor(tmp_path, body, place, media, read, paging):
    def habit(request):
        fields = read(request.body)
        at = int(fields.get("at", 0))
        return {"rows": ROWS[at : at + 2] if fields["since"] == SINCE else [], "next": at + 2 if at < 4 else None}

    options = f"""poll = "POST URL/search"\nbody = '{body}'\nitems = "body.rows"\npage = "body.{place}"\n{paging}
state = {{ since = '"later"' }}\nstart = {{ since = '{SINCE}' }}"""
    with serving(habit) as api:
        async with polling(tmp_path, api, options) as source:
            await source.again()
            assert source.numbers == [0, 1, 2, 3, 4]
    assert {(item.method, item.target, item.headers["Content-Type"]) for item in api.requests} == {
        ("POST", "/search", f"application/{media}")
    }
    assert read(api.requests[-1].body)["since"] == "later"


@pytest.mark.slow
@pytest.mark.parametrize(("more", "numbers"), [("", []), ("partial = true", [0])])
@pytest.mark.parametrize("response", [Response(ROWS[:1], 206), Response(ROWS[:1], 200, {"Link": "</2>; rel=next"})])
async def test_a_poll_without_next_does_not_take_one_page_for_all(tmp_path, caplog, response, more, numbers):
    with serving(lambda _: response) as api:
        async with polling(tmp_path, api, f'poll = "GET URL/"\nitems = "body"\n{more}') as source:
            assert source.numbers == numbers
            assert source.problem.startswith("D541") == (not numbers)
    assert ("further page" in caplog.text) == (not more)


class Changes:
    """An API with one change every five minutes from midnight on, in pages of two. `now` is its own time."""

    def __init__(self, now, *, has_date=True):
        self.now, self.has_date, self.failure, self.windows = now, has_date, lambda request: None, []

    def __call__(self, request):
        start, end = (int(datetime.fromisoformat(request.query[name]).timestamp()) for name in ("from", "to"))
        at = int(request.query.get("at", 0))
        self.windows += [] if at else [((start - MIDNIGHT) // 60, (end - MIDNIGHT) // 60)]
        times = [time for time in range(MIDNIGHT, int(self.now()), 300) if start <= time < end]
        rows = [{"n": (time - MIDNIGHT) // 300} for time in times[at : at + 2]]
        page = {"rows": rows, "next": at + 2 if at + 2 < len(times) else None}
        return self.failure(request) or Response(page, 200, {"Date": formatdate(self.now())} if self.has_date else {})


def window(keys='start = "2026-10-25"'):
    return f"""poll = "GET URL/?from={{period.start}}&to={{period.end}}"
items = "body.rows"\ncursor = "body.next"\npage = "at"\nperiod = {{ {keys} }}"""


@pytest.mark.slow
async def test_windows_follow_each_other_also_when_summer_time_ends(tmp_path):
    clock = VirtualClock(MIDNIGHT + 165 * 60)
    with serving(changes := Changes(clock.now)) as api:
        async with polling(tmp_path, api, window('start = 2026-10-25, longest = "1h"'), clock) as source:
            await source.again(2)
            assert source.numbers == list(range(37))
    assert changes.windows == [(0, 60), (60, 120), (120, 165), (165, 175), (175, 185)]


@pytest.mark.slow
async def test_an_overlap_and_a_delay_give_each_item_once(tmp_path):
    clock = VirtualClock(MIDNIGHT + 720)
    with serving(changes := Changes(clock.now)) as api:
        async with polling(
            tmp_path, api, window('start = "2026-10-25", overlap = "15m", delay = "2m"'), clock
        ) as source:
            await source.again(2)
            assert source.numbers == list(range(6))
    assert changes.windows == [(0, 10), (0, 20), (5, 30)]


@pytest.mark.soak(ci_step=5)
@pytest.mark.slow
@pytest.mark.parametrize("failure", [Response({}, 503), Response({}, 400), {"data": None, "errors": ["busy"]}])
@pytest.mark.parametrize("page", [None, "2"])
@pytest.mark.parametrize("restarts", [False, True])
async def test_nothing_falls_between_two_windows_after_a_failure(tmp_path, failure, page, restarts):
    clock = VirtualClock(MIDNIGHT + 1800)
    with serving(changes := Changes(clock.now)) as api:
        changes.failure = lambda request: failure if request.query.get("at") == page else None
        async with polling(tmp_path, api, window(), clock) as source:
            assert source.problem
            changes.failure = lambda request: None
            await source.again(0 if restarts else 2)
            numbers = source.numbers
        if restarts:
            clock.advance(600)
            async with polling(tmp_path, api, window(), clock) as source:
                await source.again()
                numbers += source.numbers
    assert numbers == list(range(10))


async def test_the_first_window_begins_at_the_first_start_also_after_a_restart(tmp_path):
    with serving(changes := Changes(lambda: MIDNIGHT + 1800)) as api:
        async with polling(tmp_path, api, window(""), VirtualClock(MIDNIGHT + 600)):
            pass
        async with polling(tmp_path, api, window(""), VirtualClock(MIDNIGHT + 1800)) as source:
            assert source.numbers == [2, 3, 4, 5]
    assert changes.windows == [(10, 30)]


@pytest.mark.slow
@pytest.mark.parametrize("has_date", [True, False])
async def test_a_clock_that_was_ahead_leaves_no_gap(tmp_path, has_date):
    options = window('start = "2026-10-25", overlap = "1s"')
    with serving(changes := Changes(lambda: MIDNIGHT + 600, has_date=has_date)) as api:
        async with polling(tmp_path, api, options, VirtualClock(MIDNIGHT + 7200)) as source:
            assert source.numbers == [0, 1]
        changes.now = lambda: MIDNIGHT + 1800
        async with polling(tmp_path, api, options, VirtualClock(MIDNIGHT + 1800)) as source:
            assert source.numbers == [2, 3, 4, 5]


@pytest.mark.slow
async def test_a_clock_that_is_behind_is_reported_and_waited_for(tmp_path):
    with serving(changes := Changes(lambda: MIDNIGHT + 3600)) as api:
        async with polling(tmp_path, api, window(), VirtualClock(MIDNIGHT + 1800)):
            pass
        async with polling(tmp_path, api, window(), VirtualClock(MIDNIGHT + 1200)) as source:
            assert source.problem.startswith("D542")
            await source.again(2)
            assert source.numbers == [6, 7]
    assert changes.windows == [(0, 30), (30, 40)]


def test_a_reset_sets_the_beginning_of_the_next_window():
    options = HttpPoll(poll="GET http://127.0.0.1/", period=WindowOptions())
    saved = json.dumps({"window": {"start": MIDNIGHT}}).encode()
    assert describe_position(options, saved, None) == {"period": "2026-10-24T22:00:00Z"}
    reset = '{"id": "a", "at": 1, "values": {"period": "2026-03-01"}}'
    assert describe_position(options, saved, reset.encode()) == {"period": "2026-03-01"}
    with pytest.raises(ValueError, match="no day or time"):
        describe_position(options, saved, reset.replace("2026-03-01", "March").encode())


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ('poll = "GET URL/"\nbody = "a=1"', "GET has no body"),
        ('poll = "POST URL/"\nitems = "body"\npage = "body.at"', "has no body"),
        ('poll = "GET URL/?from={period.start}"', "not set"),
        ('poll = "GET URL/"\nperiod = {}', "does not use period"),
        (window('start = "yesterday"'), "no day or time"),
    ],
)
def test_the_check_refuses(options, text):
    config = CONFIG.format(options=options.replace("URL", "http://127.0.0.1:1"))
    assert text in " ".join(map(str, errors(config)))


async def test_a_post_has_its_secrets_in_its_body(tmp_path, monkeypatch):
    monkeypatch.setenv("API_KEY", "a-long-key-4711")
    options = """poll = "POST URL/"\nbody = '{ {"all": true} }'\nitems = "body"\nsecrets = { key = "secret:api" }
[secrets]\napi = "env:API_KEY"\n"""
    with serving(lambda _: ROWS[:1]) as api:
        async with polling(tmp_path, api, options) as source:
            assert source.numbers == [0]
    assert api.requests[0].json == {"all": True, "key": "a-long-key-4711"}


@pytest.mark.slow
@pytest.mark.parametrize(("more", "is_down"), [("", True), ("end = [422]", False)])
async def test_the_refusal_of_an_announced_page_is_no_end_by_default(tmp_path, caplog, more, is_down):
    def habit(request):
        return {"data": ROWS[:2], "has_more": True} if request.query["p"] == "1" else Response({}, 422)

    options = f'poll = "GET URL/?p=1"\nitems = "body.data"\npage = "p"\n{more}'
    with serving(habit) as api:
        async with polling(tmp_path, api, options) as source:
            assert (source.numbers, "end = [422]" in source.problem) == ([0, 1], is_down)
    assert "further page" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("last", [1, 3])
async def test_a_full_page_that_comes_twice_is_reported_once(tmp_path, caplog, last):
    with serving(lambda request: ROWS[2 * min(int(request.query["p"]), last) - 2 :][:2]) as api:
        async with polling(tmp_path, api, 'poll = "GET URL/?p=1"\nitems = "body"\npage = "p"') as source:
            await source.again()
    assert caplog.text.count("equals the one before") == (last == 1)


@pytest.mark.slow
async def test_the_token_of_an_empty_page_survives_a_restart(tmp_path):
    pages = {
        "/d": {"value": ROWS, "next": "/last"},
        "/last": {"value": [], "token": "a"},
        "/d?t=a": {"token": "b"},
        "/d?t=b": {"value": [], "token": "b"},
    }
    options = """poll = "GET URL/d?t={optional(state.token)}"\nitems = "body.value"\nnext = "body.next"
start = { token = "" }\nstate = { token = "default(body.token, state.token)" }"""
    with serving(lambda request: pages[request.target]) as api:
        for _ in range(3):
            async with polling(tmp_path, api, options):
                pass
    assert [request.target for request in api.requests] == list(pages)


@pytest.mark.parametrize(
    ("expression", "body"),
    [
        ("state.at + 1", {"value": []}),
        ("body.page + 1", {"value": [], "page": 5}),
        ("body.value[0].id", {"value": []}),
        ("default(body.at, 0)", {"value": []}),
        ("body.at", {"value": [], "at": None}),
        ("body.at", {"value": [], "at": 9, "error": "busy"}),
        ("body.at", {"misspelt": [1], "at": 9}),
    ],
)
def test_an_empty_page_does_not_move_the_state_past_items(expression, body):
    compile = Environment(variables=frozenset({"state", "body"})).compile
    programs, scope = {"at": compile(expression)}, {"state": {"at": 5}, "body": body}
    assert state_after_empty_page(programs, scope, compile("body.value"), has_had_items=False) == {"at": 5}


@pytest.mark.slow
async def test_a_poll_goes_on_at_the_page_that_a_limit_has_refused(tmp_path):
    script = [{"value": ROWS[:2], "next": "/2"}, Response({}, 403, {"Retry-After": "5"}), {"value": ROWS[2:]}]
    options = 'poll = "GET URL/1"\nitems = "body.value"\nnext = "body.next"\nend = [403]'
    with serving(lambda request: script.pop(0)) as api:
        async with polling(tmp_path, api, options) as source:
            await source.again()
    assert [request.path for request in api.requests] == ["/1", "/2", "/2"]


@pytest.mark.slow
async def test_a_selector_follows_the_links_of_an_atom_feed(tmp_path):
    def feed(request):
        more = '<link rel="next" href="/2"/>' if request.path == "/1" else ""
        body = f'<feed><link rel="self" href="/1"/><entry><n>{request.path}</n></entry>{more}</feed>'
        return Response(body.encode(), headers={"Content-Type": "application/atom+xml"})

    options = """poll = "GET URL/1"\nitems = "body.feed.entry"\nnext = 'body.feed.link[@rel="next"]["@href"]'"""
    with serving(feed) as api:
        async with polling(tmp_path, api, options) as source:
            assert source.numbers == ["/1", "/2"], source.problem
