"""A 404 that a step expects is a response, and a refusal is not "not found"."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from support.released_orders import release

from esb import Incoming, Reply
from esb.config.loader import load
from esb.engine.ingress.source_runner import SourceState
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """esb = 2
defaults = { owner = "tests@example.org" }
[retry.short]
transient = { attempts = 2, first = "1s" }
permanent = { pause_after = "3 in a row" }
[target.crm]
http = "GET http://127.0.0.1:1/customers/{body}"
retry = "short"
[target.either]
any_of = ["crm", "spare"]
retry = "short"
[target.spare]
http = "GET http://127.0.0.1:2/customers/{body}"
[target.erp]
memory = "erp"
[route.asking]
do = [{ read = "json" }, { enrich = "crm", with = "{body}", into = "local.x" }, { reply = "{local.x}" }]
from = { route = true }
[route.passing]
from = { route = true, reply = "from:crm" }
do = [{ read = "json" }]
to = ["crm"]
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, { STEP, with = "{body.id}", into = "body.x" }, { write = "json" }]
to = ["erp"]
"""
NULL = 'enrich = "crm", miss = "null"'
LOOKUPS = [
    NULL,
    'enrich = "crm", default = 0',
    'enrich = "crm", items = "body.rows", miss = []',
    'enrich = "either", miss = 0',
    'ask = "crm", missing = "null"',
    'ask = ["crm"], missing = "null"',
]
CALLS = ['enrich = "route:asking", miss = "null"', 'enrich = "route:passing", miss = "null"']
FOUND = Reply(status=200, body=b'{"rows":[7]}')


def config_of(step: str) -> str:
    return CONFIG.replace("STEP", step)


async def look_up(bus: Harness, *answers: int | Reply) -> None:
    for answer in answers:
        bus.targets["crm"].answer(answer)
        await bus.send("r", json.dumps({"id": answer if isinstance(answer, int) else 200}))
        await bus.settled()


async def states(bus: Harness) -> list[str]:
    query = "SELECT state FROM message WHERE route = 'r' ORDER BY id"
    return await bus.bus.store.query(lambda db: [state for (state,) in db.execute(query)])


def pauses(bus: Harness) -> list[str]:
    return [lane.flow.pause.reason for lane in bus.bus.outbound.lanes.values() if lane.flow.pause]


@pytest.fixture
async def port() -> AsyncIterator[int | None]:
    """A server that responds with the status at the end of the path."""

    async def respond(request: web.BaseRequest) -> web.Response:
        return web.json_response({}, status=int(request.url.name))

    async with RawTestServer(respond) as server:
        yield server.port


@pytest.mark.parametrize("step", LOOKUPS)
@pytest.mark.soak(ci_step=5)
async def test_expected_misses_are_no_failures(step: str) -> None:
    async with open_harness(config_of(step)) as bus:
        await look_up(bus, FOUND, 404, 410, 404, 404)
        assert await states(bus) == ["done"] * 5
        assert not await bus.bus.store.query(lambda db: db.execute("SELECT 1 FROM attempt").fetchall())
        assert not pauses(bus)


async def test_a_404_without_a_written_miss_stays_a_rejection() -> None:
    async with open_harness(config_of('enrich = "crm"')) as bus:
        await look_up(bus, FOUND, 404, 404, 404)
        assert pauses(bus)


async def test_data_counts_after_a_restart_but_not_for_another_url(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, config_of(NULL), {}), registry)
    async with open_config_harness(config, registry, tmp_path) as bus:
        await look_up(bus, FOUND)
    async with open_config_harness(config, registry, tmp_path) as bus:
        await look_up(bus, 404, 404, 404)
        assert not pauses(bus)
        await bus.apply_config(config_of(NULL).replace("customers", "costumers"))
        await look_up(bus, 404, 404, 404)
        assert "has never returned data" in pauses(bus)[0]


@pytest.mark.parametrize(
    ("rule", "state"),
    [
        ("", "dropped"),
        ("ok = 'status == 200'", "quarantined"),
        ("ok = 'status == 200 || (status == 404 && has(reply.unknown))'", "quarantined"),
        ('classes = { 404 = "permanent" }', "quarantined"),
    ],
)
async def test_a_target_keeps_its_own_rule_for_404(rule: str, state: str, port: int) -> None:
    text = config_of('enrich = "crm", miss = { drop = "not found" }').replace(":1/", f":{port}/")
    async with open_harness(text.replace("[target.crm]", f"[target.crm]\n{rule}"), real=["crm"]) as bus:
        await look_up(bus, 200, 404)
        assert await states(bus) == ["done", state]


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("option", ['negative = "1h"', 'items = "body.rows"'])
@pytest.mark.soak(ci_step=3)
async def test_a_wrong_url_drops_no_message(method: str, option: str) -> None:
    text = config_of(f'enrich = "crm", {option}, miss = {{ drop = "unknown" }}').replace("GET", method)
    async with open_harness(text.replace("customers", "costumers")) as bus:
        await look_up(bus, 404)
        assert await states(bus) == ["quarantined"]
        await bus.apply_config(text)
        bus.targets["crm"].answer(FOUND)
        await release(bus, None)
        assert len(bus.targets["erp"].bodies) == 1
        await look_up(bus, 404)
        assert (await states(bus))[-1] == "dropped"


@pytest.mark.parametrize("step", [NULL, 'ask = "crm", missing = "null"', CALLS[0]])
async def test_a_response_above_max_reply_is_no_silent_miss(step: str, port: int) -> None:
    text = config_of(step).replace(":1/", f":{port}/")
    async with open_harness(text.replace("[target.crm]", '[target.crm]\nmax_reply = "1B"'), real=["crm"]) as bus:
        await look_up(bus, 200)
        assert await states(bus) == ["quarantined"]


@pytest.mark.parametrize("step", [*LOOKUPS, *CALLS, 'ask = "crm", missing = "drop"'])
@pytest.mark.soak(ci_step=4)
async def test_esb_holds_a_refused_lookup_and_a_release_asks_again(step: str) -> None:
    async with open_harness(config_of(step)) as bus:
        await look_up(bus, 403)
        assert await states(bus) == ["quarantined"]
        bus.targets["crm"].answer(FOUND, FOUND)
        await release(bus, None)
        [body] = bus.targets["erp"].bodies
        assert b"[7]" in body


async def test_a_refused_search_creates_nothing() -> None:
    text = config_of(NULL).replace('{ write = "json" }', """{ ask = "erp", if = 'body.x == null' }""")
    async with open_harness(text) as bus:
        await look_up(bus, 400)
        assert await states(bus) == ["quarantined"]
        assert not bus.targets["erp"].received


@pytest.mark.parametrize("step", [NULL, *CALLS])
@pytest.mark.parametrize("answers", [(500, 500), (404,)])
@pytest.mark.soak(ci_step=5)
async def test_miss_applies_if_nothing_was_refused(step: str, answers: tuple[int, ...]) -> None:
    async with open_harness(config_of(step)) as bus:
        bus.targets["crm"].answer(*answers)
        await bus.send("r", '{"id":1}')
        await bus.advance(5)
        assert bus.targets["erp"].bodies == [b'{"id":1,"x":null}']


async def test_a_lookup_that_has_failed_for_a_week_gets_no_default() -> None:
    text = config_of(NULL).replace('attempts = 2, first = "1s"', 'first = "3d", cap = "3d"')
    async with open_harness(text) as bus:
        bus.targets["crm"].answer(*[500] * 50)
        await bus.send("r", '{"id":1}')
        assert await bus.run_until_done(30 * 86400)
        assert await states(bus) == ["quarantined"]


async def test_a_refused_write_is_left_to_missing() -> None:
    async with open_harness(config_of('ask = "crm", missing = "null"').replace("GET", "PUT")) as bus:
        await look_up(bus, 409)
        assert await states(bus) == ["done"]


@pytest.mark.parametrize(
    ("miss", "answer", "status"), [("null", 404, 200), ("reply 404", 404, 404), ("null", 403, 502)]
)
async def test_a_request_in_memory_has_the_same_rules(miss: str, answer: int, status: int, tmp_path: Path) -> None:
    source = '{ http = "GET /r", reply = "from:route:r", keep = "undelivered" }'
    steps = f'{{ enrich = "crm", miss = "{miss}", with = "7", into = "local.x" }}, {{ reply = "{{[local.x]}}" }}'
    text = config_of(NULL).partition("[route.")[0] + f"[route.r]\nfrom = {source}\ndo = [{steps}]"
    registry = load_plugins()
    config = load(write_config(tmp_path, text, {}), registry)
    async with open_config_harness(config, registry, tmp_path, keeps_all=False) as bus:
        route = bus.bus.config.routes["r"]
        accept = bus.bus.inbound._acceptor_for_source(SourceState(route=route, spec=route.sources[0], name="route.r"))
        for _ in range(4):
            bus.targets["crm"].answer(answer)
            accepted = await accept(Incoming(body=b"", about={"method": "GET"}, is_abandoned=lambda: False))
            assert accepted.reply is not None and accepted.reply.status == status
        assert not pauses(bus)


async def test_esb_holds_a_query_that_the_database_target_refuses(tmp_path: Path) -> None:
    (tmp_path / "crm.db").touch()
    target = '[target.db]\nsql = "sqlite:crm.db"\nrows = "one"\nstatement = "SELECT :id AS n UNION SELECT 0"\n'
    async with open_harness(config_of(NULL.replace("crm", "db")) + target, folder=tmp_path, real=["db"]) as bus:
        await bus.send("r", '{"id":1}')
        await bus.settled()
        assert await states(bus) == ["quarantined"]


async def test_a_waiver_lets_a_refusal_count_as_not_found() -> None:
    waiver = '[[waive]]\ncode = "W481"\nat = "route.r"\ndoubt = "refused-lookup"\nreason = "400 means unknown"\n'
    async with open_harness(config_of(NULL) + waiver) as bus:
        await look_up(bus, 400)
        assert await states(bus) == ["done"]


@pytest.mark.parametrize("section", ["[target.spare]", "[route.r]"])
async def test_a_policy_that_repeats_rejections_waits_for_a_late_record(section: str) -> None:
    text = config_of(NULL.replace("crm", "spare")).replace(section, f'{section}\nretry = "again"')
    async with open_harness(text + "[retry.again]\npermanent = { attempts = 2 }") as bus:
        bus.targets["spare"].answer(404, FOUND, 404, 404)
        for _ in range(2):
            await bus.send("r", '{"id":1}')
            await bus.advance(5)
        assert bus.targets["erp"].bodies == [b'{"id":1,"x":{"rows":[7]}}', b'{"id":1,"x":null}']


@pytest.mark.parametrize("before", [(200,), ()])
async def test_a_404_that_ok_rejects_pauses_only_a_target_without_data(before: tuple[int, ...], port: int) -> None:
    text = config_of(NULL).replace(":1/", f":{port}/").replace("[target.crm]", "[target.crm]\nok = 'status == 200'")
    async with open_harness(text, real=["crm"]) as bus:
        await look_up(bus, *before, 404, 404, 404)
        assert bool(pauses(bus)) != bool(before)


def list_of(items: str) -> Reply:
    return Reply(body=f"[{items}]".encode(), media_type="application/json")


@pytest.mark.parametrize("paging", ["", ', items = "body"'])
@pytest.mark.parametrize(
    ("option", "state", "values"),
    [
        ("", "done", [[]]),
        (', miss = "null"', "done", [None]),
        (", default = 0", "done", [0]),
        (', miss = "error"', "quarantined", []),
        (', miss = { drop = "unknown" }', "dropped", []),
    ],
)
async def test_an_empty_list_is_a_miss_only_if_the_step_says_what_happens(paging, option, state, values):
    async with open_harness(config_of(f'enrich = "crm"{paging}{option}')) as bus:
        await look_up(bus, list_of(""), list_of("0"))
        assert await states(bus) == [state, "done"]
        assert [json.loads(body)["x"] for body in bus.targets["erp"].bodies] == [*values, [0]]


@pytest.mark.parametrize("option", ['cache = "1h"', 'items = "body"'])
async def test_a_message_that_is_parked_for_an_empty_list_asks_again_at_its_release(option):
    async with open_harness(config_of(f'enrich = "crm", miss = "park", {option}')) as bus:
        bus.targets["crm"].answer(list_of(" "), list_of("7"))
        accepted = await bus.send("r", '{"id": 1}')
        await bus.settled()
        assert await states(bus) == ["unmatched"]
        await release(bus, accepted.id, "parked")
        await bus.settled()
        assert [json.loads(body)["x"] for body in bus.targets["erp"].bodies] == [[7]]
