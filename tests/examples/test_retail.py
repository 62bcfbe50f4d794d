"""The example "retail" runs from end to end: a real bus between an SFTP server and a JSON API."""

import subprocess
import sys

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.slow

SCRIPT = ROOT / "examples" / "retail" / "run.py"


def test_orders_come_in_by_sftp_and_a_despatch_advice_goes_back() -> None:
    done = subprocess.run([sys.executable, str(SCRIPT)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "ok  only the sound orders were passed on" in done.stdout
