"""Runs gpg in a temporary home, without the user's keys and options and without a network."""

import os
import shutil
import subprocess
import tempfile
import weakref
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from typing import IO, Final

from msgspec import Struct

from esb import ProcessClock, memory_file, one_line, temporary_folder

HINT: Final = "install GnuPG 2.2 or newer (in Debian: apt-get install gpg gpg-agent)"
SHORT_TIMEOUT_S: Final = 60.0
"""Time limit of a call that processes no body."""
MAX_REPORT_BYTES: Final = 1_000_000
"""Bytes of status lines, and of error output, that are read."""

_OPTIONS: Final = (
    "--no-options",
    "--batch",
    "--no-tty",
    "--disable-dirmngr",
    "--no-auto-key-locate",
    "--no-auto-key-retrieve",
    "--no-random-seed-file",
    "--trust-model=always",
    "--pinentry-mode=loopback",
)
_AGENT_OPTIONS: Final = "disable-scdaemon\ns2k-count 65536\n"
"""The agent protects its copy of a key anew, by default so that each use takes 0.1 s. The copy lives only as long as
the process that has the passphrase."""
_CLEAN_UP: Final = (
    'read -r line; gpgconf --homedir "$1" --kill gpg-agent; gpgconf --homedir "$1" --remove-socketdir; rm -rf "$1"'
)
"""Waits for the end of its input, which also comes when the bus is killed."""


class GpgFault(Exception):
    """Raised when gpg or a key cannot be used. The message is not at fault."""


class Report(Struct, frozen=True):
    """The result of a run of gpg: its exit code, the words of each status line, and its error output."""

    code: int
    status: Sequence[Sequence[str]]
    errors: Sequence[str]

    @property
    def error(self) -> str:
        return one_line("".join(self.errors[-1:]), 200)

    @property
    def exceeds_limit(self) -> bool:
        """Whether gpg stopped at `--max-output`. gpg has no status line for this, nor for `lacks_space`."""
        return self.code != 0 and any("exceeded --max-output limit" in line for line in self.errors)

    @property
    def lacks_space(self) -> bool:
        return self.code != 0 and any(
            line.endswith(("No space left on device", "quota exceeded")) for line in self.errors
        )

    def lines(self, *keywords: str) -> list[Sequence[str]]:
        """The status lines with one of these keywords, without the keyword."""
        return [line[1:] for line in self.status if line[0] in keywords]


def is_installed() -> bool:
    return shutil.which("gpg") is not None


class Home:
    """A temporary home folder of gpg, in which the program is run. The folder and its agent end with `close`, with the
    last reference to this object, or with the process.
    """

    def __init__(self) -> None:
        if not is_installed():
            raise GpgFault(f"the program gpg is not in PATH. Hint: {HINT}")
        # The agent's sockets lie in the home, and their paths leave no room for a prefix.
        self.folder = Path(tempfile.mkdtemp(prefix="", dir=temporary_folder(for_socket=True)))
        self._environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C", "GNUPGHOME": str(self.folder)}
        cleaner = subprocess.Popen(
            ["/bin/sh", "-c", _CLEAN_UP, "sh", self.folder],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=self._environment,
            cwd="/",
            start_new_session=True,
        )
        self.close = weakref.finalize(self, _clean_up, cleaner, os.getpid())
        (self.folder / "gpg-agent.conf").write_text(_AGENT_OPTIONS)

    @cached_property
    def verify_options(self) -> list[str]:
        """Returns `--proc-all-sigs` if this gpg knows it. Without that option, newer gpg stops at the first signature
        by an unknown key. Raises as `run` does.
        """
        return [name for name in self.run_on_text(["--dump-options"])[1].split() if name == "--proc-all-sigs"]

    def run(
        self,
        arguments: Sequence[str],
        source: IO[bytes],
        output: IO[bytes],
        passphrase: str = "",
        seconds: float = SHORT_TIMEOUT_S,
    ) -> Report:
        """Runs gpg from one file into another, and rewinds both. Raises OSError, and GpgFault after the time limit."""
        with ExitStack() as stack:
            # The status has a file of its own: error output repeats texts of the sender.
            status, errors = (stack.enter_context(tempfile.TemporaryFile(dir=temporary_folder())) for _ in range(2))
            phrase = stack.enter_context(memory_file())
            phrase.write(passphrase.encode() + b"\n")
            phrase.seek(0)
            source.seek(0)
            files = (f"--status-fd={status.fileno()}", f"--passphrase-fd={phrase.fileno()}")
            with subprocess.Popen(
                ["gpg", f"--homedir={self.folder}", *_OPTIONS, *files, *arguments],
                stdin=source,
                stdout=output,
                stderr=errors,
                pass_fds=(status.fileno(), phrase.fileno()),
                env=self._environment,
                cwd=self.folder,
                start_new_session=True,
            ) as process:
                code = _wait_for_end(process, seconds)
            if code < 0:
                raise GpgFault(f"signal {-code} ended gpg")
            output.seek(0)
            words = [line.split()[1:] for line in _read_lines(status)]
            return Report(code, [line for line in words if line], _read_lines(errors))

    def run_on_text(self, arguments: Sequence[str], text: str = "") -> tuple[Report, str]:
        """Runs gpg like `run`, but with an input and an output that stay in memory, such as keys."""
        with (
            memory_file() as source,
            memory_file() as output,
        ):
            source.write(text.encode())
            return self.run(arguments, source, output), output.read().decode("utf-8", "replace")


def _wait_for_end(process: subprocess.Popen[bytes], seconds: float) -> int:
    """Waits for gpg to end, and returns its exit code. Raises GpgFault after the time limit, which does not count the
    time spent waiting for a processor.
    """
    clock = ProcessClock(process.pid)
    try:
        while clock.seconds() < seconds:
            with suppress(subprocess.TimeoutExpired):
                return process.wait(min(seconds, 0.2))
        raise GpgFault(f"gpg did not end within {seconds:.0f} s")
    finally:
        process.kill()


def _read_lines(file: IO[bytes]) -> list[str]:
    file.seek(0)
    return [line.decode("utf-8", "replace") for line in file.read(MAX_REPORT_BYTES).split(b"\n") if line]


def _clean_up(cleaner: subprocess.Popen[bytes], owner: int) -> None:
    if os.getpid() == owner:  # a fork of the process must leave the home alone
        cleaner.communicate(b"\n")
