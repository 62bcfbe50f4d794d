"""Steps that ask others, undo what they did, or leave a part behind, in a bus that dies after any of its commits: every
system gets the same, once (R1, R13, R20)."""

import asyncio
import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.kills_after_commits import deaths, taken

from esb.clock import VirtualClock
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.message.message import Delivery
from esb.plugin.targets import Reply
from esb.testing.harness import Answer, Harness, open_config_harness, open_harness

pytestmark = pytest.mark.slow

NAMES = ("x", "y", "stock", "unstock", "bank", "crm")
HEAD = 'esb = 2\n[bus]\nname = "deaths"\n[defaults]\nowner = "tests@example.org"\n' + "".join(
    f'[target.{name}]\nhttp = "POST http://127.0.0.1:1/{name}"\n' for name in NAMES
)
PRICE = """[route.price]
from = { route = true }
do = [
  { read = "json" },
  { set = { "body" = '{"n": body.n}' } },
  { enrich = "crm", with = "{body.n}", into = "body.told" },
  { reply = "{body.told}" },
]
"""
ENTER = """[route.rest]
from = { route = true }
do = [{ fetch_body = true }]
to = ["x"]
"""
DO = {
    "saga": '{ saga = [{ ask = "stock", undo = "unstock" }, { ask = "bank" }], bad = "dead" }',
    "ask": '{ ask = ["crm", "bank"], with = "{body.n}", need = "all", into = "body.told" }, { write = "json" }',
    "call": '{ ask = ["route:price"], with = "{body}", into = "body.price" }, { write = "json" }',
    "loop": """{ loop = "crm", into = "body.job", while = 'body.job.said < 3', every = "1m", most = 9 }, { write = "json" }""",
    "page": """{ set = { "body" = '{"rows": [{"n": body.n}, {"n": body.n + 10}, {"n": body.n + 20}]}' } },
{ split = "body.rows" }, { enrich = "crm", only_reads = true, with = "{body.n}", into = "body.told" }, { write = "json" }""",
    "delay": '{ delay = "10m" }',
    "claim": '{ store_body_over = "5B" }',
    "branch": '{ tap = "bank" }',
}
PAGE_ROWS = 3
TO = {"claim": '"route:rest"', "branch": '"x", { target = "y", do = [{ set = { "body.half" = "body.n / body.by" } }] }'}


def config_text(name: str) -> str:
    do, to = DO[name], TO.get(name, '"x"')
    return f'{HEAD}[route.r]\nfrom = {{ memory = "r" }}\ndo = [{{ read = "json" }}, {do}]\nto = [{to}]\n{PRICE}{ENTER}'


async def answer_request(delivery: Delivery) -> Answer:
    """Answers with the number of the request within its message. No system sells the second one."""
    body: Any = json.loads(await delivery.body())
    if delivery.target == "bank" and isinstance(body, dict) and body["n"] == 2:
        return "409"
    number = int(delivery.id.rpartition(".")[2]) % 1000 if delivery.id.count(".") > 1 else 0
    return Reply(status=200, body=json.dumps({"said": number, "of": body}).encode())


async def come(bus: Harness) -> None:
    """Three messages, each with a claim: a source that had no answer reads its message again (R2)."""
    for name in ("crm", "bank"):
        bus.targets[name].answer(*[answer_request] * 100)
    for n in (1, 2, 3):
        await bus.send("r", json.dumps({"n": n, "by": n % 3}), source_id=str(n))
    await bus.advance(900)


def list_requests(place: Path) -> list[str]:
    """The states of the requests to `crm` in a copy of the store."""
    with closing(sqlite3.connect(f"{(place / 'var' / 'esb.db').as_uri()}?mode=ro", uri=True)) as db:
        return [state for (state,) in db.execute("SELECT state FROM delivery WHERE target = 'crm'")]


def find_page_commit(places: list[Path]) -> int:
    """The number of the commit that has saved the first requests. It must have a whole page, with its replies."""
    number = next(number for number, place in enumerate(places) if list_requests(place))
    assert list_requests(places[number]) == ["delivered"] * PAGE_ROWS
    return number


@pytest.mark.parametrize("step", [pytest.param(5, id="each fifth"), pytest.param(1, id="all", marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", DO)
async def test_after_a_kill_at_any_commit_every_system_gets_the_same_requests_once(
    name: str, step: int, tmp_path: Path
) -> None:
    rows = PAGE_ROWS if name == "page" else 1
    async with open_harness(config_text(name)) as bus:
        left = await deaths(bus, tmp_path, asyncio.ensure_future(come(bus)), NAMES)
        made, end = taken(bus, NAMES), bus.clock.now()
        assert len({item for item in made if item.endswith((".x", ".unstock.2002"))}) == 3 * rows
        assert len(left) > 3
        kills = set(range(0, len(left), step))
        if name == "page":
            commit = find_page_commit([place for place, _ in left])
            kills |= {commit - 1, commit}  # while the page is under way, and before its rows are delivered
        for number in sorted(kills):
            place, before = left[number]
            async with open_config_harness(
                bus.bus.config, bus.bus.registry, place, clock=VirtualClock(end), maintenance_s=300
            ) as again:
                await come(again)
                assert {**before, **taken(again, NAMES)} == made
                assert (await again.bus.store.query(check_accounting_now)).balanced
