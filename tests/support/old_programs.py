"""Follows a page of an earlier manual with its own release, and repeats each command with today's code.

The old release writes all files, also those of `esb init` and `esb plugin new`. No bus is started: a message that the
page sends or explains goes into a dry run."""

import hashlib
import json
import marshal
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

from support.documents import ID, Block, commands, with_additions
from support.paths import SUPPORT
from support.releases import unpack_source, upgrade_text, waive_findings
from support.tiers import check_servers
from support.wrong_expectations import add_wrong_tests

_WRITES_FILES = re.compile(r"esb (init|new|plugin new|library update|test --generate)\b")
_COMPARED = re.compile(r"esb (check|test|plugin check|explain|eval|convert|render|contracts|send .*--dry)\b")
_NEEDS_A_BUS = re.compile(r"--live|--watch|--connect|\bID\b|\$\(| \| |&$")
_PRINTS_A_RESULT = re.compile(r"esb (eval|convert|explain .*--output)\b")
_CHANGES_FILES = re.compile(r"\(?(cp|mv|rm|mkdir|sed|echo|printf|touch|chmod|umask|openssl) (?!.*(\besb |\s[/~]\w))")
_MESSAGE = re.compile(r"esb (?:send|explain) ([a-z][\w-]*) (?:--input )?(\w[\w./-]*)((?: --header \S+)*)")


@dataclass(frozen=True)
class Release:
    """A process with the code of one release."""

    process: subprocess.Popen[bytes]
    known: dict[tuple[object, ...], dict[str, Any]] = field(default_factory=dict)
    """The results of compared commands, by the command and its files."""

    def call(self, function: str, *arguments: Any) -> Any:
        """The result of a function of its runner."""
        self.process.stdin.write(marshal.dumps((function, arguments)))
        self.process.stdin.flush()
        return marshal.load(self.process.stdout)

    def answer_findings(self, file: Path) -> None:
        """Answers the blocking findings of a configuration, as an upgrade to this release asks."""
        _, output, _, _ = self.call("run_command", str(file.parent), ["check", "--json"])
        file.write_bytes(waive_findings(file.read_bytes().decode("latin-1"), json.loads(output)).encode("latin-1"))


@contextmanager
def running_release(source: Path | None, runner: str = "release_runner.py") -> Iterator[Release]:
    """The release in a folder of `unpack_source`; today's code for None."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("ESB_")}
    env |= {} if source is None else {"PYTHONPATH": str(source), "PYTHONDONTWRITEBYTECODE": ""}
    env.setdefault("PYTHONHASHSEED", "0")
    command = [sys.executable, "-P", str(SUPPORT / runner)]
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield Release(process)
        finally:
            process.kill()


OpenRelease = Callable[[str | None], Release]


@contextmanager
def running_releases(root: Path, runner: str = "release_runner.py") -> Iterator[OpenRelease]:
    """Gives the process with the code of a commit, or with today's for None."""

    @cache
    def start(commit: str | None) -> Release:
        folder = unpack_source(commit, Path(tempfile.mkdtemp(prefix=commit, dir=root))) if commit else None
        release = stack.enter_context(running_release(folder, runner))
        assert folder is None or release.call("find_source") == str(folder)
        return release

    with ExitStack() as stack:
        yield start


