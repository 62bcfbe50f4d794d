"""One run of CI lists all failures, and `--failed` repeats only those."""

import subprocess
import sys
from pathlib import Path

import pytest
from support.nested_pytest import ENVIRONMENT
from support.paths import ROOT

SCRIPT = f"""
set -u
. {ROOT}/.ci/stages
begin "$PWD/results" "$@"
work() {{ echo "$1" >>ran; echo "about $1"; test ! -e "$1.fault"; }}
first() {{ stage "a check" work check; stage "tests" make --silent; stage "last" work last; }}
second() {{ stage "wheel" work wheel; stage_after "wheel" "smoke" work smoke; stage "site" work site; }}
side_by_side first second
finish
"""
MAKEFILE = f"test:\n\t{sys.executable} -m pytest -q -p support.tiers $(PYTEST_ARGS)\n"
TESTS = """
import os, pathlib, pytest, signal

@pytest.mark.parametrize("name", ["one", "two", "three"])
def test_it(name):
    with open("ran", "a") as ran:
        print(name, file=ran)
    if name == "two" and pathlib.Path("interrupt.fault").exists():
        os.killpg(0, signal.SIGINT)
    assert not pathlib.Path(f"{name}.fault").exists()
"""


def run_ci(folder: Path, faults: str, *options: str) -> tuple[int, str, set[str]]:
    """The exit code, the list of failures, and the stages and tests that have run."""
    for old in folder.glob("*.fault"):
        old.unlink()
    files = {"Makefile": MAKEFILE, "test_it.py": TESTS, "ran": "", **{f"{name}.fault": "" for name in faults.split()}}
    for name, text in files.items():
        (folder / name).write_text(text)
    command = ["env", "--default-signal=INT", "bash", "-c", SCRIPT, "run", *options]
    run = subprocess.run(command, cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, process_group=0)
    return run.returncode, run.stdout.partition("==== failures")[2], set((folder / "ran").read_text().split())


@pytest.mark.slow
def test_one_run_lists_all_failures_and_the_next_one_repeats_only_those(tmp_path: Path) -> None:
    code, failures, ran = run_ci(tmp_path, "check wheel one two")
    assert (code, ran) == (1, {"check", "wheel", "site", "last", "one", "two", "three"})
    for line in ("FAILED: a check", "about wheel", "NOT RUN: smoke", "test_it[one]", "test_it[two]"):
        assert line in failures
    code, failures, ran = run_ci(tmp_path, "two", "--failed")
    assert (code, ran) == (1, {"check", "wheel", "smoke", "one", "two"})
    assert "test_it[two]" in failures and "check" not in failures
    assert run_ci(tmp_path, "", "--failed") == (0, "", {"two"})


@pytest.mark.slow
def test_all_tests_of_an_interrupted_stage_run_again(tmp_path: Path) -> None:
    code, _, ran = run_ci(tmp_path, "one interrupt")
    assert code != 0 and "one" in ran and not {"three", "last"} & ran
    code, _, ran = run_ci(tmp_path, "", "--failed")
    assert code == 0 and {"one", "two", "three", "last"} <= ran


@pytest.mark.parametrize("option", ["--failed", "--faild"])
def test_a_wrong_option_and_a_repeat_of_no_run_are_refused(option: str, tmp_path: Path) -> None:
    assert run_ci(tmp_path, "", option) == (2, "", set())
