"""An error that is raised in a thread from outside, and withdrawn."""

import subprocess
import sys

import pytest

TRACED = """
import sys, threading
from esb.plugin.watchdog import raise_in_thread
raise_in_thread(threading.get_ident(), None)
sys.settrace(lambda *event: None)
print((lambda: "returned")())
"""


@pytest.mark.slow
def test_a_debugger_or_a_coverage_tool_goes_on_after_a_withdrawal() -> None:
    assert subprocess.check_output([sys.executable, "-c", TRACED], text=True, timeout=60) == "returned\n"
