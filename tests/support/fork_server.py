"""Imports esb once, and forks a process for each command that a test asks for. The clients: forked.py, forked_esb.py.

A request is a marshalled (arguments of Python, folder, environment) with the three standard files. The answers are the
process id, and at its end its exit code and processor time. A process is killed when its client has gone.
"""

import atexit
import ctypes
import gc
import importlib
import marshal
import os
import pkgutil
import runpy
import selectors
import signal
import socket
import sys
import tempfile
import time
from contextlib import suppress
from importlib.metadata import entry_points
from pathlib import Path

MAX_REQUEST_BYTES = 1 << 18
SYS_PIDFD_OPEN = 434
LIBRARIES = [
    "aio_pika",
    "jinja2",
    "jsonschema_rs",
    "lxml.etree",
    "re2",
    "rich.console",
    "tomlkit",
    "uvloop",
    "watchfiles",
]
USUAL_ROUTES = """[target.archive]
file = "out/{message.id}"
[route.orders]
from = [{ http = "POST /orders" }, { file = "in" }]
do = [{ read = "json" }, { write = "xml" }]
to = ["erp", "archive"]
"""


def preload() -> None:
    """Imports what can be imported without an extra. A test of late imports starts a process of its own."""
    gc.disable()
    for name in LIBRARIES:
        importlib.import_module(name)
    for package in map(importlib.import_module, ("esb", "esb_plugins")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith(("main", "main__", "pytest_plugin")) and _is_common(module.name):
                with suppress(ImportError):  # a command that needs the module meets the error itself
                    importlib.import_module(module.name)
    _fill_caches()
    _reserve_no_memory()
    gc.freeze()
    gc.enable()


def _fill_caches() -> None:
    """The first load of a configuration reads the metadata of all packages, and resolves the types of all options."""
    from support.small_configs import BEGIN, found

    from esb.plugin import registry

    installed, path = registry.entry_points(group="esb"), sys.path[1:]
    registry.entry_points = lambda group: installed if sys.path == path else entry_points(group=group)
    found(BEGIN + USUAL_ROUTES)


def _reserve_no_memory() -> None:
    """The reserve of a store in /dev/shm becomes a sparse file, because the kernel would clear all of its 64 MB.

    A small disk that a test mounts is another device, and gets a real reserve."""
    from esb.engine.store.sqlite.disk_reserve import RESERVE_BYTES

    allocate = os.posix_fallocate
    memory = Path("/dev/shm").stat().st_dev

    def allocate_on_disks(file: int, offset: int, length: int) -> None:
        if length == RESERVE_BYTES and os.fstat(file).st_dev == memory:
            os.ftruncate(file, offset + length)
        else:
            allocate(file, offset, length)

    os.posix_fallocate = allocate_on_disks


def _is_common(name: str) -> bool:
    rare = ("avro", "yaml", "mail", "remote_files", "soap", "stream", "otlp_tracer")
    return not set(name.split(".")[:-1] if name.startswith("esb_plugins") else name.split(".")).intersection(rare)


def serve(listener: socket.socket) -> tuple[list[str], str, dict[str, str], list[int]]:
    """Returns in each forked process, with its request. The server ends when its standard input is closed."""
    selector = selectors.PollSelector()
    selector.register(listener, selectors.EVENT_READ)
    selector.register(0, selectors.EVENT_READ)
    clients: dict[int, socket.socket] = {}
    while 0 in selector.get_map() or clients:
        for key, _ in selector.select()[:1]:
            if key.fd == 0:
                selector.unregister(0)
                for pid in clients:
                    os.killpg(pid, signal.SIGKILL)
            elif key.fileobj is listener:
                client = listener.accept()[0]
                request, files, _, _ = socket.recv_fds(client, MAX_REQUEST_BYTES, 3)
                if not request:
                    client.close()
                    continue
                if (pid := os.fork()) == 0:
                    for other in (listener, client, *clients.values()):
                        other.close()
                    os.setpgid(0, 0)
                    return (*marshal.loads(request), files)
                with suppress(OSError):
                    os.setpgid(pid, pid)
                for file in files:
                    os.close(file)
                clients[pid] = client
                _answer(client, pid)
                selector.register(client, selectors.EVENT_READ, pid)
                selector.register(_open_pidfd(pid), selectors.EVENT_READ, pid)
            elif isinstance(key.fileobj, socket.socket):
                selector.unregister(key.fileobj)
                os.killpg(key.data, signal.SIGKILL)
            else:
                _, status, usage = os.wait4(key.data, 0)
                os.close(selector.unregister(key.fd).fd)
                with clients.pop(key.data) as client, suppress(KeyError):
                    _answer(client, (os.waitstatus_to_exitcode(status), usage.ru_utime + usage.ru_stime))
                    selector.unregister(client)
    os._exit(0)


def _open_pidfd(pid: int) -> int:
    """The Python of conda-forge is built without `os.pidfd_open`."""
    file = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if file < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open failed")
    return file


def _answer(client: socket.socket, value: object) -> None:
    with suppress(OSError):
        client.send(marshal.dumps(value))


def become(arguments: list[str], folder: str, environment: dict[str, str], files: list[int]) -> None:
    """Does what `python ARGUMENTS` would do: runs a script, `-c CODE` or `-m MODULE`."""
    for number, file in enumerate(files):
        os.dup2(file, number)
    for entry in map(int, os.listdir("/proc/self/fd")):  # noqa: PTH208
        with suppress(OSError):
            if entry in files or "pidfd" in os.readlink(f"/proc/self/fd/{entry}"):  # noqa: PTH115
                os.close(entry)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()
    tempfile.tempdir = None
    is_unbuffered = bool(environment.get("PYTHONUNBUFFERED"))
    sys.stdout.reconfigure(line_buffering=is_unbuffered or os.isatty(1))
    del sys.path[0]
    match [word for word in arguments if word != "-P"]:
        case ["-c", code, *rest]:
            sys.argv = ["-c", *rest]
            exec(code, {"__name__": "__main__"})
        case ["-m", module, *rest]:
            sys.argv = [module, *rest]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case [script, *_]:
            sys.argv = arguments
            runpy.run_path(script, run_name="__main__")


def skip_finalization(codes: list[object]) -> None:
    """Ends a fork after its threads and its other exit handlers. Freeing all modules would copy every page of the
    server, which costs four times as much as a usual command. After an uncaught error Python ends as always."""
    match codes:
        case [int() | None as code]:
            with suppress(OSError, ValueError):
                sys.stdout.flush()
                sys.stderr.flush()
                os._exit(code or 0)


if __name__ == "__main__":
    exit_codes: list[object] = []
    atexit.register(skip_finalization, exit_codes)  # the first handler runs last
    server = socket.socket(fileno=int(sys.argv[1]))
    sys.executable = str(Path(server.getsockname()).with_name("forked-python"))  # for workers and `esb plan`
    preload()
    try:
        become(*serve(server))
        sys.exit(0)
    except SystemExit as end:
        exit_codes.append(end.code)
        raise
