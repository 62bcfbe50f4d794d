"""The commands of the README, typed by somebody who has the wheel and a bare clone, or an empty folder."""

import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from support.documents import CommandOutput, Terminal, blocks, commands, reading
from support.paths import ROOT

pytestmark = pytest.mark.slow

_, _, SECOND, *_ = blocks(ROOT / "README.md")
MAIN_JOB, MAP_LINES = blocks(ROOT / "examples" / "mapping" / "README.md")


def test_the_second_block_is_the_one_that_the_project_promises() -> None:
    wanted = "esb init shop\ncd shop\nesb run &\nesb send orders sample.xml\nesb status\nesb held\n"
    assert SECOND.text == wanted


def test_two_samples_of_a_bare_clone_become_a_running_route(installed: Path, tmp_path: Path) -> None:
    shutil.copytree(ROOT / "examples" / "mapping", tmp_path / "examples" / "mapping")
    shutil.copy(ROOT / "routes.toml", tmp_path)
    (tmp_path / ".venv").symlink_to(installed.parent)
    with reading(tmp_path, tmp_path / "no programs") as reader:
        *job, stop = commands(MAIN_JOB)
        for command in job:
            reader.does(command)
        assert reader.terminal.type("command -v esb").text.strip() == str(tmp_path / ".venv" / "bin" / "esb")
        assert "\n!" not in reader.terminal.type("esb status").text
        assert reader.terminal.type("esb test").code == 0
        reader.does(stop)
        assert reader.terminal.type("wait; pwd").text.split()[-1] == str(tmp_path)
    assert set(MAP_LINES.text.splitlines()) <= set((tmp_path / "erp" / "routes.toml").read_text().splitlines())


def next_of(text: str) -> str:
    """The command that was told last."""
    told = re.findall(r"next: (.+)$", text, re.MULTILINE)
    assert told, f"no next command in\n{text}"
    return str(told[-1]).strip()


def log_of_the_bus(terminal: Terminal) -> str:
    """What `esb run &` said: it comes when it comes."""
    text, deadline = "", time.monotonic() + 90
    while "next:" not in text and time.monotonic() < deadline:
        text += terminal.type("sleep 0.1").text
    return text


def test_the_wheel_is_what_runs(installed: Path, tmp_path: Path) -> None:
    look = "import esb, esb_plugins, esb.config.tools.error_pages as pages; print(esb.__file__, esb_plugins.__file__, pages.MANUAL)"
    output = subprocess.run(
        [installed / "python", "-I", "-c", look], cwd=tmp_path, check=True, capture_output=True, text=True
    )
    places = output.stdout.split()
    assert len(places) == 3
    assert [place for place in places if not Path(place).is_relative_to(installed.parent / "lib")] == []
    assert [place for place in places if Path(place).is_relative_to(ROOT)] == []


def test_the_wheel_carries_every_page_of_the_manual(installed: Path, tmp_path: Path) -> None:
    (carried,) = installed.parent.glob("lib/*/site-packages/esb/docs")
    for pattern in ("*.md", "*.png"):
        pages = [{page.relative_to(folder) for page in folder.rglob(pattern)} for folder in (carried, ROOT / "docs")]
        assert pages[0] == pages[1]
    for words, shown in ([], "troubleshooting"), (["sftp"], "# SFTP"), (["e203"], "# E203"):
        command = [installed / "esb", "docs", *words]
        assert shown in subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True).stdout


@pytest.mark.timeout(120)
def test_the_second_block_runs_in_an_empty_folder_and_each_command_says_what_to_type_next(
    installed: Path, tmp_path: Path
) -> None:
    with reading(tmp_path, installed) as reader:
        assert reader.terminal.type("command -v esb").text.strip() == str(installed / "esb")
        told: dict[str, str] = {}
        log = ""
        for line in SECOND.text.splitlines():
            output: CommandOutput = reader.terminal.type(line)
            assert output.code == 0, f"{line}\n{output.text}"
            assert "Traceback" not in output.text
            log += output.text
            if line not in ("cd shop", "esb run &"):
                own = "\n".join(text for text in output.text.splitlines() if " INFO " not in text)
                told[line] = next_of(own)
        log = log if "INFO esb next:" in log else log + log_of_the_bus(reader.terminal)
        told["esb run &"] = next_of("\n".join(text for text in log.splitlines() if " INFO " in text))
        assert told["esb init shop"].startswith("cd shop;")
        assert re.fullmatch(r"esb messages show [0-9a-f-]{36}", told["esb send orders sample.xml"])
        for line, following in told.items():
            typed = following.removeprefix("cd shop; ").removesuffix("; esb run &")
            output = reader.terminal.type(typed)
            assert output.code == 0, f"{line} told to type {typed}, which ends with {output.code}\n{output.text}"
        assert (tmp_path / "shop" / "out" / "order-4711.json").is_file()


def test_what_runs_after_the_block_is_the_bus_until_it_is_stopped(installed: Path, tmp_path: Path) -> None:
    with reading(tmp_path, installed) as reader:
        for line in ("esb init shop", "cd shop", "esb run &", "esb send orders sample.xml"):
            assert reader.terminal.type(line).code == 0
        assert reader.terminal.type("kill %1; wait %1").code == 0
        output = reader.terminal.type("esb status")
        assert output.code == 0
        assert "stopped" in output.text
