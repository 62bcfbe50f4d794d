"""`step_timeout` counts the time of the step itself (R18)."""

import os
import signal
import subprocess
import sys

import pytest
from support.waiting import block_thread

from esb.plugin.time_meter import Times, counted_seconds

PAUSED = """
import asyncio, os, signal, time
from esb.plugin import watchdog

def step():
    time.sleep(0.15)
    os.kill(os.getpid(), signal.SIGSTOP)
    time.sleep(0.15)

watchdog.KILL_AFTER_S = 0.1
dog = watchdog.Watchdog(1.5)
with dog.watching():
    CALL
"""


@pytest.mark.parametrize("call", ['dog.guard("r", step)', 'asyncio.run(dog.run_in_thread("r", 0, step))'])
@pytest.mark.slow
def test_a_pause_of_the_process_stops_no_step(call: str) -> None:
    with subprocess.Popen([sys.executable, "-c", PAUSED.replace("CALL", call)]) as process:
        assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
        block_thread(1.7)
        process.send_signal(signal.SIGCONT)
        assert process.wait(60) == 0


@pytest.mark.parametrize(
    ("passed", "counted"),
    [
        (Times(0.1, 0.1, 0.1), 0.1),
        (Times(0.1, 0.03, 0.1), 0.03),
        (Times(0.1, 0.0, 0.1), 0.1),
        (Times(0.1, 0.001, 0.001), 0.1),
        (Times(0.1, 0.001, 0.1), 0.01),
        (Times(40, 0.0, 0.0), 0.15),
        (Times(40, 40, 40), 1.0),
    ],
    ids=["computes", "one of three", "sleeps", "polls", "polls under load", "paused", "paused machine"],
)
def test_only_the_time_of_the_step_counts(passed: Times, counted: float) -> None:
    assert counted_seconds(passed, 0.1, 2.0) == pytest.approx(counted)
