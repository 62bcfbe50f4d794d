#!/usr/bin/env python3
"""Takes a project through the upgrade steps of the changelog. `$ESB` is the new command.

usage: upgrade.py                  the folder of a stored bus, for `.ci/compat`
       upgrade.py FOLDER           the copy of a case, whose check.sh writes its configurations while it runs
       upgrade.py --before WORDS   the files that the command `esb WORDS` will read

It edits lines in place, because the checks edit the same text afterwards.
No step is ever removed: the archives of all earlier releases need them.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

NEW_FINDINGS = ("W279", "W353", "W614", "W615", "W642", "W855")
"""The blocking findings that were no warnings before."""
RIGHT_DOUBTS = {"map.shaped": "number-or-code"}
"""Places of the stored buses, each with its doubt. This map tells the positions 1.1 and 1.10 apart."""
STOPPED_COMMANDS = {"check", "run", "plan", "apply", "reload"}
REASON = 'reason = "as in version 1.0"'
OWN_WAIVER = re.compile(rf'\[\[waive\]\]\ncode = "(\w+)"\nat = (".*")\n{REASON}\nuntil = .*\n')


def write_format_2(text: str) -> str:
    return re.sub(r"(?m)^esb = 1\b", "esb = 2", text)


def remove_strict(text: str) -> str:
    return re.sub(r"(?m)^((?:\w+\.)*strict = (?:true|false)\b)", r"# \1", text)


def waive_doubts(text: str) -> str:
    """Accepts the doubts that a stored bus meets with data which is right, as `esb held show` offers it."""
    for place, doubt in RIGHT_DOUBTS.items():
        waiver = f'[[waive]]\ncode = "W481"\nat = "{place}"\ndoubt = "{doubt}"\n{REASON}\n'
        text = text.replace(f"[{place}]\n", f"{waiver}[{place}]\n")
    return text


def upgrade_text(text: str) -> str:
    return remove_strict(write_format_2(text))


def waive_findings(text: str, problems: Iterable[Mapping[str, str]]) -> str:
    """Answers each blocking finding among the problems of `esb check --json` with a waiver, which keeps what 1.0 did.

    A finding that was a warning gets an ended waiver, so that `esb check` still prints it.
    """
    waived = {(code, json.loads(place)) for code, place in OWN_WAIVER.findall(text)}
    findings = {
        (item["code"], item["place"])
        for item in problems
        if item["code"].startswith("W") and (item["severity"] == "error" or (item["code"], item["place"]) in waived)
    }
    waivers = "".join(format_waiver(code, place) for code, place in sorted(findings))
    text = OWN_WAIVER.sub("", text)
    first_section = re.search(r"(?m)^\[", text)
    if first_section is None:
        return text.removesuffix("\n") + "\n" + waivers if waivers else text
    return text[: first_section.start()] + waivers + text[first_section.start() :]


def format_waiver(code: str, place: str) -> str:
    until = "2999-12-31" if code in NEW_FINDINGS else "2020-12-31"
    return f'[[waive]]\ncode = "{code}"\nat = {json.dumps(place)}\n{REASON}\nuntil = {until}\n'


def read_problems(file: Path, *options: str) -> list[dict[str, str]]:
    command = [os.environ["ESB"], "check", "--json", "-f", str(file), *options]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    return json.loads(done.stdout or "[]")


def read_all_problems(file: Path) -> list[dict[str, str]]:
    """Returns the problems of a configuration in each of its environments, and without one."""
    problems = read_problems(file)
    for overlay in file.parent.glob(f"{file.stem}.*.toml"):
        problems += read_problems(file, "--env", overlay.stem.removeprefix(f"{file.stem}."))
    return problems


def read_text(file: Path) -> str:
    return file.read_bytes().decode("utf-8", "surrogateescape")


def write_changed(file: Path, text: str) -> None:
    if text != read_text(file):
        file.write_bytes(text.encode("utf-8", "surrogateescape"))


def upgrade_texts(folder: Path) -> None:
    for file in folder.glob("*.toml"):
        write_changed(file, upgrade_text(read_text(file)))


def upgrade_bus(folder: Path) -> None:
    """`esb check` runs in a copy, because nothing else in the folder may change."""
    upgrade_texts(folder)
    with tempfile.TemporaryDirectory() as temporary:
        copy = shutil.copytree(folder, Path(temporary, "bus"), ignore=shutil.ignore_patterns("var", "copy"))
        for file in folder.glob("*.toml"):
            text = read_text(file)
            if re.search(r"(?m)^esb = 2\b", text):
                write_changed(file, waive_doubts(waive_findings(text, read_all_problems(copy / file.name))))


def upgrade_case(folder: Path) -> None:
    """Gives the case an `esb` that upgrades the files before each command."""
    esb = shlex.quote(os.environ["ESB"])
    upgrade = shlex.join([sys.executable, str(Path(__file__).absolute())])
    command = folder.with_name(f"{folder.name}.esb")
    command.write_text(f'#!/bin/sh\nESB={esb} {upgrade} --before "$@" </dev/null\nexec {esb} "$@"\n')
    command.chmod(0o755)
    first_line, rest = read_text(folder / "check.sh").split("\n", 1)
    write_changed(folder / "check.sh", f"{first_line}\nexport ESB={shlex.quote(str(command))}\n{rest}")


def upgrade_before(words: list[str]) -> None:
    named = Path(words[words.index("-f") + 1]) if "-f" in words else Path()
    file = named / "routes.toml" if named.is_dir() else named
    environment = words[words.index("--env") :][:2] if "--env" in words else []
    upgrade_texts(file.parent)
    if file.is_file() and STOPPED_COMMANDS.intersection(words[:3]):
        write_changed(file, waive_findings(read_text(file), read_problems(file, *environment)))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--before"]:
        upgrade_before(sys.argv[2:])
    elif sys.argv[1:]:
        upgrade_case(Path(sys.argv[1]).absolute())
    else:
        upgrade_bus(Path())
