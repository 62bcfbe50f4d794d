"""`make demo` and `make demo-rabbit` as a user runs them, to the end and cut short: they leave nothing behind."""

import os
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from support import forked
from support.paths import ROOT
from support.waiting import block_until

pytestmark = pytest.mark.slow

ROOM = ROOT / ".build"
VENV = Path(sys.executable).parents[1]


@pytest.fixture
def with_forks(tmp_path: Path) -> str:
    """A setting of `make` for a Python whose `esb` is a fork. Only the bus is a new Python, because the demo kills it."""
    (tmp_path / "bin").mkdir()
    for name in ("pyvenv.cfg", "lib", "bin/python"):
        (tmp_path / name).symlink_to(VENV / name)
    script = tmp_path / "bin" / "esb"
    script.write_text(f'#!/bin/sh\n[ "$1" = run ] && exec "{forked.ESB[0]}" "$@"\nexec "{forked.esb()[0]}" "$@"\n')
    script.chmod(0o755)
    return f"PY={tmp_path}/bin/python"


@contextmanager
def made(*words: str) -> Iterator[subprocess.Popen[str]]:
    """`make WORDS` in a session of its own, as a terminal has one."""
    with subprocess.Popen(
        ["make", "--no-print-directory", f"VENV={VENV}", "-o", f"{VENV}/.run", *words],
        cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True,
    ) as process:  # fmt: skip
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGTERM)  # the demo then ends its own processes


def read_until(process: subprocess.Popen[str], words: str) -> str:
    """The output up to the line with these words."""
    assert process.stdout is not None
    output = ""
    for line in process.stdout:
        output += line
        if words in line:
            return output
    raise AssertionError(f"it ended without {words!r}:\n{output}")


def left_over(*names: str) -> list[str]:
    """Processes that work in these folders of the demo, or have their home there, as RabbitMQ 4 does."""
    folders = [ROOM / name for name in names]
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            cwd = (entry / "cwd").readlink()
            command = (entry / "cmdline").read_text(errors="replace").replace("\0", " ")
        except OSError:
            continue
        if any(cwd.is_relative_to(folder) or f"-home {folder}/" in command for folder in folders):
            found.append(command)
    return found


def all_gone(*names: str) -> list[str]:
    """The same, when they had time to end: the helpers of an Erlang machine do so once they see that it is gone."""
    with suppress(AssertionError):  # the caller shows what is left
        block_until(lambda: not left_over(*names), seconds=60, pause=0.1)
    return left_over(*names)


@pytest.mark.rabbitmq
def test_the_demo_on_rabbitmq_loses_nothing_and_ends_by_ctrl_c_with_all_its_processes(with_forks: str) -> None:
    with made("demo-rabbit", "KEEP=1", with_forks) as process:
        output = read_until(process, "esb runs until Ctrl-C")
        assert "60 orders were accepted, 60 arrived in the archive, 0 are lost." in output
        assert "every message is accounted for" in output
        address, password = re.findall(r"Open (\S+) and .*\n.*password is (\w+)", output)[0]
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        with browser.open(f"{address}login", f"user=viewer&key={password}".encode(), timeout=60) as page:
            assert b"order-files" in page.read()
        assert any("-s rabbit boot" in name for name in left_over("demo-rabbit", "demo-broker"))
        os.killpg(process.pid, signal.SIGINT)
        assert process.stdout is not None
        rest = process.stdout.read()
    assert "esb has stopped cleanly" in rest
    assert "Traceback" not in rest
    assert all_gone("demo-rabbit", "demo-broker") == []


@pytest.mark.slow
def test_the_demo_prints_under_40_plain_lines_and_ends_with_the_way_to_the_live_page(with_forks: str) -> None:
    with made("demo", with_forks) as process:
        lines = process.communicate()[0].splitlines()
    assert process.returncode == 0, lines
    dry_run = ["make", "--no-print-directory", "--dry-run", "--always-make", ".venv/.run"]
    installation = subprocess.run(dry_run, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    assert len(installation) + len(lines) < 40
    assert [line for line in lines if len(line) > 120 or re.search(r"\t|[0-9a-f]{12}|\btable\b", line)] == []
    text = "\n".join(lines)
    assert "60 orders were accepted, 60 arrived in the archive, 0 are lost." in text
    assert '59 of the last 61 messages would change: customer: "unknown", was "ACME"' in text
    assert lines[-1] == "To see the live page in your browser: make demo KEEP=1"
    assert all_gone("demo") == []


def test_a_demo_that_is_cut_short_leaves_no_process_and_no_traceback(with_forks: str) -> None:
    with made("demo", "KEEP=1", with_forks) as process:
        read_until(process, "A branch office drops a CSV")
        assert left_over("demo")
        os.killpg(process.pid, signal.SIGTERM)
        assert process.stdout is not None
        rest = process.stdout.read()
    assert "Traceback" not in rest
    assert all_gone("demo") == []
