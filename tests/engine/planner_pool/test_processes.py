"""The processes of the pool: each of their failures costs only time, and none outlives its bus."""

import asyncio
import os
import resource
import signal
import socket
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.pool_program import PROGRAM, import_from, is_alive
from support.waiting import until

from esb.engine.planner_pool import process, processes
from esb.engine.planner_pool.limits import MIN_PROCESS_BYTES, Room
from esb.engine.planner_pool.process import NoAnswer
from esb.engine.planner_pool.processes import Backoff, ProcessPool

pytestmark = pytest.mark.slow


@pytest.fixture
def machine():
    machine = SimpleNamespace(size=1, room=Room())
    machine.read_room = lambda: machine.room
    return machine


@pytest.fixture
async def pool(machine, monkeypatch):
    monkeypatch.setattr(processes, "CHECK_S", 0.02)
    monkeypatch.setattr(processes, "FIRST_PAUSE_S", 0.02)
    monkeypatch.setattr(processes, "IDLE_S", 600)
    pool = ProcessPool(lambda: machine.size, machine)
    pool.add_setup("a", PROGRAM, lambda: partial(str, "first"))
    yield pool
    pids = pool.pids
    await pool.close()
    assert not any(map(is_alive, pids))


async def start(pool):
    pool.start("a")
    await until(lambda: pool.is_ready("a"))
    return await pool.ask("a", os.getpid)


async def test_each_question_gets_its_own_answer_also_behind_failed_and_cancelled_ones(pool):
    await start(pool)
    large = os.urandom(3_000_000)
    questions = [None, partial(int, "secret"), lambda: "no pickle", socket.socket, partial(bytes, large), None]
    asked = [asyncio.create_task(pool.ask("a", question)) for question in questions]
    asyncio.get_running_loop().call_soon(asked[0].cancel)
    answers = await asyncio.gather(*asked, return_exceptions=True)
    assert [type(answer) for answer in answers[:4]] == [asyncio.CancelledError, NoAnswer, NoAnswer, NoAnswer]
    assert "secret" not in str(answers[1])
    assert answers[4:] == [large, "first"]


async def test_an_answer_does_not_wait_for_the_loading_of_a_setup(pool):
    pid = await start(pool)
    [line] = pool._processes
    os.kill(pid, signal.SIGSTOP)  # so that it finds both requests at once
    asked = asyncio.create_task(pool.ask("a", None))
    pool.add_setup("endless", PROGRAM, lambda: signal.pause)
    pool.start("endless")
    await until(lambda: len(line.waiting) == 2)
    os.kill(pid, signal.SIGCONT)
    assert await asked == "first"


async def test_a_process_survives_a_reload_and_is_gone_while_the_bus_is_idle(pool, monkeypatch):
    pid = await start(pool)
    pool.drop_setup("a")
    with pytest.raises(NoAnswer):
        await pool.ask("a", None)
    pool.add_setup("b", PROGRAM, lambda: os.getpid)
    await pool.wait_until_ready("b")
    assert await pool.ask("b", None) == pid
    monkeypatch.setattr(processes, "IDLE_S", 0)
    await until(lambda: not is_alive(pid))
    assert not pool.failure
    monkeypatch.setattr(processes, "IDLE_S", 600)
    await pool.wait_until_ready("b")
    assert await pool.ask("b", None) != pid


async def test_a_process_with_an_open_question_is_not_idle(pool, machine, monkeypatch):
    pid = await start(pool)
    os.kill(pid, signal.SIGSTOP)
    monkeypatch.setattr(process, "ANSWER_S", 600)
    asked = asyncio.create_task(pool.ask("a", None))
    await until(lambda: pool._processes[0].waiting)
    monkeypatch.setattr(processes, "IDLE_S", 0)
    checks = []
    machine.read_room = lambda: checks.append(1) or machine.room
    await until(lambda: len(checks) > 2)
    os.kill(pid, signal.SIGCONT)
    assert await asked == "first"
    await until(lambda: not is_alive(pid))


async def test_the_processes_share_the_work_and_follow_a_new_size(pool, machine):
    await start(pool)
    machine.size = 2
    await until(lambda: len(pool.pids) == 2)
    pids = await asyncio.gather(pool.ask("a", os.getpid), pool.ask("a", os.getpid))
    assert pids == pool.pids
    for machine.size in (1, 0):
        await until(lambda: sum(map(is_alive, pids)) == machine.size)
    assert not pool.failure


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        (partial(signal.raise_signal, signal.SIGKILL), "a process was ended by signal 9"),
        (partial(signal.raise_signal, signal.SIGSTOP), "a process did not respond"),
        (partial(sum, range(10**11)), "a process did not respond"),
    ],
)
async def test_a_process_that_dies_or_hangs_returns_its_work_and_is_replaced(pool, monkeypatch, caplog, fault, reason):
    pid = await start(pool)
    with monkeypatch.context() as patch:
        patch.setattr(process, "ANSWER_S", 0.3)
        answers = await asyncio.gather(pool.ask("a", fault), pool.ask("a", None), return_exceptions=True)
    assert [type(answer) for answer in answers] == [NoAnswer, NoAnswer]
    assert await start(pool) != pid
    assert not is_alive(pid)
    assert reason in caplog.text
    await until(lambda: not pool.failure)


