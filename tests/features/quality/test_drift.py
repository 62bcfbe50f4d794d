"""A change in the messages is reported until an operator agrees. No payload is stored for it."""

import json
from pathlib import Path
from typing import Any

import pytest

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.journal import list_actions
from esb.admin.monitoring.status import read_status
from esb.admin.store_access import writable_access
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.features.quality import drift_detector as noticing
from esb.features.quality import field_profile
from esb.features.quality.drift_detector import DriftDetector
from esb.features.quality.endpoints import accept_drift, score_routes
from esb.features.quality.field_profile import BLOCK_MESSAGES, LEARNING_MESSAGES, Baseline
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
to = ["erp"]
"""


def order(number: int, **other: Any) -> dict[str, Any]:
    return {"id": f"order {number}", "state": "new" if number % 2 else "paid", "lines": [{"qty": number}], **other}


def learnt() -> Baseline:
    baseline = Baseline()
    for number in range(LEARNING_MESSAGES):
        baseline.learn(order(number, note="x"), b"key", 1.0)
    assert baseline.news == {}
    return baseline


@pytest.mark.parametrize(
    ("other", "output"),
    [
        ({}, []),
        ({"colour": "red"}, ["body.colour is new"]),
        ({"lines": [{"qty": 1}, {"qty": "2"}]}, ["body.lines[].qty is a text, was a number"]),
        ({"state": "lost"}, ["body.state has a value that is new"]),
        ({"id": "another"}, []),
    ],
)
def test_a_new_field_or_value_is_reported_once(other: dict[str, Any], output: list[str]) -> None:
    baseline = learnt()
    for _ in range(2):
        baseline.learn({**order(1, note="x"), **other}, b"key", 2.0)
    assert list(baseline.news) == output


def test_a_field_that_goes_missing_is_reported_with_its_share() -> None:
    baseline = learnt()
    for number in range(BLOCK_MESSAGES):
        baseline.learn(order(number, note=None if number % 2 else "x"), b"key", 2.0)
    assert list(baseline.news) == ["body.note is missing in 50% of messages, was 0%"]


def test_a_field_that_stays_missing_is_reported_once() -> None:
    baseline = learnt()
    for number in range(3 * BLOCK_MESSAGES):
        baseline.learn(order(number, note=None), b"key", 2.0)
    assert list(baseline.news) == ["body.note is missing in 100% of messages, was 0%"]


def test_an_hour_with_many_more_or_fewer_messages_is_reported() -> None:
    for last, output in ((100, []), (501, ["501 messages arrived in an hour; usual: 100"]), (0, ["0 messages"])):
        baseline = Baseline(hour=99)
        baseline.compare_volume({**dict.fromkeys(range(76, 100), 100), 100: last}, 100, 1.0)
        assert [new[: len(text)] for new, text in zip(baseline.news, output, strict=True)] == output


def control_of(bus: Harness) -> ControlBus:
    return ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)


async def send(bus: Harness, *bodies: Any) -> None:
    for body in bodies:
        await bus.send("orders", json.dumps(body))
    await bus.settled()
    await bus.bus.parts[DriftDetector].check()


async def test_drift_is_in_status_until_an_operator_agrees_also_after_a_restart_and_no_payload_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(field_profile, "LEARNING_MESSAGES", 20)
    monkeypatch.setattr(noticing, "MAX_PER_ROUTE", 50)
    (tmp_path / "routes.toml").write_text(CONFIG)
    registry, clock = load_plugins(), VirtualClock()
    config = load(tmp_path / "routes.toml", registry)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        await send(bus, *(order(number) for number in range(30)))
        await send(bus, order(30, colour="red"))
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        control = control_of(bus)
        [reported] = (await score_routes(control, {}))["drift"]
        assert (reported["name"], [new["name"] for new in reported["news"]]) == ("orders", ["body.colour is new"])
        problems = (await read_status(control, {}))["problems"]
        assert ("drift.orders", "body.colour is new") in [(item["component"], item["reason"]) for item in problems]
        kept = await bus.bus.store.sources.checkpoint("drift.orders")
        assert kept is not None
        assert not any(word in kept for word in (b"paid", b"red", b"order 1"))
        assert (await accept_drift(control, {"route": "orders", "actor": "ann"}))["agreed"] == 1
        await send(bus, order(31, colour="blue"))
        assert (await score_routes(control, {}))["drift"] == []
        assert [act["what"] for act in (await list_actions(control, {}))["actions"]] == ["agree"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("header", "row", "news"),
    [
        ("id,amount,day,note", "7,9.50,2026-03-02,12", []),
        ("id,amount,day,note,colour", "7,9.50,2026-03-02,n,red", ["body.colour is new"]),
        ("id,amount,day,note", '7,"9,50",2026-03-02,n', ["body.amount is a number with a comma, was a number"]),
        ("id,amount,day,note", "7,9.50,02.03.2026,n", ["body.day is a date with dots, was a date with hyphens"]),
        ("id,amount,day,note", "7,,2026-03-02,n", ["body.amount is missing in 100% of messages, was 0%"]),
    ],
)
async def test_the_rows_of_a_large_file_are_compared_with_those_of_the_file_before(
    header: str, row: str, news: list[str]
) -> None:
    config = CONFIG.replace('{ read = "json" }', '{ read = "csv" }, { split = "rows" }')
    usual = "".join(f"{n},{n}.25,2026-03-01,{'text ' * 70}{n}\n" for n in range(LEARNING_MESSAGES))
    assert len(usual) > noticing.MAX_BODY_BYTES
    async with open_harness(config) as bus:
        for file in (f"id,amount,day,note\n{usual}", f"{header}\n" + f"{row}\n" * BLOCK_MESSAGES):
            await bus.send("orders", file)
            await bus.settled()
            await bus.bus.parts[DriftDetector].check()
        drift = (await score_routes(control_of(bus), {}))["drift"]
        assert [new["name"] for route in drift for new in route["news"]] == news


async def test_a_check_leaves_further_files_to_the_next_one_when_it_has_enough_parts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(noticing, "MAX_SAMPLE_PARTS", 10)
    monkeypatch.setattr(noticing, "REST_FACTOR", 0)
    split = '[route.{0}]\nfrom.memory = "{0}"\ndo = [{{ read = "csv" }}, {{ split = "rows" }}]\nto = ["erp"]\n'
    async with open_harness(CONFIG + split.format("stock") + split.format("prices")) as bus:
        for route, rows in (("stock", 5), ("stock", 5), ("prices", 12), ("stock", 3)):
            await bus.send(route, "id\n" + "7\n" * rows)
        await bus.send("orders", "{}")
        counts = []
        for _ in range(3):
            await send(bus)
            baselines = await bus.bus.store.query(field_profile.read_baselines)
            counts.append({route: baseline.count for route, baseline in baselines.items()})
    assert counts == [
        {"orders": 1, "stock": 10},
        {"orders": 1, "stock": 10, "prices": 10},
        {"orders": 1, "stock": 13, "prices": 10},
    ]


MAPPED = '{ map = "m" }, { write = "json" }'


def mapping(steps: str, rule: str) -> str:
    maps = f"[map.m]\nout = {rule}\n[map.line]\nn = 'item.qty'\n"
    return CONFIG.replace("}]", f"}}, {steps}]") + maps


async def drift_counts(bus: Harness) -> list[int]:
    """The problems and the information of the status."""
    status = await read_status(control_of(bus), {})
    lists = (status["problems"], status["information"])
    return [sum(item["component"] == "drift.orders" for item in items) for items in lists]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "rule", "is_used"),
    [
        (MAPPED, "'body.id'", False),
        (MAPPED, "{ each = 'body.lines', map = 'line' }", False),
        (MAPPED, "'body.lines[0].unit'", True),
        (MAPPED, "'body.lines'", True),
        (MAPPED, "'body'", True),
        ('{ write = "json" }', "'body.id'", True),
        ('{ remove = ["body.lines"] }, { write = "json" }', "'body.id'", False),
        ('{ split = "body.lines" }, ' + MAPPED, "'body.qty'", False),
        ('{ split = "body.lines" }, ' + MAPPED, "'body.unit'", True),
        ("{ keep = 'has(body.lines[0].unit)', reason = 'r' }, " + MAPPED, "'body.id'", True),
        ('{ check = "ids@1" }, ' + MAPPED, "'body.id'", False),
        ('{ check = "units@1" }, ' + MAPPED, "'body.id'", True),
    ],
)
@pytest.mark.soak(ci_step=5)
async def test_drift_is_a_problem_only_in_a_used_field(
    steps: str, rule: str, is_used: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(field_profile, "LEARNING_MESSAGES", 2)
    units = '{"properties": {"lines": {"items": {"required": ["unit"]}}}}'
    files = {"contracts/ids@1.json": '{"required": ["id"]}', "contracts/units@1.json": units}
    async with open_harness(mapping(steps, rule), files=files) as bus:
        for unit in ("kg", "kg", 5):
            await send(bus, {"id": "a", "lines": [{"qty": 1, "unit": unit}]})
        assert await drift_counts(bus) == [is_used, not is_used]


@pytest.mark.slow
async def test_drift_becomes_a_problem_when_its_field_comes_into_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(field_profile, "LEARNING_MESSAGES", 2)
    async with open_harness(mapping(MAPPED, "'body.id'")) as bus:
        for unit in ("kg", "kg", 5):
            await send(bus, {"id": "a", "unit": unit})
        assert await drift_counts(bus) == [0, 1]
        await bus.apply_config(mapping(MAPPED, "'body.unit'"))
        await send(bus)
        assert await drift_counts(bus) == [1, 0]


def test_unused_fields_do_not_crowd_out_a_used_one() -> None:
    baseline = learnt()
    baseline.learn({**{f"new{n}": n for n in range(30)}, **order(1, state="lost")}, b"key", 2.0)
    baseline.sort_news(lambda place: place == "body.state")
    assert baseline.news.keys() - baseline.unused == {"body.state has a value that is new"}
    assert len(baseline.unused) == field_profile.MAX_NEWS


@pytest.mark.parametrize(
    ("files", "is_new"),
    [
        ("20260301 20260301 20260301 20260301 20260302", False),
        ("B1 B2 B3 B4 B5", False),
        ("Mon Tue Wed", False),
        ("EUR EUR EUR USD", True),
        ("new,paid lost", True),
    ],
)
def test_one_value_for_each_file_is_a_code_only_when_the_files_repeat_it(files: str, is_new: bool) -> None:
    baseline = Baseline()
    for file in files.split():
        baseline.learn_parts([{"a": cell} for cell in file.split(",")] * LEARNING_MESSAGES, b"key", 1.0, is_typed=False)
    assert list(baseline.news) == ["body.a has a value that is new"] * is_new
