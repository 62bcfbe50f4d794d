"""Runs a program without a shell, in a temporary folder, with only the configured environment variables. All of its
processes are killed at the end."""

import contextlib
import os
import selectors
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from queue import Empty, SimpleQueue
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Final

from msgspec import Struct, field

from esb import OptionError, ProcessClock, SentSecrets, temporary_folder

MAX_EVIDENCE_BYTES: Final = 4096
"""Size of the end of standard error that is kept."""

_POLL_INTERVAL_S: Final = 0.1
"""Interval in which a waiting thread checks the deadline and the flag `stopping`."""


class ProgramResult(Struct, frozen=True):
    """The outcome of a program. `code` is its exit code, or the negative number of the signal that ended it.
    `seconds` have counted against its limit."""

    code: int
    output: bytes
    stderr: bytes
    seconds: float


class ProgramKilled(Exception):
    """The program was killed: it ran too long (`timed_out`), or its output was too large."""

    def __init__(self, reason: str, stderr: bytes, *, timed_out: bool) -> None:
        super().__init__(reason)
        self.stderr = stderr
        self.timed_out = timed_out


class ProgramLimits(Struct, frozen=True):
    """Limits of one run: its duration in seconds, and its standard output in bytes. `stopping` ends it early. With
    `only_own_time` the time in which the program waits for a processor does not count."""

    seconds: float
    max_output: int
    stopping: threading.Event = field(default_factory=threading.Event)
    only_own_time: bool = False


def run_program(
    argv: Sequence[str], body: bytes, environment: Mapping[str, str], limits: ProgramLimits
) -> ProgramResult:
    """Runs a program with `body` as standard input, and kills its process group at the end.

    A thread of its own does that: a stop or a time limit can raise an error in the caller's thread at any moment, also
    while the program starts. Such an error sets `limits.stopping`.

    Raises ProgramKilled, and OSError or ValueError when the program cannot be started.
    """
    outcomes: SimpleQueue[ProgramResult | Exception] = SimpleQueue()

    def supervise() -> None:
        try:
            outcomes.put(_run_to_end(argv, body, environment, limits))
        except Exception as error:
            outcomes.put(error)

    thread = threading.Thread(target=supervise, name="esb-run", daemon=True)
    try:
        thread.start()
        outcome = _wait_for_outcome(outcomes)
    except RuntimeError as error:
        raise OSError(str(error)) from error  # the system has no further thread
    except BaseException:
        limits.stopping.set()
        raise
    finally:
        if thread.is_alive():
            thread.join()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _wait_for_outcome(outcomes: SimpleQueue[ProgramResult | Exception]) -> ProgramResult | Exception:
    """Waits for the result or the error of the program.

    It waits in short periods, because an error that another thread raises in this one arrives only between them.
    """
    while True:
        with contextlib.suppress(Empty):
            return outcomes.get(timeout=_POLL_INTERVAL_S)


def _run_to_end(
    argv: Sequence[str], body: bytes, environment: Mapping[str, str], limits: ProgramLimits
) -> ProgramResult:
    with (
        TemporaryDirectory(prefix="run-", dir=temporary_folder()) as folder,
        TemporaryFile(dir=temporary_folder()) as stdin,
    ):
        stdin.write(body)
        stdin.seek(0)
        process = subprocess.Popen(
            argv,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=folder,
            env=dict(environment),
            start_new_session=True,
        )
        with process:
            try:
                return _collect_output(process, limits)
            finally:
                # The process is not reaped yet, so its id still belongs to its group.
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)


def _collect_output(process: subprocess.Popen[bytes], limits: ProgramLimits) -> ProgramResult:
    read_clock = ProcessClock(process.pid).seconds if limits.only_own_time else time.monotonic
    started = read_clock()
    deadline = started + limits.seconds
    assert process.stdout is not None and process.stderr is not None
    output = bytearray()
    stderr = bytearray()

    def check_deadline() -> None:
        if limits.stopping.is_set():
            raise ProgramKilled("it was cancelled", bytes(stderr), timed_out=True)
        if read_clock() >= deadline:
            raise ProgramKilled(f"it did not end within {limits.seconds:.3g} s", bytes(stderr), timed_out=True)

    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ, output)
        selector.register(process.stderr, selectors.EVENT_READ, stderr)
        while selector.get_map():
            check_deadline()
            for key, _ in selector.select(min(_POLL_INTERVAL_S, max(0.0, deadline - read_clock()))):
                chunk = os.read(key.fd, 65_536)
                key.data.extend(chunk)
                if not chunk:
                    selector.unregister(key.fileobj)
            del stderr[:-MAX_EVIDENCE_BYTES]
            if len(output) > limits.max_output:
                raise ProgramKilled(
                    f"it put out over {limits.max_output} bytes (option max_output)", bytes(stderr), timed_out=False
                )
    while (status := os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG)) is None:
        check_deadline()
        time.sleep(0.005)
    code = status.si_status if status.si_code == os.CLD_EXITED else -status.si_status
    return ProgramResult(code, bytes(output), bytes(stderr), read_clock() - started)


def check_program(argv: Sequence[str]) -> None:
    """Raises OptionError for a program that would be searched in PATH or chosen by a message."""
    if not argv:
        raise OptionError("run", "run needs a program", 'write run = ["/usr/bin/legacy", "--in"]')
    if "/" not in argv[0] or "{" in argv[0]:
        problem = f'"{argv[0]}" is not the path of a program'
        raise OptionError(
            "run",
            problem,
            'write the whole path, "/usr/bin/legacy", or a path from the folder of the configuration, "bin/legacy"',
        )


def check_exit_codes(codes: Mapping[str, str]) -> None:
    """Raises OptionError for a key that is not an exit code."""
    for code in codes:
        if not (code.isascii() and code.isdigit() and int(code) < 256):
            raise OptionError("exit", f'"{code}" is not an exit code', 'write exit = { 3 = "transient" }')


def build_argv(folder: Path, templates: Sequence[str], values: Sequence[str]) -> list[str]:
    """Returns the program and its arguments. Raises ValueError for a value from the message that would be read as an
    option."""
    for template, value in zip(templates[1:], values[1:], strict=True):
        if value.startswith("-") and not template.startswith("-"):
            raise ValueError(f'the argument "{template}" would begin with a dash, and so be taken for an option')
    return [str(folder / values[0]), *values[1:]]


def redact_stderr(stderr: bytes, secrets: Mapping[str, str]) -> str:
    """Returns standard error as text, with the secrets of the program masked."""
    return SentSecrets(*secrets.values()).hide(stderr.decode("utf-8", "replace").strip())
