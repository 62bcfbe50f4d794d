"""A run that was killed continues with the tests that have not passed."""

import re
from pathlib import Path

import pytest
from support.nested_pytest import run_pytest

SAMPLE = """
import os
import pytest

IS_BROKEN = os.path.exists("broken")

@pytest.fixture
def server():
    yield
    assert not IS_BROKEN

def test_good():
    pass

def test_failing():
    assert not IS_BROKEN

def test_teardown(server):
    pass

def test_killed():
    if IS_BROKEN:
        os._exit(1)
"""


def run_tests(folder: Path, *options: str) -> tuple[int, list[str]]:
    """The exit code, and the tests that have passed."""
    plugins = ["-p", "support.parallel", "-p", "support.resume"]
    done = run_pytest(folder, *plugins, "-rA", "--passed=soak/passed", *options)
    return done.returncode, re.findall(r"PASSED .*::test_(\w+)", done.stdout)


@pytest.mark.slow
@pytest.mark.parametrize("processes", ["--processes=0", "--processes=2"])
def test_only_the_tests_that_have_not_passed_run_again(processes: str, tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    (tmp_path / "broken").touch()
    assert run_tests(tmp_path, processes)[0] == 1
    (tmp_path / "broken").unlink()
    assert run_tests(tmp_path, processes, "--resume") == (0, ["failing", "teardown", "killed"])
    assert run_tests(tmp_path, processes, "--resume") == (0, [])
    assert run_tests(tmp_path, processes) == (0, ["good", "failing", "teardown", "killed"])
