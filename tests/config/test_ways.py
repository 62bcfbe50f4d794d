"""What holds for a target holds however a message reaches it.

Each test is a rule, and runs for each kind of link and edge. The rule holds as it does for `to`, or `rule` has the reason
why it does not. So a new kind fails until it is in `WAYS`, and each rule has an answer for it.
"""

import re
import threading
from contextlib import nullcontext
from datetime import date
from pathlib import Path
from typing import get_args

import pytest
from msgspec import Struct
from support.links import POST, READ, RESPONSE, WAYS, config_text
from support.small_configs import find_problems, loaded, registry

from esb import Component, Reply, hook
from esb.admin.changes.trial_components import open_components
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.config.loader import load
from esb.config.route_graph import Edge
from esb.config.route_groups import find_related, find_worker_groups
from esb.config.sections.class_retention import find_classes
from esb.config.tools.affected_routes import affected_routes, affected_targets
from esb.config.ways import Link
from esb.dry_run.impact import Impact, impact_on
from esb.features.alerts.conditions import Observation, check_conditions
from esb.features.alerts.trends import Trends
from esb.features.alerts.watcher import group_reader
from esb.features.tables.aftermath import targets_of
from esb.features.tables.catalog import read_catalog
from esb.testing.config_tests import run_tests
from esb.testing.harness import Harness, open_harness, write_config

PUT = 'http = "PUT http://erp.example.org/{header.id}"'
FILES = {
    "contracts/order@1.json": '{"properties": {"iban": {"type": "string", "x-class": "pii"}}}',
    "lookups/sites.csv": "code,plant\nA,north\n",
}


NO_STEPS = dict.fromkeys(("member", "question"), "such a target may have no steps")
ONLY_READS = "a question changes nothing"


def rule(**reasons: str) -> pytest.MarkDecorator:
    """Runs a test for each way. `holds` is false for the ways with a reason."""
    ways = (*get_args(Link), *get_args(Edge))
    assert "to" not in reasons
    return pytest.mark.parametrize(("way", "holds"), [(way, way.replace(" ", "_") not in reasons) for way in ways])


def setting(value: str) -> str:
    """Steps that write the value of an expression into the body."""
    return f"""{READ}, {{ set = {{ "body.plant" = '{value}' }} }}"""


def find_codes(folder: Path, text: str) -> set[str]:
    return {problem.code for problem in find_problems(write_config(folder, text, FILES), registry())}


async def send(harness: Harness, way: str, failure: str = "") -> None:
    """Sends a message all the way to `erp`, which responds unless it has a `failure`."""
    erp = harness.targets["erp"]
    before = len(erp.received)
    erp.answer(failure or RESPONSE)
    body = f'{{"id": {before}}}'
    harness.targets["middle"].answer(WAYS[way].failure or Reply(status=200, body=body.encode()))
    await harness.send("first", body, headers={"id": "7"})
    await harness.settled()
    if way == "question":
        await harness.advance(60)
    assert len(erp.received) > before


@rule(question=ONLY_READS)
def test_an_order_gets_one_worker(way: str, holds: bool) -> None:
    assert ("first" in find_worker_groups(loaded(config_text(way, PUT)))) == holds


@rule(question=ONLY_READS)
def test_an_order_gets_one_home(way: str, holds: bool) -> None:
    config = loaded(config_text(way, PUT))
    assert ("first" in find_related(config)) == holds


@rule(question=ONLY_READS)
def test_an_order_gets_one_reader_of_a_queue(way: str, holds: bool) -> None:
    config = loaded(config_text(way, PUT, source='amqp = "amqp://127.0.0.1:9/", queue = "in"'))
    assert config.routes["first"].sources[0].is_sole_reader == holds


