"""The benchmarks fit the present code."""

import importlib
import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import ROOT

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

pytestmark = pytest.mark.slow

BENCHMARKS = ROOT / "benchmarks"


def test_every_benchmark_finds_what_it_imports() -> None:
    code = "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"
    names = sorted(path.stem for path in BENCHMARKS.glob("*.py"))
    subprocess.run([sys.executable, "-c", code, *names], cwd=BENCHMARKS, check=True)


def test_every_step_has_its_line_in_the_benchmark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(BENCHMARKS)
    steps = importlib.import_module("steps")
    file = write_config(tmp_path, steps.CONFIG + steps.routes(), steps.FILES)
    registry = load_plugins(tmp_path / "adapters")
    known = {name for kind, name in registry.components if kind == "step"}
    assert {line.name for line in steps.LINES.values()} == known
    assert load(file, registry).routes.keys() == {route for name in steps.LINES for route in (name, f"{name}-0")}
