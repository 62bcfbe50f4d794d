"""Runs Saxon in a process of its own, which all stylesheets share.

Within the bus nothing could stop a stylesheet at `step_timeout`, and Saxon would see the bus's environment. Its
objects must also stay in their thread, and do not survive a fork.
"""

import atexit
import hashlib
import os
import threading
from collections.abc import Mapping
from contextlib import ExitStack
from functools import cache
from multiprocessing import Pipe
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

import msgspec

from esb.errors import NotReady, StepTimeout, describe
from esb.plugin.child_process import ChildProcess
from esb.plugin.process_clock import ProcessClock
from esb.plugin.watchdog import allow_waiting

MAX_COMPILE_S: Final = 120.0
MAX_TURN_S: Final = 600.0
"""The wait for other stylesheets and for compiling that does not count against `step_timeout`."""
_MAIN: Final = Path(__file__).with_name("saxon_main.py")
_POLL_S: Final = 0.05
"""The watchdog can interrupt a thread only between two waits."""


class SaxonReply(msgspec.Struct, frozen=True):
    """The reply of the Saxon process: a `result`, or an `error` with the last `xsl:message` and the `report` that Saxon
    has printed.
    """

    result: bytes = b""
    error: str = ""
    message: str = ""
    report: str = ""


_ENDED: Final = SaxonReply(error="the process of Saxon has ended, perhaps for lack of memory")


class SaxonProgram:
    """A stylesheet for the Saxon process, as the texts of its files by address. It stays compiled while such an object
    lives.
    """

    def __init__(self, files: Mapping[str, str]) -> None:
        self.files = files
        self.key = hashlib.sha256(msgspec.msgpack.encode(files)).hexdigest()


class SaxonProcess:
    """Compiles and runs stylesheets in a child process with Saxon. It starts that process at the first request, and
    again after it has ended. Any thread may call it.
    """

    def __init__(self, time_zone: str) -> None:
        self._time_zone = time_zone
        self._lock = threading.Lock()
        self._process: ChildProcess | None = None
        self._programs: WeakSet[SaxonProgram] = WeakSet()
        self._compiled: set[str] = set()

    def compile(self, program: SaxonProgram) -> SaxonReply:
        with self._lock:
            self._programs.add(program)
            return self._prepare(program)

    def run(self, program: SaxonProgram, document: str, params: Mapping[str, str], as_utf_8: bool) -> SaxonReply:
        """Transforms a document with a stylesheet.

        An end of the process is no bad data, so the document gets a second process. Raises StepTimeout when that ends
        too, and NotReady when none starts.
        """
        request = {"key": program.key, "document": document, "params": params, "as_utf_8": as_utf_8}
        for _ in range(2):
            with ExitStack() as stack:
                with allow_waiting(MAX_TURN_S):
                    stack.enter_context(self._lock)
                    self._require(program)
                if (reply := self._ask(request, float("inf"))) is not _ENDED:
                    return reply
        raise StepTimeout(_ENDED.error)

    def stop(self) -> None:
        process, self._process, self._compiled = self._process, None, set()
        if process is not None:
            process.kill()
            process.wait()
            for pipe in (self._requests, self._replies):
                pipe.close()

    def _require(self, program: SaxonProgram) -> None:
        """Makes sure that the process runs and has compiled the program, or raises NotReady. The program has been
        compiled before, so each error is one of the machine.
        """
        try:
            error = self._prepare(program).error
        except OSError as failure:
            error = describe(failure)
        if error:
            raise NotReady(f"Saxon cannot start: {error}")

    def _prepare(self, program: SaxonProgram) -> SaxonReply:
        if self._process is None or self._process.poll() is not None:
            self.stop()
            self._start()
        if program.key in self._compiled:
            return SaxonReply()
        self._compiled &= {item.key for item in self._programs}
        reply = self._ask({"key": program.key, "files": program.files, "keep": self._compiled}, MAX_COMPILE_S)
        if not reply.error:
            self._compiled.add(program.key)
        return reply

    def _start(self) -> None:
        environment = {name: os.environ[name] for name in ("LD_LIBRARY_PATH", "PYTHONHOME") if name in os.environ}
        environment["TZ"] = self._time_zone
        reads, self._requests = Pipe(duplex=False)
        self._replies, writes = Pipe(duplex=False)
        with reads, writes:
            self._process = ChildProcess(
                ["-X", "utf8", str(_MAIN)],
                streams=(reads.fileno(), writes.fileno(), None),
                environment=environment,
                folder="/",  # Saxon ends when its working folder is deleted
                has_own_session=True,  # Ctrl-C is for the bus, which then finishes its messages
            )

    def _ask(self, request: dict[str, Any], limit_s: float) -> SaxonReply:
        assert self._process is not None
        clock = ProcessClock(self._process.pid)
        try:
            self._requests.send_bytes(msgspec.msgpack.encode(request))
            while not self._replies.poll(_POLL_S):
                if clock.seconds() > limit_s:
                    self.stop()
                    return SaxonReply(error=f"Saxon has not finished within {limit_s:g} s")
            return msgspec.msgpack.decode(self._replies.recv_bytes(), type=SaxonReply)
        except EOFError, OSError:
            self.stop()
            return _ENDED
        except BaseException:
            self.stop()
            raise


@cache
def shared_process(time_zone: str) -> SaxonProcess:
    """Returns the Saxon process that all stylesheets of a time zone share.

    Saxon takes the zone from its environment.
    """
    process = SaxonProcess(time_zone)
    atexit.register(process.stop)
    return process


os.register_at_fork(after_in_child=shared_process.cache_clear)
