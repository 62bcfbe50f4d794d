"""Starts the process that checks one component, collects its findings, and kills it when it stops responding."""

import os
import select
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.errors import ConfigError, Problem
from esb.testing.plugin_checks.findings import Alive, Begun, Event, Finding, Finished, Loaded, Refused, Request

STALL_S = 30.0
"""Seconds for which the event loop of the process may stand still."""
RULE_S: Final = 180.0
"""Seconds for loading the plugin, and for one rule."""
POLL_S: Final = 0.25


class Unresponsive(Exception):
    """The process has ended early, or does not respond."""


def check_plugin(path: Path, *, connect: bool = False, rule: str = "", server: str = "") -> list[Finding]:
    """Checks every component and function of a plugin. With `connect`, a component without a peer in its sample may
    reach the system in its example. `rule` chooses the rules with this text in their names. With `server`, the TOML of
    a target, only that target is checked, at its real server. Raises ConfigError when the plugin cannot be loaded."""
    request = Request(path=str(path), connect=connect or bool(server), rule=rule, server=server)
    components, findings = _check(request)
    for component in components[1:]:
        findings += _check(replace(request, component=component))[1]
    return findings


def check_shipped(kind: str, name: str, *, rule: str = "", server: str = "") -> list[Finding]:
    """Checks a shipped or installed component. Raises ConfigError when there is none of this name."""
    return _check(Request(component=f"{kind} {name}", connect=bool(server), rule=rule, server=server))[1]


def check_in_file(path: str, component: str, *, connect: bool, rule: str, server: str) -> list[Finding]:
    """Like `check_plugin`, for one component of the plugin, such as "target fax"."""
    request = Request(path=path, component=component, connect=connect or bool(server), rule=rule, server=server)
    return _check(request)[1]


def _check(request: Request) -> tuple[tuple[str, ...], list[Finding]]:
    """Checks one component of a plugin in a child process.

    Returns the names of all components of the plugin, and the findings about the requested one.
    """
    components: tuple[str, ...] = ()
    findings: list[Finding] = []
    current: Begun | None = None
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        output = Path(folder) / "output"
        try:
            with _started(request, output) as pipe:
                for event in _read_events(pipe):
                    if isinstance(event, Refused):
                        raise ConfigError(event.problems)
                    components = event.components if isinstance(event, Loaded) else components
                    current = event if isinstance(event, Begun) else current
                    findings += [event] if isinstance(event, Finding) else []
        except Unresponsive as error:
            last = output.read_text(errors="replace").strip().rpartition("\n")[2][:200]
            detail = f"{error}; its last output: {last}" if last else str(error)
            if current is None:
                text = f"{request.path or request.component} cannot be loaded: {detail}"
                raise ConfigError(Problem("E132", text, "fix the error")) from error
            findings.append(Finding(current.component, current.rule, False, detail))
            findings.append(Finding(current.component, "the other rules", True, "the check has ended", tried=False))
    return components, findings


@contextmanager
def _started(request: Request, output: Path) -> Iterator[int]:
    """Starts the checking process, and yields the pipe of its events.

    The process and all its children are killed after the block. They also end when their input is closed. Their
    temporary files are beside `output`.
    """
    command = [sys.executable, "-P", "-m", "esb.testing.plugin_checks", msgspec.json.encode(request).decode()]
    environment = {**os.environ, "TMPDIR": str(output.parent)}
    with (
        output.open("wb") as errors,
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, env=environment, process_group=0
        ) as process,
    ):
        assert process.stdout is not None
        try:
            yield process.stdout.fileno()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def _read_events(pipe: int) -> Iterator[Event]:
    """Yields the events up to `Finished`. Raises Unresponsive. Only time in which this process waits is counted."""
    decoder: msgspec.json.Decoder[Event] = msgspec.json.Decoder(Event)
    rest = b""
    silent_s = 0.0
    rule_s = 0.0
    has_loop = False
    while rule_s < RULE_S:
        if not select.select([pipe], [], [], POLL_S)[0]:
            silent_s, rule_s = silent_s + POLL_S, rule_s + POLL_S
            if has_loop and silent_s > STALL_S:
                raise Unresponsive(f"it blocks the event loop for over {STALL_S:g} s, and was killed")
            continue
        if not (chunk := os.read(pipe, 65536)):
            raise Unresponsive("the process of the check has ended")
        *lines, rest = (rest + chunk).split(b"\n")
        for event in map(decoder.decode, lines):
            if isinstance(event, Finished):
                return
            silent_s, rule_s = 0.0, rule_s if isinstance(event, Alive) else 0.0
            has_loop = has_loop or isinstance(event, Begun)
            yield event
    raise Unresponsive(f"it takes over {RULE_S:g} s, and was killed")
