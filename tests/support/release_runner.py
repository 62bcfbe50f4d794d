"""Runs commands of the esb that PYTHONPATH names, one after the other in this process. The client: old_programs.py.

A request is a marshalled (name of a function, arguments). The script uses only names that every release since 0.3 has.
"""

from __future__ import annotations

import marshal
import os
import sys
import time
import traceback
from contextlib import chdir, nullcontext, suppress
from pathlib import Path
from typing import Any, get_args
from unittest.mock import patch

import msgspec
from click.testing import CliRunner

from esb.cli import esb
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double
from esb.testing.no_connections import refuse_connections
from esb.testing.plugin_checks.examples import Example

TIME_OF_DRY_RUNS = 1_790_000_000.0


def run_command(folder: str, words: list[str]) -> tuple[int, bytes, str, list[tuple[str, bytes, str, dict[str, str]]]]:
    """The exit code, the standard output, all that was printed, and the deliveries that targets got. Repeats are left
    out: the delays between attempts are random, and so is their number."""
    sent, deliver = {}, Double.deliver

    async def record(double: Double, delivery: Any) -> Any:
        body = bytes(await delivery.body())
        sent[double.name, delivery.id, body] = (double.name, body, delivery.media_type, dict(delivery.headers))
        return await deliver(double, delivery)

    clock = patch.object(time, "time", lambda: TIME_OF_DRY_RUNS) if "--dry" in words else nullcontext()
    with chdir(folder), refuse_connections(), patch.object(Double, "deliver", record), clock:
        result = CliRunner().invoke(esb, words, prog_name="esb")
    if not isinstance(result.exception, SystemExit | None):
        return -1, b"", "".join(traceback.format_exception(result.exception)), list(sent.values())
    return result.exit_code, result.stdout_bytes, result.output, list(sent.values())


def write_examples(folder: str, text: str, name: str) -> list[str]:
    """Writes the example of a component once for each option that accepts this text, and gives the folders. The name
    "" stands for all components."""
    registry, written = load_plugins(), []
    for component in (item for item in registry.components.values() if item.example and name in ("", item.name)):
        for field in msgspec.structs.fields(component.options):
            if str in (field.type, *get_args(field.type)) and field.name != component.main:
                place = Path(folder) / f"{component.kind} {component.name} {field.encode_name}"
                with suppress(ConfigError), refuse_connections():
                    Example(component).change({field.encode_name: text}).load(place, registry)
                    written.append(place.name)
    return written


def find_source() -> str:
    return str(Path(sys.modules["esb"].__file__).parents[1])


def serve() -> None:
    with os.fdopen(os.dup(1), "wb") as answers, suppress(EOFError):
        os.dup2(2, 1)  # a plugin may print
        while True:
            name, arguments = marshal.load(sys.stdin.buffer)
            answers.write(marshal.dumps(globals()[name](*arguments)))
            answers.flush()


if __name__ == "__main__":
    serve()
