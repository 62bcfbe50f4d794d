"""A stop or a time limit raises an error in the thread that runs a program, at any moment."""

import asyncio
import signal
import subprocess
import threading

import pytest
from esb_plugins.adapters.command.process import ProgramLimits, run_program
from support.waiting import until

from esb.plugin.watchdog import StepStopped, raise_in_thread

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("error", [asyncio.CancelledError, StepStopped])
async def test_a_program_is_killed_if_its_caller_is_interrupted_during_its_start(error, monkeypatch):
    programs = []
    start = subprocess.Popen

    def run():
        caller = threading.get_ident()

        def start_and_interrupt(*arguments, **options):
            programs.append(start(*arguments, **options))
            raise_in_thread(caller, error)
            return programs[0]

        monkeypatch.setattr(subprocess, "Popen", start_and_interrupt)
        with pytest.raises(error):
            run_program(["/bin/sleep", "200"], b"", {}, ProgramLimits(seconds=200, max_output=100))

    await asyncio.to_thread(run)
    await until(lambda: programs[0].returncode == -signal.SIGKILL, "the program is killed and reaped")
