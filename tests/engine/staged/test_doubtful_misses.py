"""A "not found" that is unexpectedly a web page holds its message, unless a known key is still found."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.crm_lookups import DATA, DROP, PAGE, Crm, open_crm
from support.released_orders import release

pytestmark = pytest.mark.slow

WAIVER = '[[waive]]\ncode = "W481"\nat = "PLACE"\ndoubt = "not-found-page"\nreason = "its way to say so"\n'
DROPS = {
    "enrich": (DROP, "", 404),
    "gone": (DROP, "", 410),
    "ask": ('ask = "crm", missing = "drop"', "", 404),
    "several": ('ask = ["crm"], missing = { drop = "unknown" }', "", 404),
    "pages": (f'{DROP}, items = "body.rows"', "", 404),
    "cached": (f'{DROP}, negative = "1h"', "", 404),
    "group": (DROP.replace("crm", "either"), "", 404),
    "accepted status": (DROP, "ok = 'status in [200, 404]'", 404),
}


@pytest.fixture
async def crm(tmp_path: Path) -> AsyncIterator[Crm]:
    async with open_crm(tmp_path) as crm:
        yield crm


@pytest.mark.parametrize(("step", "more", "status"), DROPS.values(), ids=DROPS)
async def test_an_outage_holds_the_message_and_its_release_asks_again(
    crm: Crm, step: str, more: str, status: int
) -> None:
    async with crm.running(step, more) as bus:
        await crm.look_up(200, DATA)
        await crm.look_up(status, PAGE)
        assert await crm.states() == ["done", "quarantined"]
        crm.response = (200, DATA)
        await release(bus, None)
        assert len(bus.targets["erp"].bodies) == 2


@pytest.mark.parametrize(("step", "more", "status"), DROPS.values(), ids=DROPS)
async def test_the_page_means_not_found_while_a_known_key_is_found(crm: Crm, step: str, more: str, status: int) -> None:
    crm.known["200"] = (200, DATA)
    async with crm.running(step, more):
        await crm.look_up(200, DATA)
        await crm.look_up(status, PAGE)
        assert (await crm.states(), crm.requests) == (["done", "dropped"], 3)


@pytest.mark.parametrize(("is_down", "state"), [(True, "quarantined"), (False, "done")])
@pytest.mark.parametrize("step", ['enrich = "crm", default = 0', 'ask = "crm", missing = "null"'])
async def test_a_key_of_the_last_run_decides_on_a_default(crm: Crm, step: str, is_down: bool, state: str) -> None:
    async with crm.running(step):
        await crm.look_up(200, DATA)
    crm.known = {} if is_down else {"200": (200, DATA)}
    async with crm.running(step):
        await crm.look_up(404, PAGE)
        assert await crm.states() == ["done", state]


@pytest.mark.parametrize(("known", "state"), [({}, "quarantined"), ({"200": (200, DATA)}, "done")])
async def test_a_known_key_also_decides_behind_a_called_route(crm: Crm, known: dict, state: str) -> None:
    crm.known = known
    async with crm.running('enrich = "route:passing", default = 0'):
        await crm.look_up(200, DATA)
        await crm.look_up(404, PAGE)
        assert await crm.states() == ["done", state]


async def test_a_lookup_waits_while_the_request_for_the_known_key_is_throttled(crm: Crm) -> None:
    async with crm.running(DROP) as bus:
        await crm.look_up(200, DATA)
        crm.known["200"] = (429, "{}")
        await crm.look_up(404, PAGE)
        assert await crm.states() == ["done", "open"]
        crm.known["200"] = (200, DATA)
        assert await bus.run_until_done(600)
        assert await crm.states() == ["done", "dropped"]


@pytest.mark.parametrize(("method", "requests"), [("POST", 3), ("PUT", 2)])
async def test_a_request_that_overwrites_is_never_repeated_as_a_test(crm: Crm, method: str, requests: int) -> None:
    target = f'[target.finder]\nhttp = "{method} http://127.0.0.1:{crm.port}/{{body}}"\nsafe_to_repeat = true\n'
    async with crm.running(DROP.replace("crm", "finder"), target):
        await crm.look_up(200, DATA)
        await crm.look_up(404, PAGE)
        assert (await crm.states(), crm.requests) == (["done", "quarantined"], requests)


QUIET = {
    "a 404 in JSON": (DATA, '{"error": "unknown"}', ""),
    "a partner with web pages": (PAGE, PAGE, ""),
    "a waiver of the route": (DATA, PAGE, WAIVER.replace("PLACE", "route.r")),
    "a waiver of the target": (DATA, PAGE, WAIVER.replace("PLACE", "target.crm")),
    "an ok for the page": (DATA, PAGE, """ok = 'status == 200 || reply.contains("Unknown customer")'"""),
}


@pytest.mark.parametrize(("good", "miss", "more"), QUIET.values(), ids=QUIET)
async def test_an_unknown_key_is_still_dropped(crm: Crm, good: str, miss: str, more: str) -> None:
    async with crm.running(DROP, more):
        await crm.look_up(200, good)
        await crm.look_up(404, miss)
        assert await crm.states() == ["done", "dropped"]
