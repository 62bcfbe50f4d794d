"""The metrics without locks follow the settings of prometheus_client."""

from __future__ import annotations

import pytest

from esb.admin.fast_metrics import DurationMetric


@pytest.mark.parametrize(("setting", "has_created"), [("", True), ("False", True), ("True", False), ("1", False)])
def test_the_series_of_creation_times_can_be_disabled(
    setting: str, has_created: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROMETHEUS_DISABLE_CREATED_SERIES", setting)
    metric = DurationMetric("took_seconds", "", ["route"], ("taken", ""))
    metric.series["orders",].add(0.1)
    names = {sample.name for family in metric.collect() for sample in family.samples}
    created = {"took_seconds_created", "taken_created"} if has_created else set()
    assert names == {"took_seconds_bucket", "took_seconds_count", "took_seconds_sum", "taken_total", *created}
