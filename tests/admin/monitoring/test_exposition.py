"""The text of a scrape follows the settings of prometheus_client."""

from __future__ import annotations

import pytest
from prometheus_client import CollectorRegistry, Counter, Histogram, Summary, generate_latest

from esb.admin.monitoring.exposition import Counted, write_metrics
from esb.admin.monitoring.metric_series import BUCKETS_S, Durations, Series

KINDS = {"counter": "taken", "histogram": "took_seconds", "summary": "stalled_seconds"}


def written() -> list[str]:
    series = Series(Durations, "route")
    series['a "b"',].add(0.1)
    return write_metrics(Counted(kind, name, "about", series) for kind, name in KINDS.items()).decode().splitlines()


@pytest.mark.parametrize(("setting", "has_created"), [("", True), ("False", True), ("True", False), ("1", False)])
def test_the_series_of_creation_times_can_be_disabled(
    setting: str, has_created: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROMETHEUS_DISABLE_CREATED_SERIES", setting)
    created = {line.partition("{")[0] for line in written() if "_created{" in line}
    assert created == ({f"{name}_created" for name in KINDS.values()} if has_created else set())


def test_the_text_is_that_of_the_metrics_of_the_library() -> None:
    registry = CollectorRegistry()
    Counter("taken", "about", ["route"], registry=registry).labels('a "b"').inc()
    Histogram("took_seconds", "about", ["route"], buckets=BUCKETS_S, registry=registry).labels('a "b"').observe(0.1)
    Summary("stalled_seconds", "about", ["route"], registry=registry).labels('a "b"').observe(0.1)
    expected = generate_latest(registry).decode().splitlines()
    assert [line for line in written() if "_created{" not in line] == [
        line for line in expected if "_created{" not in line
    ]