@rule()
@pytest.mark.slow
async def test_the_update_after_a_corrected_table_looks_at_the_target(way: str, holds: bool) -> None:
    text = config_text(way, steps=setting('lookup("sites", "A")'))
    text += 'lookup.sites = { csv = "sites.csv", key = "code", value = "plant" }'
    async with open_harness(text, files=FILES) as harness:
        tables = await read_catalog(create_control_bus(harness.bus))
        assert ("erp" in targets_of(tables["sites.csv"])) == holds


@rule()
def test_the_update_after_an_apply_looks_at_the_target(way: str, holds: bool) -> None:
    before = loaded(config_text(way, steps=setting("1")))
    after = loaded(config_text(way, steps=setting("2")))
    assert ("erp" in affected_targets(before, after)) == holds


@rule(
    topic="a publisher does not depend on its subscribers",
    dead="the alert has reported the dead letter itself",
    dead_copy="the alert has reported the dead letter itself",
)
async def test_the_alert_of_a_route_reports_the_target(way: str, holds: bool) -> None:
    async with open_harness(config_text(way) + 'alert.first = { routes = ["first"], down = true }') as harness:
        read = group_reader(harness.bus)
        status = await read("/status")
        for target in status["targets"]:
            target |= {"failing": "D411", "works": False}
        seen = Observation(harness.bus.config, status, await read("/alerts/figures"), Trends(), harness.clock.now())
    findings, _ = check_conditions(seen)
    assert any(finding.subject == "target.erp" for finding in findings) == holds


async def plan_change(way: str, before: str, after: str) -> Impact:
    """The effect of a change on one message that has gone this way."""
    async with open_harness(before) as harness:
        await send(harness, way)
        bus = harness.bus
        changed = loaded(after, plugins=bus.registry)
        routes = affected_routes(bus.config, changed)
        return await impact_on([bus.store.folder], 10, (bus.config, bus.registry), (changed, bus.registry), routes)


@rule(
    member="the plan names its group",
    **dict.fromkeys(
        ("question", "response", "dead", "dead_copy"),
        "the plan names the target in between, and cannot know its answer to other content",
    ),
)
@pytest.mark.slow
async def test_a_plan_follows_a_changed_route_to_the_target_or_its_sender(way: str, holds: bool) -> None:
    impact = await plan_change(way, config_text(way, steps=setting("1")), config_text(way, steps=setting("2")))
    said = " ".join([*(group.what for group in impact.groups), *impact.left_out])
    assert re.search(r"\b(erp|next)\b" if holds else r"\bmiddle\b", said)


@rule(**NO_STEPS)
@pytest.mark.slow
async def test_a_plan_compares_the_changed_steps_of_the_target(way: str, holds: bool) -> None:
    if holds:
        text = config_text(way, POST + ', do = [{ set = { "body.plant" = "VALUE" } }]')
        impact = await plan_change(way, text.replace("VALUE", "1"), text.replace("VALUE", "2"))
        assert any("erp" in group.what for group in impact.groups)


@rule()
async def test_a_test_of_the_route_reaches_the_target(way: str, holds: bool) -> None:
    response = '{ text = "{}" }'
    answer = f'"{WAYS[way].failure}"' if WAYS[way].failure else response
    middle = "" if way == "member" else f", middle = [{answer}]"
    test = f"""[[test]]
name = "its failure names all tries"
route = "first"
given = {{ text = '{{"id": 7}}' }}
answers = {{ erp = [{response}]{middle} }}
expect = {{ tries = {{ erp = 9 }} }}
"""
    [result] = await run_tests(loaded(config_text(way) + test), registry())
    assert ("expected erp 9, it was erp 1" in result.failures[0]) == holds


@rule(
    copy="a new class would shorten the retention of stored messages",
    request="a new class would shorten the retention of stored messages",
    **NO_STEPS,
)
def test_the_contract_of_the_target_gives_its_route_a_class(way: str, holds: bool, tmp_path: Path) -> None:
    text = config_text(way, f'{POST}, accepts = "order@1"')
    if way in NO_STEPS:
        assert any(code.startswith("E") for code in find_codes(tmp_path, text))
        return
    config = load(write_config(tmp_path, text, FILES), registry())
    assert any(find_classes(config, config.contracts_folder).values()) == holds


