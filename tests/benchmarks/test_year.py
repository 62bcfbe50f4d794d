"""The benchmark of a year fits the present code, and its verdict notices growth."""

import importlib
import os
import subprocess
import sys
import time
from pathlib import Path
from types import ModuleType, SimpleNamespace
from xml.etree import ElementTree

import pytest
from support.paths import ROOT

from esb.features.quality.field_profile import LEARNING_MESSAGES, MAX_VALUES

pytestmark = pytest.mark.slow


@pytest.fixture
def year(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(ROOT)
    return importlib.import_module("benchmarks.year.__main__")


def test_only_a_lasting_growth_after_the_first_tenth_fails(year: ModuleType) -> None:
    def sample(day: int) -> object:
        figures = dict.fromkeys(year.verdict.JUDGED, 100.0)
        figures["memory_mb"] = 100 + day * 0.01
        figures["tasks"] = 100 + day * 0.005
        figures["store_mb"] = min(day, 14)
        figures["children"] = int(day == 730)
        return year.Sample(day, figures, rows={}, table_bytes={}, tasks={})

    samples = [sample(day) for day in range(1, 731)]
    assert year.verdict.Comparison.of(samples).list_grown() == ["anonymous memory, MB"]
    assert len(ElementTree.fromstring(year.plot.draw(samples)).findall(".//{*}polyline")) == len(year.verdict.JUDGED)


def test_the_clock_of_esb_has_the_skipped_time(year: ModuleType, tmp_path: Path) -> None:
    importlib.import_module("benchmarks.year.site").SharedClock(tmp_path).skip(365 * 86400)
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "benchmarks/year/startup"), "YEAR_FOLDER": str(tmp_path)}
    code = "from esb.clock import SystemClock; print(SystemClock().now())"
    now = float(subprocess.check_output([sys.executable, "-c", code], env=environment))
    assert round((now - time.time()) / 86400) == 365


@pytest.mark.parametrize("field", ["sku", "customer", "depot"])
def test_a_route_with_every_nth_order_sees_too_many_values_for_a_drift(year: ModuleType, field: str) -> None:
    """A route that has learned only the even depots would rightly report the first odd one, and fail the run."""
    traffic = year.Traffic(SimpleNamespace(nodes=[]))
    values = [traffic.new_order()[field] for _ in range(50 * LEARNING_MESSAGES)]
    for step in range(1, 51):
        learned = set(values[::step][:LEARNING_MESSAGES])
        assert len(learned) > MAX_VALUES, step
