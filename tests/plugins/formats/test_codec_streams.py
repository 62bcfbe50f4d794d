"""Large files are split in constant memory: measured on a process of its own."""

import json
import subprocess
import sys
from typing import Any

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.slow

ALLOWED = 60_000
"""Kilobytes more than before the first byte."""


def split(kind: str, megabytes: int, chunk: int = 262_144) -> dict[str, Any]:
    command = [sys.executable, "-m", "support.codec_stream_run", kind, str(megabytes), str(chunk)]
    run = subprocess.run(command, cwd=ROOT / "tests", capture_output=True, text=True, check=False, timeout=250)
    assert run.returncode == 0, run.stderr
    output: dict[str, Any] = json.loads(run.stdout)
    return output


@pytest.mark.parametrize("kind", ["csv", "xml", "json"])
@pytest.mark.parametrize("megabytes", [64, pytest.param(300, marks=pytest.mark.soak)])
def test_a_large_file_with_ten_thousand_parts_costs_no_memory(kind: str, megabytes: int) -> None:
    output = split(kind, megabytes)
    assert output["parts"] == 10_000
    assert output["bytes"] > megabytes * 940_000
    assert output["kilobytes"] < ALLOWED


@pytest.mark.parametrize("kind", ["xml", "json", "csv"])
def test_the_parts_are_the_same_whatever_the_chunks(kind: str) -> None:
    assert split(kind, 4, 1_000_000)["digest"] == split(kind, 4, 777)["digest"]
