"""The longest time for which a source with `after = "leave"` holds up the event loop, with many files in its folder.

    python benchmarks/left_files.py [--files 50000] [--kinds file sftp ftp smb]

The figure is the processor time of all threads between two turns of the loop, so a thread that keeps the interpreter
lock counts. The process is bound to one processor, so that waiting for a turn on a busy machine adds nothing. The
source runs without a store. To measure another checkout, run this file with the Python of that checkout."""

import argparse
import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager
from pathlib import Path
from typing import Any

import uvloop

import esb
from esb import Accepted, Incoming
from esb.cli.run import SWITCH_INTERVAL_S
from esb.engine.process_memory import tune_gc

sys.path.insert(0, str(Path(esb.__file__).parents[1] / "tests"))

from support import remote_folders
from support.plugin_context import FakeServices, make_context, options_of
from support.servers.file_server import FileServer, server_folder
from support.servers.samba import running_samba
from support.servers.sshd import running_sshd
from support.servers.vsftpd import running_vsftpd

CURSOR = ("route.orders", "")


@contextmanager
def local_folder() -> Iterator[FileServer]:
    with server_folder() as folder:
        yield FileServer(root=folder / "files", port=0)


SERVERS = {"file": local_folder, "sftp": running_sshd, "ftp": lambda: running_vsftpd("none"), "smb": running_samba}


class Store:
    """Accepts each message, and keeps only the checkpoint."""

    def __init__(self, services: FakeServices) -> None:
        self.services = services
        self.count = 0

    async def many(self, messages: Sequence[Incoming]) -> list[Accepted]:
        self.count += len(messages)
        if messages[-1].checkpoint is not None:
            self.services.cursors[CURSOR] = messages[-1].checkpoint
        return [Accepted(id="id") for _ in messages]


async def measure(work: Awaitable[object]) -> str:
    """Returns the longest block of the loop during this work, and the processor time of the work."""
    task = asyncio.ensure_future(work)
    began = time.process_time()
    last_turn = began
    longest = 0.0
    while not task.done():
        await asyncio.sleep(0.001)
        now = time.process_time()
        longest = max(longest, now - last_turn)
        last_turn = now
    await task
    return f"{longest * 1000:5.0f} ms of {(last_turn - began) * 1000:5.0f} ms"


def open_source(kind: str, server: Any, folder: Path, services: FakeServices) -> AbstractAsyncContextManager[Any]:
    if kind != "file":
        return remote_folders.opened("source", server, folder, services, after="leave")
    component = remote_folders.COMPONENTS["source", "file"]
    return component.open(
        options_of(component, folder=str(folder), after="leave", settled="0s"), make_context(services)
    )


async def measure_polls(kind: str, server: Any, count: int) -> None:
    folder = server.folder()
    for number in range(count):
        (folder / f"order-{number:06}.csv").write_bytes(b"1\n")
    services = FakeServices() if kind == "file" else remote_folders.services_for(server)
    store = Store(services)

    async def skip_files(*arguments: object) -> None:
        pass

    async def start(source: Any) -> None:
        await source.load_checkpoint()
        await source._poll_and_report(store)

    async with services:
        async with open_source(kind, server, folder, services) as source:
            source._submit = skip_files
            tune_gc()
            print(f"{kind:5} all files are new   {await measure(start(source))}")
            services.cursors[CURSOR] = b"".join(file.key for file in source._since)  # reading them would take minutes
        async with open_source(kind, server, folder, services) as source:
            print(f"{kind:5} after a start       {await measure(start(source))}")
            print(f"{kind:5} without a change    {await measure(source._poll_and_report(store))}")
            server.put(folder / "new.csv", b"2\n")
            print(f"{kind:5} with one new file   {await measure(source._poll_and_report(store))}")
    if store.count != 1:
        raise SystemExit(f"{store.count} files were read instead of one")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=50_000)
    parser.add_argument("--kinds", nargs="+", choices=list(SERVERS), default=["file"])
    arguments = parser.parse_args()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    processors = os.sched_getaffinity(0)
    for kind in arguments.kinds:
        with SERVERS[kind]() as server:
            os.sched_setaffinity(0, {min(processors)})
            uvloop.run(measure_polls(kind, server, arguments.files))
            os.sched_setaffinity(0, processors)


if __name__ == "__main__":
    main()
