"""The example `hospital` works end to end."""

import subprocess
import sys

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.slow

SCRIPT = ROOT / "examples" / "hospital" / "run.py"


def test_admissions_and_results_reach_the_portal_and_the_host() -> None:
    done = subprocess.run([sys.executable, SCRIPT], capture_output=True, encoding="utf-8", check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert [line.split()[0] for line in done.stdout.splitlines()] == ["ok"] * 5
