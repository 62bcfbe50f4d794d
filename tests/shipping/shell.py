"""Runs commands in the booted system, and reads the commands of the manual. pytest shows them if a check fails."""

import re
import subprocess
from contextlib import redirect_stdout
from dataclasses import dataclass
from io import StringIO
from pathlib import Path

from support.waiting import block_until

TODAY = Path("/shipping/today")
LAST_RELEASE = Path("/shipping/last-release")
COMMAND_TIMEOUT_S = 900
WAIT_TIMEOUT_S = 120


@dataclass(frozen=True)
class Shell:
    """A user's shell in a folder. A script ends at its first failing command."""

    folder: Path = Path("/")
    user: str = "root"

    def run(self, script: str) -> str:
        """Returns the output of a script that must succeed."""
        done = self._attempt(script)
        assert done.returncode == 0, f"exit code {done.returncode}: {script}"
        return done.stdout

    def fail(self, script: str) -> str:
        """Returns the output of a script that must fail."""
        done = self._attempt(script)
        assert done.returncode != 0, f"no failure: {script}"
        return done.stdout

    def succeeds(self, script: str) -> bool:
        return self._attempt(script).returncode == 0

    def repeat(self, script: str) -> None:
        """Runs a script until it succeeds, and shows only the last attempt."""
        output = StringIO()

        def attempt() -> bool:
            output.seek(0)
            output.truncate()
            with redirect_stdout(output):
                return self.succeeds(script)

        try:
            block_until(attempt, script, seconds=WAIT_TIMEOUT_S, pause=0.5)
        finally:
            print(output.getvalue(), end="")

    def _attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            ["runuser", "--user", self.user, "--", "env", "-u", "PYTHONPATH", "bash", "-eo", "pipefail", "-c", script],
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        print(f"{self.user}$ {script.strip()}\n{done.stdout}", end="")
        return done


def read_commands(page: str, containing: str, source: Path = TODAY) -> str:
    """The one block of a page in docs/tasks that contains a text."""
    text = (source / "docs/tasks" / f"{page}.md").read_text()
    blocks = re.findall(r"^```\w*\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    found = [block for block in blocks if containing in block]
    assert len(found) == 1, f"{page}.md has {len(found)} blocks with {containing!r}"
    return found[0]


def replace_in(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert old in text, f"{file} lacks {old!r}"
    file.write_text(text.replace(old, new, 1))
