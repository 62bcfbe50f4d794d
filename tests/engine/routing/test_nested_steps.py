"""Steps that contain steps: cases, bounded loops, and repairs of findings."""

import json
from pathlib import Path
from typing import Any

import pytest
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.route_figures import read_repair_counts
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import open_replanner
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.jobs]
http = "GET http://127.0.0.1:1/jobs/{body.id}"
[route.r]
from = { http = "POST /r" }
do = [
  { read = "json" },
  STEP,
  { write = "json" },
]
to = ["erp"]
"""
CASES = """{ cases = [
    { name = "old", when = 'has(body.order_id)', do = [{ set = { "body.id" = 'body.order_id' } }, { remove = ["body.order_id"] }] },
    { name = "new", when = 'has(body.id)', do = [] },
    { name = "void", when = 'has(body.void)', do = [{ keep = 'false', reason = "void" }] },
  ] }"""
LOOP = "{ loop = [{ set = { \"body.n\" = 'body.n / 2' } }], while = 'body.n > 10', most = 3MORE }"
ASK = """{ loop = "jobs", into = "body.job", while = 'body.job.state != "ready"', every = "1m", most = 3MORE }"""
REPAIR = """{ repair = "order@1", set = { "body.country" = 'body.country.upperAscii()', "body.total" = '0' }DO }"""
CONTRACT = {
    "type": "object",
    "required": ["id", "total"],
    "properties": {
        "id": {"type": "integer"},
        "country": {"enum": ["DE", "AT"]},
        "total": {"type": "integer"},
        "kind": {"const": "order"},
    },
}


async def came(bus: Harness, **body: Any) -> tuple[str, str, list[Any]]:
    """The state of a message, the reason, and what the ERP has got since the beginning."""
    accepted = await bus.send("r", json.dumps(body))
    await bus.settled()
    return await outcome(bus, accepted.id)


async def outcome(bus: Harness, uid: str) -> tuple[str, str, list[Any]]:
    state = await bus.bus.store.read(message_state, uid)
    assert state is not None
    return state.state, state.reason, [json.loads(item) for item in bus.targets["erp"].bodies]


@pytest.mark.parametrize(
    ("body", "state", "reason", "got"),
    [
        ({"order_id": 7}, "done", "", [{"id": 7}]),
        ({"id": 8}, "done", "", [{"id": 8}]),
        ({"void": True}, "dropped", "void", []),
        ({"nothing": 1}, "quarantined", "no case fits: old, new, void", []),
    ],
)
async def test_each_shape_takes_its_own_steps_and_all_go_on_as_one(
    body: Any, state: str, reason: str, got: list[Any]
) -> None:
    async with open_harness(CONFIG.replace("STEP", CASES)) as bus:
        assert await came(bus, **body) == (state, reason, got)


async def test_explain_reports_the_case_and_each_of_its_steps_r20() -> None:
    async with (
        open_harness(CONFIG.replace("STEP", CASES)) as bus,
        open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun,
    ):
        found = await explain(rerun, example_message("r", b'{"order_id": 7}', {}, 0.0))
        steps = [(line.name, line.text) for line in found.lines if line.kind == "step"]
        assert steps == [
            ("read", "done"),
            ("set", "done"),
            ("remove", "done"),
            ("cases", "case old"),
            ("write", "done"),
        ]


@pytest.mark.parametrize(
    ("n", "more", "state", "got"),
    [
        (5, "", "done", [{"n": 5}]),
        (40, "", "done", [{"n": 10}]),
        (4000, "", "quarantined", []),
        (4000, ', left = "park"', "unmatched", []),
        (4000, ', left = "go on"', "done", [{"n": 500}]),
    ],
)
async def test_a_loop_ends_with_its_condition_or_at_its_bound(n: int, more: str, state: str, got: list[Any]) -> None:
    async with open_harness(CONFIG.replace("STEP", LOOP.replace("MORE", more))) as bus:
        found, reason, bodies = await came(bus, n=n)
        assert (found, bodies) == (state, got)
        assert state == "done" or "body.n > 10 is still true after 3 rounds" in reason


def job(state: str) -> Reply:
    return Reply(status=200, body=json.dumps({"state": state}).encode())


async def test_a_system_is_asked_again_until_it_is_ready_also_when_the_bus_ends_in_between_r20(tmp_path: Path) -> None:
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, CONFIG.replace("STEP", ASK.replace("MORE", "")), {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets["jobs"].answer(job("new"))
        uid = (await bus.send("r", '{"id": 7}')).id
        await bus.settled()
        assert (len(bus.targets["jobs"].taken), (await outcome(bus, uid))[0]) == (1, "open")
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets["jobs"].answer(job("running"), job("ready"))
        await bus.advance(30)
        assert bus.targets["jobs"].taken == [], "a round is a minute after the one before"
        await bus.advance(120)
        assert [item.id for item in bus.targets["jobs"].taken] == [f"{uid}.jobs.2001", f"{uid}.jobs.2002"]
        assert await outcome(bus, uid) == ("done", "", [{"id": 7, "job": {"state": "ready"}}])
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_system_that_is_never_ready_is_asked_up_to_the_bound_and_again_after_a_release() -> None:
    async with open_harness(CONFIG.replace("STEP", ASK.replace("MORE", ""))) as bus:
        bus.targets["jobs"].answer(*[job("new")] * 3, job("ready"))
        uid = (await bus.send("r", '{"id": 7}')).id
        await bus.advance(600)
        state, reason, _ = await outcome(bus, uid)
        assert (state, reason.endswith("is still true after 3 rounds")) == ("quarantined", True)
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert (await outcome(bus, uid))[0] == "done"
        assert len(bus.targets["jobs"].taken) == 4


@pytest.mark.parametrize(
    ("do", "body", "state", "got", "mended"),
    [
        ("", {"id": 1, "country": "DE", "total": 5}, "done", {"id": 1, "country": "DE", "total": 5}, []),
        (
            "",
            {"id": 1, "country": "at"},
            "done",
            {"id": 1, "country": "AT", "total": 0},
            ["body.country", "body.total"],
        ),
        ("", {"id": 1, "country": "fr", "total": 5}, "quarantined", None, []),
        (
            ', do = [{ remove = ["body.country"] }]',
            {"id": 1, "country": "fr", "total": 5},
            "done",
            {"id": 1, "total": 5},
            ["body.country"],
        ),
    ],
)
async def test_findings_of_a_contract_are_repaired_noted_and_counted_r19(
    do: str, body: Any, state: str, got: Any, mended: list[str]
) -> None:
    files = {"contracts/order@1.json": json.dumps(CONTRACT)}
    async with open_harness(CONFIG.replace("STEP", REPAIR.replace("DO", do)), files=files) as bus:
        found, reason, bodies = await came(bus, **body)
        assert (found, bodies) == (state, [] if got is None else [got])
        assert ("breaks contract order@1: body.country: " in reason) == (got is None)
        kept = await bus.bus.store.query(lambda db: db.execute("SELECT trace FROM message").fetchone()[0])
        assert (b"repaired: " in kept) == bool(mended)
        counts = await bus.bus.store.query(read_repair_counts)
        assert counts == ({"r": dict.fromkeys(mended, 1)} if mended else {})
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.parametrize(
    ("step", "code"),
    [
        ('{ loop = "jobs", while = "true", most = 3 }', "E662"),
        ('{ repair = "order@1" }', "E663"),
        ('{ store_body_over = "1kB" }, { write = "json" }', "E178"),
        ("{ cases = [{ do = [] }] }", "E166"),
        ('{ cases = [{ otherwise = true, do = [{ split = "body" }] }] }', "E340"),
        ("{ cases = [{ otherwise = true, do = [{ sett = {} }] }] }", "E203"),
        ("{ loop = [{ keep = 'body.', reason = \"x\" }], while = 'true', most = 3 }", "E220"),
    ],
)
async def test_an_error_in_a_nested_step_is_reported_at_its_place(step: str, code: str) -> None:
    files = {"contracts/order@1.json": json.dumps(CONTRACT)}
    with pytest.raises(ConfigError) as caught:
        async with open_harness(CONFIG.replace("STEP", step), files=files):
            raise AssertionError("it is accepted")
    (found,) = [item for item in caught.value.problems if item.severity == "error"]
    assert (found.code, found.line) == (code, 12)
