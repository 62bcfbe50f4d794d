"""The tiers of the tests add up to the whole, and a test gets no server without its mark."""

import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from support.nested_pytest import run_pytest
from support.paths import ROOT
from support.servers.catalog import SERVERS
from support.tiers import COLLECTED, in_tiers, servers_in

SAMPLE = """
import subprocess
import pytest
from support.servers.catalog import SERVERS, Server

SERVERS["vsftpd"] = Server("vsftpd", "no/such/file")
SERVERS["postgres"] = SERVERS["postgres"]._replace(file="bin/sh")

@pytest.fixture
def postgresql():
    subprocess.run(["true", "initdb"])

def test_marked_by_its_fixture(postgresql, request):
    assert {mark.name for mark in request.node.iter_markers()} == {"postgres", "server"}

def test_unmarked():
    subprocess.run(["true", "/usr/lib/postgresql/15/bin/initdb"])

@pytest.mark.vsftpd
def test_missing():
    pass

@pytest.mark.soak
def test_long():
    pass
"""


def commands_of(*targets: str) -> str:
    """The commands that these targets of the Makefile would run."""
    command = ["make", "--dry-run", "--old-file=.venv/.dev", *targets]
    environment = {"PATH": os.environ["PATH"]}
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True).stdout


def tiers_of(*targets: str) -> list[list[str]]:
    """The tiers of each run of pytest that these targets of the Makefile start."""
    return [tiers for line in commands_of(*targets).splitlines() if (tiers := re.findall(r"--tier (\w+)", line))]


@pytest.mark.slow
@pytest.mark.parametrize("targets", ["test test-slow test-servers soak-tests", "test test-rest soak-tests"])
def test_each_collected_test_is_in_exactly_one_tier(targets: str, pytestconfig: pytest.Config) -> None:
    whole, runs = pytestconfig.stash[COLLECTED], tiers_of(*targets.split())
    assert sorted(tier for tiers in runs for tier in tiers) == ["quick", "server", "slow", "soak"]
    assert Counter(item for tiers in runs for item in in_tiers(whole, tiers)) == Counter(whole)


def test_the_tests_of_a_named_folder_include_its_slow_ones() -> None:
    assert tiers_of("test", "OF=tests/engine") == [["quick", "slow"]]


def test_soak_has_the_tests_that_ci_leaves_out() -> None:
    assert tiers_of("soak") == [["soak"], ["quick"]]


def test_only_soak_boots_a_system_with_systemd_and_docker(pytestconfig: pytest.Config) -> None:
    assert "tests/shipping/run" in commands_of("soak")
    assert "shipping" not in commands_of("test-all") + (ROOT / ".ci" / "run").read_text()
    patterns = pytestconfig.getini("python_files")
    assert [file for pattern in patterns for file in (ROOT / "tests" / "shipping").glob(pattern)] == []


def test_ci_checks_then_runs_the_quick_tier_then_the_rest() -> None:
    script = (ROOT / ".ci" / "run").read_text()
    assert "--require-servers" in (ROOT / ".ci" / "stages").read_text()
    assert {"check", "test", "test-rest", "test-rabbitmq-4", "test-newest-python", "test-lowest"} <= set(
        re.findall(r'" make ([\w-]+)', script)
    )


@pytest.mark.slow
@pytest.mark.parametrize(("option", "missing"), [("-q", "1 skipped"), ("--require-servers", "1 error")])
def test_a_server_needs_its_mark_and_a_missing_one_names_its_package(option: str, missing: str, tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    output = run_pytest(tmp_path, "-p", "support.tiers", "-rA", option).stdout
    assert "PASSED test_sample.py::test_marked_by_its_fixture" in output
    assert "FAILED test_sample.py::test_unmarked" in output
    assert "this test starts postgres" in output
    assert missing in output
    assert "needs the Debian packages vsftpd: make servers NEEDS=vsftpd" in output
    assert "1 deselected" in output


CASES = """
import pytest
from pytest import mark, param

@mark.parametrize("case", "ab")
def test_quick(case): pass

@mark.slow
@mark.parametrize("case", "cde")
def test_variants(case): pass

@mark.parametrize("case", ["f", param("g", marks=mark.slow), *(param(case, marks=mark.curl) for case in "hi")])
def test_variants_with_a_server(case): pass

@mark.slow
@mark.parametrize("case", "123456789")
def test_list(case): pass

@mark.soak(ci_step=3)
@mark.parametrize("case", [param("j", marks=mark.soak), *"klmn"])
def test_sample(case): pass

@mark.soak
@mark.parametrize("case", "op")
def test_long(case): pass
"""


@pytest.mark.slow
def test_ci_has_the_first_variants_all_lists_and_samples_and_soak_has_the_others(tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(CASES)

    def collect(*arguments: str) -> str:
        output = run_pytest(tmp_path, "-p", "support.tiers", "-q", "--collect-only", *arguments).stdout
        return "".join(re.findall(r"::.*\[(\w)\]", output))

    assert collect() == "abcfgh123456789kn"
    assert collect("--tier=soak") == "deijlmop"
    assert collect("test_sample.py") == "abcdefghi123456789klmn"


@pytest.mark.slow
def test_a_run_of_the_last_failures_has_them_all(tmp_path: Path) -> None:
    marks = "@pytest.mark.slow\n@pytest.mark.parametrize('case', range(9))"
    (tmp_path / "test_sample.py").write_text(f"import pytest\n{marks}\ndef test_list(case): assert case > 2")
    for summary in ("3 failed, 6 passed in", "3 failed in"):
        assert summary in run_pytest(tmp_path, "-p", "support.tiers", "-q", "--last-failed").stdout


@pytest.mark.slow
def test_a_run_of_the_last_failures_of_the_soak_has_its_variants(tmp_path: Path) -> None:
    marks = "@pytest.mark.slow\n@pytest.mark.parametrize('case', range(3))"
    (tmp_path / "test_sample.py").write_text(f"import pytest\n{marks}\ndef test_variants(case): assert case < 2")
    for summary in ("1 failed, 1 passed, 1 deselected in", "1 failed in"):
        assert summary in run_pytest(tmp_path, "-p", "support.tiers", "-q", "--tier=soak", "--last-failed").stdout


def test_a_server_is_recognised_in_a_shell_line_and_behind_a_wrapper() -> None:
    assert servers_in("esb status && curl -s localhost") == {"curl"}
    assert servers_in(["setpriv", "--reuid=mysql", Path("/usr/sbin/mariadbd")]) == {"mariadb"}
    assert servers_in([sys.executable, "-c", "print('curl')"]) == set()


def test_the_readme_of_the_tests_names_every_server() -> None:
    text = (ROOT / "tests" / "README.md").read_text()
    assert [name for name in SERVERS if f"`{name}`" not in text] == []
