"""A backlog says when it will be empty, or that it does not shrink."""

from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from support.wrong_plant import CONFIG, open_plant

from esb.admin.api.merge_rules import merge_values
from esb.admin.monitoring.backlog_forecast import Forecast, PaceJson, forecast_end, list_breaks
from esb.admin.monitoring.backlog_trend import BacklogTrend
from esb.admin.serializers import format_time
from esb.cli.monitoring.status import print_forecast
from esb.config.policies.opening_hours import parse_hours

BERLIN = ZoneInfo("Europe/Berlin")
PACE = {"at": 0.0, "shrinkage_per_s": 0.0, "watched_s": 60.0, "limit_per_s": 0.0, "breaks": [], "obstacle": ""}


@pytest.mark.parametrize(
    ("pace", "expected"),
    [
        ({"shrinkage_per_s": 2}, Forecast(300, "120 fewer a minute")),
        ({"shrinkage_per_s": 9, "limit_per_s": 2}, Forecast(300, "120 fewer a minute")),
        ({"limit_per_s": 2, "watched_s": 3}, Forecast(300, "by the limit of 120 a minute", True)),
        ({"limit_per_s": 1 / 600}, Forecast(360_000, "by the limit of 0.1 a minute", True)),
        ({"watched_s": 3}, Forecast(None, "its rate is not measured yet")),
        ({}, Forecast(None, "the backlog does not shrink")),
        ({"limit_per_s": 2}, Forecast(None, "the backlog does not shrink; the limit is 120 a minute")),
        ({"breaks": [[0, 500]]}, Forecast(500, "nothing is sent before then", True)),
        ({"shrinkage_per_s": 2, "obstacle": "the target fails"}, Forecast(None, "the target fails")),
    ],
)
def test_the_estimate_follows_from_the_rate_and_the_limit(pace: dict[str, object], expected: Forecast) -> None:
    assert forecast_end(600, PACE | pace) == expected


@pytest.mark.parametrize(("start", "end"), [("03-27T16:30", "03-30T08:30"), ("03-28T12:00", "03-30T09:00")])
def test_an_hour_of_work_rests_over_a_weekend_with_a_change_of_the_clock(start: str, end: str) -> None:
    now, empty = (datetime.fromisoformat(f"2026-{text}").replace(tzinfo=BERLIN).timestamp() for text in (start, end))
    breaks = list_breaks(parse_hours("Mon-Fri 08:00-17:00"), now, now, BERLIN)
    pace = PACE | {"at": now, "shrinkage_per_s": 1, "limit_per_s": 1, "breaks": breaks}
    assert forecast_end(3600, pace).seconds == empty - now


def test_workers_add_up_their_rates_but_share_the_limit() -> None:
    own = PACE | {"shrinkage_per_s": 1.0, "limit_per_s": 3.0, "breaks": [[100.0, 200.0]]}
    assert merge_values([None, own, own], PaceJson | None) == own | {"shrinkage_per_s": 2.0}


@pytest.mark.slow
async def test_the_time_of_a_pause_does_not_count_as_a_time_without_progress(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG, 1) as plant:
        await (trend := plant.harness.bus.parts[BacklogTrend]).sample()
        await plant.harness.advance(30)
        assert trend.watched_s("erp") == 0


@pytest.mark.slow
async def test_status_waiting_and_page_count_the_end_of_a_pause_and_the_limit(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with open_plant(tmp_path, CONFIG.replace('memory = "erp"', 'memory = "erp"\nlimit = "1/m"')) as plant:
        await plant.pause(until=format_time(plant.harness.bus.clock.now() + 3600))
        await plant.order(1, 2, 3)
        for row in ((await plant.get("/status"))["targets"][0], (await plant.get("/waiting"))["groups"][0]):
            print_forecast("erp", row["waiting"], row["pace"])
            assert "erp: empty in 1h 3m at the earliest (by the limit of 1 a minute" in capsys.readouterr().out
        assert "Empty in 1 h 3 min (at the earliest" in await plant.get("/ui/targets/erp")
