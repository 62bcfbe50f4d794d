"""A run in several processes reports each test once, and hides no failure."""

import subprocess
from pathlib import Path

import pytest
from support.nested_pytest import run_pytest
from support.parallel import Job, choose_job
from support.paths import ROOT

CONFTEST = """
import pytest

@pytest.fixture(scope="session")
def server():
    print("started", file=open("events", "a"))
    yield
    raise OSError("the server does not stop")
"""
FAILING = """
import os

def test_fails():
    print("its own output")
    assert 1 == 2

def test_dies():
    os._exit(0)

def test_after_the_death():
    pass
"""


def run_in_processes(folder: Path, count: int, **files: str) -> subprocess.CompletedProcess[str]:
    for name, text in files.items():
        (folder / f"{name}.py").write_text(text)
    return run_pytest(folder, "-p", "support.parallel", f"--processes={count}", "--basetemp=tmp")


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2])
def test_a_failure_and_a_death_fail_the_run_and_the_other_tests_go_on(tmp_path: Path, count: int) -> None:
    run = run_in_processes(tmp_path, count, test_a=FAILING, test_b="def test_passes(): print('other output')")
    assert run.returncode == 1
    assert "2 failed, 2 passed" in run.stdout
    assert "test_a.py::test_dies - the process of this test ended with 0" in run.stdout
    assert "\nits own output" in run.stdout and "other output" not in run.stdout


@pytest.mark.slow
def test_a_fixture_of_the_session_outlives_a_file_and_its_error_fails_the_run(tmp_path: Path) -> None:
    files = {f"test_{number}": "def test_passes(server): pass" for number in range(5)}
    run = run_in_processes(tmp_path, 2, conftest=CONFTEST, **files)
    assert run.returncode == 1
    assert "5 passed, 2 errors" in run.stdout and "the server does not stop" in run.stdout
    assert (tmp_path / "events").read_text() == "started\n" * 2


def test_a_server_is_started_again_only_when_no_other_job_is_left() -> None:
    jobs = rabbit, plain, moto, kafka = [
        Job(ROOT, servers=names) for names in ({"rabbitmq"}, set(), {"moto"}, {"kafka"})
    ]
    chosen = [choose_job(jobs[:count], {"kafka"}, {"kafka", "rabbitmq"}, set()) for count in (4, 3, 2, 1)]
    assert chosen == [kafka, moto, plain, rabbit]
