"""Waiting for a processor is not computing (R18)."""

import os
import subprocess
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from esb.plugin import process_clock, watchdog
from esb.plugin.process_clock import ProcessClock
from esb.plugin.time_meter import TimeMeter, Times
from esb.plugin.watchdog import Stall, Watchdog

PID, CHILD = 9_000_001, 9_000_002


class Machine:
    """Stands for `/proc` and the clocks."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.now = 1.0
        self.thread_time = 0.0

    def write(self, pid: int, state: str, computed_s: float, queued_s: float | None, children: str = "") -> None:
        task = self.folder / f"{pid}/task/{pid}"
        task.mkdir(parents=True, exist_ok=True)
        for folder in (task, task.parent.parent):
            ticks = round(computed_s * os.sysconf("SC_CLK_TCK"))
            (folder / "stat").write_text(f"{pid} (a) R (b) {state} {'0 ' * 10}{ticks} 0 0 0 20")
        (task / "children").write_text(children)
        if queued_s is not None:
            (task / "schedstat").write_text(f"1 {round(queued_s * 1e9)} 1")


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    made = Machine(tmp_path)
    clocks = SimpleNamespace(monotonic=lambda: made.now, thread_time=lambda: made.thread_time)
    monkeypatch.setattr(process_clock, "PROC", str(tmp_path))
    monkeypatch.setattr(process_clock, "time", clocks)
    monkeypatch.setattr(watchdog, "time", clocks)
    return made


@pytest.mark.parametrize("pid", [PID, CHILD], ids=["process", "child"])
@pytest.mark.parametrize(
    ("state", "computed_s", "queued_s", "counted_s"),
    [
        ("S", 0, 0, 1),
        ("R", 1, 0, 1),
        ("S", 0.02, 0.9, 0.1),
        ("R", 0.02, 0, 0.02),
        ("R", 0.02, None, 0.02),
        ("S", 0, None, 1),
    ],
    ids=["sleeps", "computes", "has waited", "still waits", "waits, no schedstat", "sleeps, no schedstat"],
)
def test_the_clock_stands_still_while_a_process_waits_for_a_processor(
    machine: Machine, pid: int, state: str, computed_s: float, queued_s: float | None, counted_s: float
) -> None:
    clock = ProcessClock(PID)
    machine.write(PID, "S", 0, 0 if pid == CHILD else None, str(CHILD))
    for second in (1, 2):
        machine.now += 1
        machine.write(pid, state, computed_s * second, queued_s and queued_s * second)
        assert clock.seconds() == pytest.approx(counted_s * second)


def test_all_time_counts_without_proc(machine: Machine) -> None:
    clock = ProcessClock(PID)
    machine.now += 3
    assert clock.seconds() == 3


@pytest.mark.parametrize(("state", "thread_s", "used_s"), [("R", 0.01, 0.1), ("R", 0, 0.1), ("S", 0, 10)])
def test_a_step_that_waits_for_a_processor_does_not_use_up_its_limit_r18(
    machine: Machine, state: str, thread_s: float, used_s: float
) -> None:
    clock, meter = ProcessClock(PID), TimeMeter()
    for second in range(11):
        machine.write(PID, state, 0.01 * second, 0)
        meter.sample(Times(machine.now, thread_s * second, 0.01 * second), clock, 1, 20)
        machine.now += 1
    assert meter.used_s == pytest.approx(used_s)


@pytest.mark.parametrize(
    ("computed_s", "queued_s", "is_reported", "is_slow"),
    [(0.01, 0.99, False, False), (0.5, 0.5, True, True), (0, 0.5, True, False)],
    ids=["waits for a processor", "computes", "sleeps"],
)
def test_a_wait_for_a_processor_is_no_stall_and_makes_no_body_slow_r18(
    machine: Machine, computed_s: float, queued_s: float, is_reported: bool, is_slow: bool
) -> None:
    def step() -> None:
        machine.now += 1
        machine.thread_time += computed_s
        schedstat.write_text(f"1 {round((7 + queued_s) * 1e9)} 1")

    (schedstat := machine.folder / "thread-self/schedstat").parent.mkdir()
    schedstat.write_text("1 7000000000 1")
    stalls: list[Stall] = []
    dog = Watchdog(60, stalls.append)
    dog._interval_s = 3600  # the checking thread has no part in this
    with dog.watching():
        dog.guard("route r", step)
    assert ([stall.seconds for stall in stalls], dog.was_slow) == ([0.5] * is_reported, is_slow)


def test_a_stall_names_the_function_without_its_arguments(machine: Machine) -> None:
    def step(body: str) -> None:
        machine.now += 1
        machine.thread_time += 1

    stalls: list[Stall] = []
    dog = Watchdog(60, stalls.append)
    dog._interval_s = 3600
    with dog.watching():
        dog.guard("route r", partial(step, "a salary"))
    assert [stall.call for stall in stalls] == [step.__qualname__]


# The neighbours share one processor with the step, and end with it.
STARVED = """
import asyncio, os, subprocess, sys, time
from esb.errors import StepTimeout
from esb.plugin.watchdog import Watchdog

def compute():
    end = time.thread_time() + 0.03
    while time.thread_time() < end:
        pass

def sleep():
    while True:
        time.sleep(0.5)

os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
if not (neighbour := os.fork()):
    parent = os.getppid()
    while os.getppid() == parent:
        pass
    os._exit(0)
if worker := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]))
os.nice(15)
dog = Watchdog(0.2)
with dog.watching():
    try:
        dog.guard("r", STEP)
    except StepTimeout:
        os._exit(3)
    os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("step", "code"), [("compute", 0), ("sleep", 3)])
def test_beside_a_busy_program_only_a_step_that_blocks_is_stopped_r18(step: str, code: int) -> None:
    assert subprocess.run([sys.executable, "-c", STARVED.replace("STEP", step)], check=False).returncode == code
