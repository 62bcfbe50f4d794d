"""The example `factory` runs from end to end."""

import subprocess
import sys

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.slow

SCRIPT = ROOT / "examples" / "factory" / "run.py"


def test_the_weights_of_a_scale_and_the_lots_of_a_table_reach_the_api_once() -> None:
    done = subprocess.run([sys.executable, SCRIPT], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith("ok  the MES has each weight and each lot once\n")
