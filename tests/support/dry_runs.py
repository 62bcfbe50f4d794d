"""Runs `esb send --dry` with a small configuration, and returns what each target would get."""

import json
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from esb.cli import esb

HEAD = """esb = 2
[bus]
time_zone = "Europe/Berlin"
[defaults]
owner = "you@example.org"
[target.out]
file = "out"
"""


def run_command(*arguments: str) -> tuple[int, str]:
    """Returns the exit code and the output of an esb command."""
    result = CliRunner().invoke(esb, list(arguments), prog_name="esb")
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, result.output


def dry_run(folder: Path, route: str, content: bytes, name: str = "input.csv") -> dict[str, Any]:
    """Returns the response of `esb send ROUTE FILE --dry --json` for a configuration with this route."""
    (folder / "routes.toml").write_text(HEAD + route)
    (folder / name).write_bytes(content)
    _, output = run_command("send", "a", str(folder / name), "--dry", "--json", "-f", str(folder / "routes.toml"))
    response: dict[str, Any] = json.loads(output)
    return response


def dry_bodies(folder: Path, route: str, content: bytes) -> list[str]:
    """Returns the texts that the targets would get."""
    return [item["body"]["text"] for item in dry_run(folder, route, content)["deliveries"]]
