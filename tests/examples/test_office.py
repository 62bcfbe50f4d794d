"""The example `office` works end to end."""

import subprocess
import sys

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.slow

SCRIPT = ROOT / "examples" / "office" / "run.py"


def test_a_deal_becomes_an_order_an_invoice_and_a_payment() -> None:
    done = subprocess.run([sys.executable, SCRIPT], capture_output=True, encoding="utf-8", check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert [line.split()[0] for line in done.stdout.splitlines()] == ["ok"] * 7
