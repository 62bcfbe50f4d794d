"""The full backlog of one partner stops no messages for another, and the outbox stays within its limit."""

import aiohttp
import pytest
from support.ports import free_port
from support.waiting import connect_when_open

from esb import Busy
from esb.engine.store.backlog import Backlog, BacklogLimits
from esb.testing.harness import open_harness

HEAD = """esb = 2
defaults = { owner = "it", safe_to_repeat = true }
bus.outbox.rows = 40
target.acme = { memory = "acme", paused = "away", backlog.rows = 2 }
target.bolt.memory = "bolt"
"""
CHOICE = 'to = { from = "{body.to}", allow = ["acme", "bolt"] }'
CASES = """cases = [{ when = 'body.to == "acme"', to = ["acme"] }, { otherwise = true, to = ["bolt"] }]"""
FILTERS = """to = [
  { target = "acme", do = [{ keep = 'body.to == "acme"', reason = "other" }] },
  { target = "bolt", do = [{ keep = 'body.to == "bolt"', reason = "other" }] },
]"""
HANDOVER = f'to = ["route:shared"]\n[route.shared]\nfrom = {{ route = true }}\ndo = [{{ read = "json" }}]\n{CHOICE}'
ACME = '{"to": "acme"}'
BOLT = '{"to": "bolt"}'


def route(to: str, source: str = 'memory = "r"', steps: str = "") -> str:
    return f'[route.r]\nfrom = {{ {source} }}\ndo = [{{ read = "json" }}{steps}]\n{to}\n'


@pytest.mark.parametrize("to", [CHOICE, CASES, FILTERS, HANDOVER], ids=["choice", "cases", "filters", "handover"])
@pytest.mark.soak(ci_step=4)
async def test_a_shared_queue_goes_on_until_the_outbox_is_half_full(to: str) -> None:
    async with open_harness(HEAD + route(to)) as bus:
        for _ in range(19):
            await bus.send("r", ACME)
        await bus.send("r", BOLT)
        await bus.settled()
        assert len(bus.targets["bolt"].taken) == 1
        await bus.send("r", ACME)
        with pytest.raises(Busy, match="target acme is full"):
            await bus.send("r", ACME)


async def test_a_target_that_gets_every_message_keeps_its_limit() -> None:
    async with open_harness(HEAD + route('to = ["acme", "bolt"]')) as bus:
        await bus.send("r", ACME)
        await bus.send("r", ACME)
        with pytest.raises(Busy, match="target acme is full"):
            await bus.send("r", BOLT)


async def test_a_split_goes_on_for_the_other_targets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.staged.part_reader.MAX_CHUNK_PARTS", 2)
    async with open_harness(HEAD + route(CHOICE, steps=', { split = "body" }')) as bus:
        await bus.send("r", f"[{', '.join([ACME] * 10 + [BOLT])}]")
        await bus.settled()
        assert len(bus.targets["bolt"].taken) == 1


BY_HOST = """to = ["partner"]
[target.partner]
http = "POST https://{body.to}.example.org/"
hosts = ["*.example.org"]
backlog.rows = 2
"""


@pytest.mark.parametrize("to", [FILTERS, HANDOVER, BY_HOST], ids=["filters", "handover", "host"])
async def test_only_the_callers_for_the_full_partner_are_refused(to: str) -> None:
    port = free_port()
    text = f'{HEAD}bus.http = "127.0.0.1:{port}"\n' + route(to, 'http = "POST /in"')
    async with open_harness(text, sources=True) as bus, aiohttp.ClientSession() as session:
        if "partner" in bus.targets:
            bus.targets["partner"].answer("500", "500")
        _, writer = await connect_when_open(port)
        writer.close()
        statuses = []
        for body in (ACME, ACME, ACME, BOLT):
            async with session.post(f"http://127.0.0.1:{port}/in", data=body) as response:
                statuses.append(response.status)
            await bus.settled()
        assert statuses == [202, 202, 503, 202]


def fill(backlog: Backlog, target: str) -> int:
    while backlog.admission_error([target]) is None:
        backlog.add(target, 1, 1)
    return backlog.rows.get(target, 0)


@pytest.mark.parametrize("limits", [BacklogLimits(rows=400), BacklogLimits(size=400)], ids=["rows", "size"])
def test_many_full_backlogs_leave_room_for_each_other_target(limits: BacklogLimits) -> None:
    backlog = Backlog(limits)
    targets = list("abcdefghij")
    for target in targets:
        backlog.set_limit(target)
    assert [fill(backlog, target) for target in targets] == [100] * 3 + [10] * 7
    backlog.add("a", -100, -100)
    assert not backlog.full.keys() & targets[3:]


def test_a_backlog_above_the_default_may_use_the_end_of_the_outbox() -> None:
    backlog = Backlog(BacklogLimits(rows=400))
    backlog.set_limit("crm")
    backlog.set_limit("erp", rows=380)
    assert fill(backlog, "erp") == 380