@dataclass
class Comparison:
    """The files of one program in `root`, and what its commands have given."""

    old: Release
    today: Release
    root: Path
    folder: Path = Path()
    """The working directory, relative to `root`."""
    results: list[dict[str, Any]] = field(default_factory=list)
    """What the old release gave for each compared command."""
    differences: dict[str, str] = field(default_factory=dict)
    """Both results, by the command and the name of the result."""

    def follow(self, page: Iterable[Block]) -> None:
        for block in page:
            if block.kind in ("sh", "console"):
                for command in commands(block):
                    self.type(re.sub(r"\s+# (ends with|until) .*", "", command.text))
            elif block.file and not block.file.startswith(("/", "..")):
                path = self.root / self.folder / block.file
                path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
                path.write_text(with_additions(path.read_text(), block.text) if block.adds else block.text)

    def type(self, line: str) -> None:
        """Runs one line of a page. A line that needs a bus or another system is left out."""
        here = self.root / self.folder
        if line.startswith("cd "):
            self.folder /= line.removeprefix("cd ")
        elif _CHANGES_FILES.match(line):
            check_servers(line)
            subprocess.run(line, shell=True, cwd=here, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        elif _WRITES_FILES.match(line):
            self.old.call("run_command", str(here), shlex.split(line)[1:])
        elif _COMPARED.match(line) and not _NEEDS_A_BUS.search(line):
            command, _, file = re.fullmatch(r"(.*?)( > ([\w./-]+))?", line).groups()
            output = self.compare(command).get("output", b"")
            if file:
                (here / file).write_bytes(output)
        if line == "esb test":
            self.compare("esb test --json", with_wrong_tests=True)
        elif (message := _MESSAGE.match(line)) and "--dry" not in line and (here / message[2]).is_file():
            self.compare(f"esb send {message[1]} {message[2]}{message[3]} --dry")

    def compare(self, line: str, *, with_wrong_tests: bool = False) -> dict[str, Any]:
        """Runs a command with both releases, each in a copy of the files. Gives the results of the old one.

        Most pages are the same in several releases, so today's code repeats a command only to show a difference."""
        old, old_text = self._run(self.old, line, with_wrong_tests)
        self.results.append(old)
        key = (line, with_wrong_tests, self.folder, _hash_files(self.root))
        if key in self.today.known and not _list_differing(old, self.today.known[key]):
            return old
        today, text = self._run(self.today, line, with_wrong_tests, upgrades=old["exit code"] != 2)
        self.today.known[key] = today
        for name in _list_differing(old, today):
            printed = f"\n{old_text}\nand now\n{text}" if name == "exit code" else ""
            self.differences[f"{line}: {name}"] = f"was {old.get(name)!r}\nis  {today.get(name)!r}{printed}"
        return old

    def _run(
        self, release: Release, line: str, with_wrong_tests: bool, *, upgrades: bool = False
    ) -> tuple[dict[str, Any], str]:
        """Files that the last release has refused get no upgrade, because they must stay refused."""
        with tempfile.TemporaryDirectory(dir=self.root.parent) as copy:
            here = shutil.copytree(self.root, Path(copy) / "files") / self.folder
            if with_wrong_tests:
                add_wrong_tests(here)
            if upgrades:
                _follow_upgrade_steps(release, here, line)
            code, output, text, deliveries = release.call("run_command", str(here), shlex.split(line)[1:])
        # The last release runs a failed test twice, so only the verdicts of wrong tests are compared.
        sent = {} if with_wrong_tests else _group_deliveries(deliveries)
        return {"exit code": code, **_read_verdicts(line, code, output), **sent}, text


def _follow_upgrade_steps(release: Release, folder: Path, line: str) -> None:
    for file in folder.glob("*.toml"):
        file.write_bytes(upgrade_text(file.read_bytes().decode("latin-1")).encode("latin-1"))
    if line.startswith("esb check") and (folder / "routes.toml").exists():
        release.answer_findings(folder / "routes.toml")


def _hash_files(root: Path) -> bytes:
    digest = hashlib.sha256()
    for path in sorted(root.rglob("*")):
        content = path.read_bytes() if path.is_file() else b""
        digest.update(f"{path.relative_to(root)} {path.lstat().st_mode} {len(content)}\n".encode() + content)
    return digest.digest()


def _list_differing(old: dict[str, Any], today: dict[str, Any]) -> list[str]:
    """The names of the results that differ. A new rule for plugins counts only if it fails."""
    new_rules = {name for name in today.keys() - old.keys() if name.startswith("rule ") and today[name] != "FAILED"}
    return [name for name in old | today if old.get(name) != today.get(name) and name not in new_rules]


def _read_verdicts(line: str, code: int, output: bytes) -> dict[str, Any]:
    """The results in the output of a command. Its wording may change."""
    if line == "esb test --json" and code in (0, 1):
        return {f"test {item['name']}": "FAILED" if item["failures"] else "ok" for item in json.loads(output)}
    if line.startswith("esb plugin check"):
        rules = re.findall(r"(?m)^(ok|FAILED) +(\w+ \S+) ", output.decode())
        return {f"rule {name}": "FAILED" if ("FAILED", name) in rules else "ok" for _, name in rules}
    return {"output": output} if _PRINTS_A_RESULT.match(line) and code == 0 else {}


def _group_deliveries(deliveries: Iterable[tuple[str, bytes, str, dict[str, str]]]) -> dict[str, list[Any]]:
    """The bodies and headers that each target got, without the ids of messages, which are random."""
    grouped: dict[str, list[Any]] = {}
    for target, body, media, headers in deliveries:
        grouped.setdefault(f"bodies of {target}", []).append(re.sub(ID.encode(), b"ID", body))
        grouped.setdefault(f"headers of {target}", []).append(re.sub(ID, "ID", str([media, *sorted(headers.items())])))
    return grouped