@rule()
def test_a_class_reaches_the_route_that_sends_to_the_target(way: str, holds: bool, tmp_path: Path) -> None:
    config = load(write_config(tmp_path, config_text(way, steps=READ + ', { check = "order@1" }'), FILES), registry())
    sender = "next" if WAYS[way].source else "first"
    assert ("pii" in find_classes(config, config.contracts_folder)[sender]) == holds


@rule(request="the body of a request is the value of `with`, which needs no read")
def test_the_target_needs_a_read_before_it_uses_a_field_e178(way: str, holds: bool, tmp_path: Path) -> None:
    text = config_text(way, 'http = "PUT https://erp.example.org/{body.id}"', steps="").replace('"{body}"', '"x"')
    codes = find_codes(tmp_path, text)
    assert ("E178" in codes) == holds, codes


@rule(**NO_STEPS)
def test_the_target_cannot_split_e340(way: str, holds: bool, tmp_path: Path) -> None:
    codes = find_codes(tmp_path, config_text(way, POST + ', do = [{ split = "body.lines" }]'))
    assert ("E340" in codes) == holds, codes


@rule(response="the response is the other system's body, and not the classified one")
async def test_a_classified_field_needs_tls_w680(way: str, holds: bool, tmp_path: Path) -> None:
    config = load(write_config(tmp_path, config_text(way, steps=READ + ', { check = "order@1" }'), FILES), registry())
    codes = {problem.code for problem in await open_components(config, registry(), date(2026, 1, 1))}
    assert ("W680" in codes) == holds, codes


class StepOptions(Struct, frozen=True, forbid_unknown_fields=True):
    name: str


class BlockingStep:
    """A plugin whose step notes its threads."""

    def __init__(self) -> None:
        self.threads: set[int] = set()

    def apply(self, message):
        self.threads.add(threading.get_ident())
        return [message]

    @hook
    def esb_steps(self):
        return [
            Component(
                kind="step",
                name="block",
                about="Notes its thread",
                options=StepOptions,
                main="name",
                open=lambda *_: nullcontext(self),
                example="",
                blocking=True,
            )
        ]


@rule(**NO_STEPS)
@pytest.mark.slow
async def test_a_blocking_step_of_the_target_runs_in_a_thread(way: str, holds: bool) -> None:
    step = BlockingStep()
    if way not in NO_STEPS:
        async with open_harness(config_text(way, POST + ', do = [{ block = "x" }]'), plugins=[step]) as harness:
            await send(harness, way)
    assert (bool(step.threads) and threading.get_ident() not in step.threads) == holds


@rule(
    copy="a full tap drops copies, and must refuse no message",
    dead_copy="a full tap drops copies, and must refuse no message",
    member="the delivery waits in the backlog of its group",
    question="the delivery waits in the backlog of its own target",
    topic="events wait in their topic",
)
async def test_the_backlog_of_the_target_limits_the_route(way: str, holds: bool) -> None:
    async with open_harness(config_text(way)) as harness:
        assert ("erp" in harness.bus.planners.current("first").route.targets) == holds


@rule(question=ONLY_READS)
async def test_a_release_knows_of_a_newer_value_at_the_target(way: str, holds: bool) -> None:
    async with open_harness(config_text(way, "http = \"PUT https://erp.example.org/stock/{'7'}\"")) as harness:
        await send(harness, way, "400")
        await harness.advance(1)
        await send(harness, way)
        harness.targets["erp"].answer(RESPONSE)
        response = await release_held(create_control_bus(harness.bus), {"kind": "held", "all": True})
        await harness.settled()
        assert ("outdated" in str(response) and len(harness.targets["erp"].received) == 2) == holds