@pytest.mark.parametrize(("python", "reason"), [("/missing", "cannot start"), ("/bin/false", "exit code 1")])
async def test_a_failed_start_is_reported_and_tried_again(pool, monkeypatch, python, reason):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "executable", python)
        await pool.wait_until_ready("a")
    assert reason in pool.failure
    assert is_alive(await start(pool))


async def test_a_setup_that_cannot_be_loaded_is_reported(pool):
    pool.add_setup("b", PROGRAM, lambda: partial(int, "secret"))
    await pool.wait_until_ready("b")
    assert pool.failure == "the configuration was not loaded: a process failed with ValueError"


def test_the_pause_doubles_while_starts_fail_and_begins_anew_after_a_good_time():
    backoff = Backoff()
    pauses = []
    for good_s in [1] * 10 + [1000]:
        now = backoff.until + good_s
        backoff.add_failure(now)
        backoff.add_failure(now)
        pauses.append(backoff.until - now)
    assert pauses == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 1]


async def test_processes_start_only_in_spare_memory_and_give_it_back(pool, machine):
    machine.room = Room(spare_bytes=MIN_PROCESS_BYTES - 1)
    await pool.wait_until_ready("a")
    assert pool.failure == "too little memory is free"
    machine.room = Room(spare_bytes=MIN_PROCESS_BYTES)
    first = await start(pool)
    pool.make_room(MIN_PROCESS_BYTES)
    assert await pool.ask("a", os.getpid) == first
    pool.make_room(MIN_PROCESS_BYTES + 1)
    await until(lambda: not is_alive(first))
    second = await start(pool)
    machine.room = Room(spare_bytes=-1)
    await until(lambda: not is_alive(second))


async def test_a_library_that_was_upgraded_under_the_bus_gives_no_answer(pool, tmp_path, caplog):
    await start(pool)
    library = tmp_path / "site-packages" / "upgraded.py"
    library.parent.mkdir()
    library.touch()
    os.utime(library, (0, 0))
    with pytest.raises(NoAnswer):
        await pool.ask("a", partial(import_from, library))
    await until(lambda: "Restart the bus" in caplog.text)


async def test_a_hard_link_from_another_environment_is_no_upgrade_but_one_into_ours_is(pool, monkeypatch, tmp_path):
    library = tmp_path / "site-packages" / "shared.py"
    library.with_name("__pycache__").mkdir(parents=True)
    library.touch()
    monkeypatch.setattr(process, "CODE_VERSION", (time.time_ns(), process.CODE_VERSION[1]))
    await start(pool)
    os.link(library, tmp_path / "other.py")
    await pool.ask("a", partial(import_from, library))
    os.link(library, library.with_stem("upgraded"))
    with pytest.raises(NoAnswer):
        await pool.ask("a", partial(import_from, library.with_stem("upgraded")))


@pytest.mark.parametrize("version", [(0, process.CODE_VERSION[1]), (process.CODE_VERSION[0], 0)])
async def test_no_process_works_with_newer_files_of_esb_or_in_another_installation(pool, monkeypatch, version):
    monkeypatch.setattr(process, "CODE_VERSION", version)
    await pool.wait_until_ready("a")
    assert "Restart the bus" in pool.failure
    assert not pool.is_ready("a")


async def test_a_process_takes_no_socket_signal_or_memory_from_the_bus_and_leaves_no_dump(pool):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.set_inheritable(True)
        pid = await start(pool)
        files = [file.readlink() for file in Path(f"/proc/{pid}/fd").iterdir()]
        assert Path(f"/proc/self/fd/{listener.fileno()}").readlink() not in files
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        os.kill(pid, number)
    assert await pool.ask("a", os.getpgrp) == os.getpgrp()
    assert resource.prlimit(pid, resource.RLIMIT_CORE) == (0, 0)
    assert int(Path(f"/proc/{pid}/coredump_filter").read_text(), 16) == 0
    assert int(Path(f"/proc/{pid}/oom_score_adj").read_text()) == 1000


OWNER = """
import os, signal, sys
from esb.plugin.child_process import ChildProcess
signal.signal(signal.SIGHUP, signal.SIG_IGN)
signal.signal(signal.SIGIO, signal.SIG_IGN)
child = ChildProcess(["-c", "import time; time.sleep(200)"], (0, 1, None), {})
os.kill(child.pid, int(sys.argv[1]))
print(child.pid, flush=True)
child.wait()
"""


@pytest.mark.parametrize("number", [0, signal.SIGSTOP.value])
async def test_a_stuck_or_stopped_process_does_not_outlive_a_bus_that_is_killed(number):
    with subprocess.Popen([sys.executable, "-c", OWNER, str(number)], stdout=subprocess.PIPE) as owner:
        pid = int(owner.stdout.readline())
        assert is_alive(pid)
        owner.kill()
    await until(lambda: not is_alive(pid))
