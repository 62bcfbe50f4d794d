"""A canary runs beside the current configuration: the split of messages, the evidence, and its end."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.waiting import until

from esb.admin.changes import applying as history
from esb.admin.changes import config_versions as tables
from esb.admin.changes.approvals import ChangeState, NoCanary, NotApproved
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.status import read_status
from esb.admin.store import message_queries
from esb.auth.auths import new_key
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.routing.purpose import is_live_record
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import ConfigError
from esb.features.canary.control import load_candidate, start, start_configured
from esb.features.canary.endpoints import canary_status
from esb.features.canary.promotion import promote, promote_automatically
from esb.features.canary.slot import CanarySlot
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

HEAD = """esb = 2
[bus]
name = "b"
{canary}
[defaults]
owner = "t@example.org"
[target.erp]
memory = "erp"
[target.crm]
memory = "crm"
"""
ROUTE = """[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { set = { "body.by" = "'ONE'" } }, { write = "json" }]
to = ["erp"]
[route.other]
from = { memory = "o" }
to = ["crm"]
"""
NEXT = HEAD.replace("{canary}", "") + ROUTE.replace("ONE", "TWO")
ONE, TWO = b'"ONE"', b'"TWO"'


def config_text(more: str) -> str:
    return HEAD.replace("{canary}", f'canary = {{ config = "next.toml", {more} }}') + ROUTE


@asynccontextmanager
async def trying(text: str, folder: Path, tried: str | None = NEXT) -> AsyncIterator[Harness]:
    """A bus that has begun what its table asks for, as `esb run` does."""
    files = {} if tried is None else {"next.toml": tried}
    async with open_harness(text, files=files, folder=folder) as bus:
        await start_configured(bus.bus)
        yield bus


async def orders(bus: Harness, count: int, customers: int = 10) -> None:
    for number in range(count):
        await bus.send("r", f'{{"n": {number}, "customer": "C{number % customers}"}}')
    await bus.settled()


@pytest.mark.slow
async def test_messages_of_one_customer_go_one_way_and_keep_their_configuration_r11(tmp_path: Path) -> None:
    once = ("[route.r]\n", '[route.r]\nonce = "{body.n}"\n')
    text = config_text("share = \"50%\", sticky_by = '{body.customer}', undo_if = []").replace(*once)
    async with trying(text, tmp_path, NEXT.replace(*once)) as bus:
        await orders(bus, 60)
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        ways: dict[bytes, set[bytes]] = {}
        for body in bus.targets["erp"].bodies:
            customer = body.partition(b'"customer":')[2][:4]
            ways.setdefault(customer, set()).add(ONE if ONE in body else TWO)
        assert {len(way) for way in ways.values()} == {1}
        assert set().union(*ways.values()) == {ONE, TWO}
        kept = await bus.bus.store.query(message_queries.messages, config_hash=trial.config.hash[:12])
        assert len(kept) == sum(TWO in body for body in bus.targets["erp"].bodies)
        assert trial.evidence.impact.counts == {"body": 60}, "both tables plan every message"
        for uid in trial.evidence.impact.groups[0].examples:
            assert await bus.bus.store.query(read_journey, uid) is not None


async def test_the_parts_of_a_message_stay_with_the_configuration_that_planned_it_r11(tmp_path: Path) -> None:
    cut = ('{ read = "json" },', '{ read = "json" }, { split = "body" },')
    text = config_text('share = "100%", undo_if = ["errors > 1%"]').replace(*cut)
    async with trying(text, tmp_path, NEXT.replace(*cut)) as bus:
        await bus.send("r", '[{"n": 1}, {"n": 2}]')
        assert bus.bus.parts[CanarySlot].trial is not None
        await bus.bus.parts[CanarySlot].trial.undo(OperatorAction(what="canary undo", why="in a test"))
        await bus.settled()
        assert [TWO in body for body in bus.targets["erp"].bodies] == [True, True]


async def test_a_wrong_output_undoes_the_canary_and_later_messages_are_planned_as_before(tmp_path: Path) -> None:
    text = config_text('share = "100%", undo_if = ["output differs > 0.1%"]')
    async with trying(text, tmp_path) as bus:
        await orders(bus, 1)
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        assert trial.state == "undone"
        assert trial.why == "output differs > 0.1%: 1 of 1 messages have a different result"
        figures = Metrics().render(await read_status(create_control_bus(bus.bus), {})).decode()
        assert 'esb_canary{state="undone"} 1.0' in figures
        assert 'esb_canary_messages{outcome="differ"} 1.0' in figures
        assert 'esb_problem{component="canary"} 1.0' in figures
        await orders(bus, 5)
        assert [ONE in body for body in bus.targets["erp"].bodies] == [False, *[True] * 5]
        with pytest.raises(NoCanary, match="was undone"):
            await promote(bus.bus, OperatorAction(what="promote"))


@pytest.mark.slow
async def test_an_undone_canary_is_not_tried_again_without_a_request(tmp_path: Path) -> None:
    text = config_text('share = "100%", undo_if = ["output differs > 0.1%"]')
    async with trying(text, tmp_path) as bus:
        await orders(bus, 1)
        await bus.apply_config(text + "# other words\n")
        assert bus.bus.parts[CanarySlot].trial is not None
        assert bus.bus.parts[CanarySlot].trial.state == "undone"
        trial = await start(bus.bus, OperatorAction(what="canary start", actor="ops"))
        assert trial.state == "tried"
        (tmp_path / "next.toml").write_text(NEXT.replace("TWO", "ONE"))
        trial = await start(bus.bus, OperatorAction(what="canary start", actor="ops"))
        await orders(bus, 5)
        assert trial.state == "tried"
        assert trial.evidence.impact.same == 0, "a table that plans alike has nothing to be compared"


@pytest.mark.slow
async def test_a_shadow_is_compared_and_never_sent(tmp_path: Path) -> None:
    async with trying(config_text('share = "0%", undo_if = []'), tmp_path) as bus:
        await orders(bus, 30)
        assert all(ONE in body for body in bus.targets["erp"].bodies)
        assert bus.bus.parts[CanarySlot].trial is not None
        assert bus.bus.parts[CanarySlot].trial.evidence.impact.counts == {"body": 30}


@pytest.mark.slow
async def test_deliveries_that_fail_only_under_the_canary_undo_it(tmp_path: Path) -> None:
    text = config_text('share = "100%", undo_if = ["errors > 1%"]')
    async with trying(text, tmp_path) as bus:
        bus.targets["erp"].answer("422", "422")
        await orders(bus, 10)
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        assert trial.state == "tried"
        await trial.update()
        assert trial.state == "undone"
        assert trial.why == "errors > 1%: 2 of the 10 messages it sent failed"


@pytest.mark.slow
async def test_the_bus_promotes_a_canary_after_its_time_and_never_without_evidence(tmp_path: Path) -> None:
    text = config_text(
        'share = "50%", sticky_by = "{body.n}", undo_if = ["errors > 1%"], for = "10s", promote = "auto"'
    )
    async with trying(text, tmp_path) as bus:
        before, trial = bus.bus.config.hash, bus.bus.parts[CanarySlot].trial
        assert trial is not None
        with pytest.raises(NoCanary, match="no message was compared yet"):
            await promote(bus.bus, OperatorAction(what="promote"))
        task = asyncio.create_task(promote_automatically(bus.bus))
        await bus.advance(30)
        assert bus.bus.config.hash == before
        for _ in range(2):
            assert bus.bus.config.hash == before, "sixty are too few"
            await orders(bus, 60)
            await trial.update()
            await bus.advance(10)
        await until(
            lambda: bus.bus.config.hash == trial.config.hash and bool(bus.bus.parts[ChangeState].files_notice.text)
        )
        task.cancel()
        assert bus.bus.parts[CanarySlot].trial is None
        assert bus.bus.parts[ChangeState].files_notice.text.endswith(
            "next.toml was promoted, and is not written to routes.toml yet"
        )
        await orders(bus, 1)
        assert TWO in bus.targets["erp"].bodies[-1]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_message_that_is_only_compared_logs_nothing(tmp_path: Path) -> None:
    step = ('{ write = "json" }', '{ log = "order {body.n}" }, { write = "json" }')
    lines: list[str] = []
    handler = logging.Handler()
    handler.emit = lambda record: lines.append(record.getMessage())  # type: ignore[method-assign]
    handler.addFilter(is_live_record)
    log = logging.getLogger("esb.steps")
    log.addHandler(handler)
    log.setLevel(logging.INFO)
    try:
        async with trying(
            config_text('share = "0%", undo_if = []').replace(*step), tmp_path, NEXT.replace(*step)
        ) as bus:
            await orders(bus, 2)
            assert bus.bus.parts[CanarySlot].trial is not None
            assert bus.bus.parts[CanarySlot].trial.evidence.impact.counts == {"body": 2}
    finally:
        log.removeHandler(handler)
        log.setLevel(logging.NOTSET)
    assert lines == ["order 0", "order 1"]


async def test_a_canary_may_differ_only_in_planning_and_an_invalid_one_is_refused(tmp_path: Path) -> None:
    other = NEXT.replace('memory = "erp"', 'memory = "erp"\ntimeout = "9s"').replace('memory = "o"', 'memory = "p"')
    async with trying(HEAD.replace("{canary}", "") + ROUTE, tmp_path, other) as bus:
        with pytest.raises(ConfigError) as raised:
            await bus.apply_config(config_text('share = "5%"'))
        assert [problem.code for problem in raised.value.problems] == ["E292", "E292"]
        assert "next.toml:7:1 E292 target erp is different" in str(raised.value)
        (tmp_path / "next.toml").unlink()
        with pytest.raises(ConfigError, match="cannot be read"):
            await bus.apply_config(config_text('share = "5%"'))
        assert bus.bus.parts[CanarySlot].trial is None


async def test_a_start_with_a_configuration_that_cannot_be_tried_serves_and_says_so(tmp_path: Path) -> None:
    async with trying(config_text('share = "5%"'), tmp_path, None) as bus:
        await orders(bus, 1)
        assert len(bus.targets["erp"].taken) == 1
        assert "not tried" in bus.bus.services.healths["canary"].reason


@asynccontextmanager
async def started(folder: Path, clock: VirtualClock) -> AsyncIterator[Harness]:
    """The bus whose files and store are in this folder, begun as `esb run` does."""
    registry = load_plugins()
    config_text = load(folder / "routes.toml", registry)
    async with open_config_harness(config_text, registry, folder / "kept", clock=clock) as bus:
        await history.begin(bus.bus)
        await start_configured(bus.bus)
        yield bus


@pytest.mark.slow
async def test_a_start_goes_on_with_the_same_configuration_its_evidence_and_the_rest_of_its_time(
    tmp_path: Path,
) -> None:
    text = config_text('share = "100%", undo_if = ["output differs > 3%"], for = "1h"')
    write_config(tmp_path, text, {"next.toml": NEXT})
    clock = VirtualClock()
    async with started(tmp_path, clock) as bus:
        await orders(bus, 3)
        await bus.advance(1800)
        before = bus.bus.parts[CanarySlot].trial
        assert before is not None
        await before.update()
    clock.advance(7200)
    (tmp_path / "next.toml").write_text("half wr")
    async with started(tmp_path, clock) as bus:
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        assert (trial.config.hash, trial.began, trial.row) == (before.config.hash, before.began, 0)
        assert trial.until - clock.now() == 1800, "what it was down for is no trial"
        assert trial.evidence.impact.counts == {"body": 3}
        await orders(bus, 1)
        assert trial.why == "output differs > 3%: 4 of 4 messages have a different result"
        assert len(await bus.bus.store.query(message_queries.messages, config_hash=trial.config.hash)) == 4
    async with started(tmp_path, clock) as bus:
        assert bus.bus.parts[CanarySlot].trial is not None
        assert (bus.bus.parts[CanarySlot].trial.state, bus.bus.parts[CanarySlot].trial.why) == ("undone", trial.why)
        assert "was undone" in bus.bus.parts[CanarySlot].trial.alarm


async def test_a_version_that_ran_before_is_tried_by_its_hash_and_promoted(tmp_path: Path) -> None:
    write_config(tmp_path, NEXT, {})
    async with started(tmp_path, VirtualClock()) as bus:
        first = bus.bus.config.hash
        with pytest.raises(ConfigError, match="routes.toml:4:21 E330 no configuration 0123456789ab has run here"):
            await bus.apply_config(config_text('share = "5%"').replace("next.toml", "0123456789abcdef"))
        await bus.apply_config(config_text('share = "100%", undo_if = []').replace("next.toml", first[:12]))
        await orders(bus, 2)
        assert [TWO in body for body in bus.targets["erp"].bodies] == [True, True]
        assert bus.bus.parts[CanarySlot].trial is not None
        assert bus.bus.parts[CanarySlot].trial.config.hash == first
        await promote(bus.bus, OperatorAction(what="promote"))
        assert bus.bus.config.hash == first
        assert bus.bus.parts[ChangeState].files_notice.text.endswith(
            f"version {first[:12]} was promoted, and is not written to routes.toml yet"
        )


@pytest.mark.slow
async def test_the_promotion_of_an_earlier_version_brings_back_no_user(tmp_path: Path) -> None:
    write_config(tmp_path, f'{NEXT}\n[user.ann]\nkey_hash = "sha256:{"0" * 64}"\n', {})
    async with started(tmp_path, VirtualClock()) as bus:
        await bus.apply_config(
            config_text('share = "100%", undo_if = []').replace("next.toml", bus.bus.config.hash[:12])
        )
        await orders(bus, 2)
        await promote(bus.bus, OperatorAction(what="promote"))
        assert (bus.bus.config.bus.canary, bus.bus.config.users) == (None, {})


@pytest.mark.slow
async def test_a_configuration_that_nobody_signed_is_compared_and_sends_nothing(tmp_path: Path) -> None:
    key, line = new_key("ann")
    (tmp_path / "keys").write_text(line)
    (tmp_path / "keys").chmod(0o600)
    signed = ('name = "b"\n', 'name = "b"\napprove = 1\napprovers = "ops"\n')
    login = '[auth.ops]\napi-key = "file:keys"\n'
    text = config_text('share = "100%", undo_if = []').replace(*signed) + login
    async with trying(text, tmp_path, NEXT.replace(*signed) + login) as bus:
        await orders(bus, 2)
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        assert trial.evidence.impact.counts == {"body": 2}
        with pytest.raises(NotApproved, match="0 of 1 signatures"):
            await promote(bus.bus, OperatorAction(what="promote"))
        control = create_control_bus(bus.bus)
        wanted = (await canary_status(control, {}))["next"]
        assert wanted == f"esb approve {trial.plan.hash[:12]}"
        output = await tables.approve_plan(control, {"plan": wanted.split()[-1], "key": key})
        assert output["next"] == "esb canary status"
        await orders(bus, 1)
        assert [TWO in body for body in bus.targets["erp"].bodies] == [False, False, True]
        (tmp_path / "next.toml").write_text(NEXT.replace(*signed).replace("TWO", "SIX") + login)
        await start(bus.bus, OperatorAction(what="canary start", actor="ops"))
        await orders(bus, 1)
        assert ONE in bus.targets["erp"].bodies[-1], "each table has its own signatures"
        (tmp_path / "next.toml").write_text(NEXT.replace(*signed) + login)
        await start(bus.bus, OperatorAction(what="canary start", actor="ops"))
        await orders(bus, 1)
        await promote(bus.bus, OperatorAction(what="promote"))
        assert bus.bus.config.hash == trial.config.hash


@pytest.mark.slow
async def test_a_file_with_a_user_who_was_removed_meanwhile_is_not_promoted(tmp_path: Path) -> None:
    text, user = config_text('share = "100%", undo_if = []'), f'[user.ann]\nkey_hash = "sha256:{"0" * 64}"\n'
    async with trying(text + user, tmp_path, NEXT + user) as bus:
        await bus.apply_config(text)
        await orders(bus, 2)
        with pytest.raises(ConfigError, match=r"E292.*user\.ann"):
            await promote(bus.bus, OperatorAction(what="promote"))
        (tmp_path / "next.toml").write_text(NEXT)
        await start(bus.bus, OperatorAction(what="canary start"))
        await orders(bus, 2)
        await promote(bus.bus, OperatorAction(what="promote"))
        assert (bus.bus.config.bus.canary, bus.bus.config.users) == (None, {})


async def test_the_files_of_earlier_trials_do_not_pile_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.config.locations.MAX_SNAPSHOTS", 0)
    act = OperatorAction(what="canary start", actor="ann", why="a test")
    async with trying(config_text('share = "5%"'), tmp_path) as bus:
        for number in range(3):
            (tmp_path / "next.toml").write_text(NEXT.replace("TWO", str(number)))
            tried = (await start(bus.bus, act)).plan.after
            await load_candidate(bus.bus, bus.bus.config, bus.bus.config.bus.canary, bus.bus.registry, tried)
        assert [folder.name for folder in (bus.bus.config.data_folder / "tables").iterdir()] == [f"{tried}-tried"]
