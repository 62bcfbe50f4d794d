"""Drift is reported when the manual says, and the share of bad messages counts rows."""

import json

import pytest
from support.dry_runs import HEAD

from esb.admin.control_bus import ControlBus
from esb.admin.store_access import writable_access
from esb.config.loader import load
from esb.features.quality.commands import bad_share
from esb.features.quality.drift_detector import DriftDetector
from esb.features.quality.endpoints import score_routes
from esb.features.quality.field_profile import Baseline, read_baselines
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness

MONDAY = 4 * 24
"""The first hour of a Monday, counted from the epoch."""


def open_route(folder, steps):
    (folder / "routes.toml").write_text(f'{HEAD}[route.a]\nfrom = {{ memory = "a" }}\ndo = [{steps}]\nto = ["out"]\n')
    registry = load_plugins()
    return open_config_harness(load(folder / "routes.toml", registry), registry, folder)


@pytest.mark.slow
async def test_a_new_field_is_reported_when_all_messages_come_at_once(tmp_path):
    async with open_route(tmp_path, '{ read = "json" }') as bus:
        for number in range(240):
            await bus.send("a", json.dumps({"no": number} | ({"colour": "red"} if number == 210 else {})))
        await bus.bus.parts[DriftDetector].check()
        assert list((await bus.bus.store.query(read_baselines))["a"].news) == ["body.colour is new"]


def office_news(last_hour, silent_from):
    """The drift reports of a feed that sends from Monday to Friday, 8 to 17 o'clock."""
    counts, baseline = {}, Baseline(hour=MONDAY - 1)
    for hour in range(last_hour + 1):
        if hour // 24 % 7 < 5 and 8 <= hour % 24 < 17 and hour < silent_from:
            counts[MONDAY + hour] = 40
        baseline.compare_volume(counts, MONDAY + hour, 1.0)
    return list(baseline.news)


def test_nights_and_weekends_of_an_office_are_not_reported():
    assert office_news(21 * 24, 21 * 24) == []


@pytest.mark.parametrize("day", [1, 7, 10])
def test_an_office_that_falls_silent_is_reported(day):
    assert office_news(day * 24 + 11, day * 24 + 11) == ["0 messages arrived in an hour; usual: 40"]


async def test_the_bad_share_of_a_split_file_counts_its_rows(tmp_path):
    async with open_route(tmp_path, '{ read = "csv", types = { n = "int" } }, { split = "body" }') as bus:
        await bus.send("a", "no,n\na,1\nb,x\nc,y\nd,4\n")
        await bus.settled()
        from_bus = await score_routes(ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus), {})
    assert bad_share(from_bus["routes"]) == 0.5
