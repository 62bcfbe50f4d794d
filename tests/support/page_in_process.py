"""A page run without a shell of its own: its files in the folder that the test stands in, its commands in this process."""

import re
import shlex
import subprocess
from pathlib import Path

from click.testing import CliRunner
from support.documents import Command, blocks, commands, shows

from esb.cli import esb


def typed(command: Command) -> tuple[int, str]:
    """How it ends and what it prints: esb in this process, anything else in a shell."""
    line = re.sub(r"\s+# ends with \d$", "", command.text)
    if not line.startswith("esb "):
        output = subprocess.run(line, shell=True, capture_output=True, text=True)
        return output.returncode, output.stdout + output.stderr
    result = CliRunner().invoke(esb, shlex.split(line)[1:], prog_name="esb")
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, result.output


def followed(page: Path) -> str:
    """Every block in order; each command ends and prints as the page shows. Gives what the last one printed."""
    last = ""
    for block in blocks(page):
        if block.file:
            Path(block.file).parent.mkdir(mode=0o755, parents=True, exist_ok=True)
            Path(block.file).write_text(block.text)
        elif block.kind == "console":
            for command in commands(block):
                ended, last = typed(command)
                assert ended == command.code, f"{command.text}\n{last}"
                assert shows(last, command.shown), f"{command.text}\n{last}"
                whole = command.shown and "..." not in command.shown
                assert not whole or len(last.splitlines()) == len(command.shown), last
    return last
