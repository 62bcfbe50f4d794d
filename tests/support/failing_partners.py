"""The ways in which the partner of an adapter fails. Each class stands between an adapter and the peer of its sample:
`lead` gives the settings that lead the adapter there, and `failing` lets the partner fail during a block."""

import asyncio
import json
import os
import re
import sqlite3
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Literal

import pytest
from esb_plugins.adapters.kafka import peers as kafka_peers
from support.fault_proxy import CHUNK, Proxy
from support.ports import free_port

from esb import Script

Fault = Literal["hangs", "vanishes", "wrong document"]
PAGE = b"<!DOCTYPE html><html><body>We will be back soon</body></html>"
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: %d\r\n\r\n%b" % (len(PAGE), PAGE)


def port_in(settings: Any) -> int:
    return int(re.findall(r"127\.0\.0\.1:(\d+)", json.dumps(settings))[0])


def with_port(settings: Any, port: int) -> Any:
    return json.loads(json.dumps(settings).replace(f"127.0.0.1:{port_in(settings)}", f"127.0.0.1:{port}"))


class Partner:
    faults: tuple[Fault, ...] = ("hangs", "vanishes", "wrong document")

    def __init__(self, script: Script, stack: AsyncExitStack) -> None:
        self.script = script
        self.stack = stack

    async def lead(self, settings: Any) -> Any:
        return settings


class PageProxy(Proxy):
    """With `shows_page` it passes nothing on, and sends a web page in place of each response or greeting."""

    shows_page = False

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, to_server: bool) -> None:
        while data := await reader.read(CHUNK):
            if self.shows_page:
                (reader._transport if to_server else writer).write(RESPONSE)
            elif not self.black_hole:
                writer.write(data)
        writer.write_eof()


class Server(Partner):
    """esb connects to it."""

    async def lead(self, settings: Any) -> Any:
        self.proxy = await self.stack.enter_async_context(PageProxy(port_in(settings)).serving())
        return with_port(settings, self.proxy.port)

    @contextmanager
    def failing(self, fault: Fault) -> Iterator[None]:
        self.proxy.black_hole = fault == "hangs"
        self.proxy.shows_page = fault == "wrong document"
        if fault == "vanishes":
            self.proxy.refuse(True)
            self.proxy.cut()
        try:
            yield
        finally:
            self.proxy.cut()
            self.proxy.refuse(False)
            self.proxy.black_hole = self.proxy.shows_page = False


class KafkaServer(Server):
    """A broker tells its clients its port, which must be that of the proxy."""

    async def lead(self, settings: Any) -> Any:
        answer = kafka_peers._Broker._answer

        def answer_as_proxy(broker: Any, key: int, request: Any, node: bytes) -> bytes:
            return answer(broker, key, request, node[:-4] + struct.pack(">i", self.proxy.port))

        self.stack.enter_context(pytest.MonkeyPatch.context()).setattr(kafka_peers._Broker, "_answer", answer_as_proxy)
        return await super().lead(settings)


class Folder(Partner):
    """A folder gives no response that could be wrong."""

    faults = ("hangs", "vanishes")

    async def lead(self, settings: Any) -> Any:
        self._folder = self.script.folder / (settings[0].get("file") or settings[0]["read_file"])
        return settings

    @contextmanager
    def failing(self, fault: Fault) -> Iterator[None]:
        repaired = threading.Event()

        def call(original: Callable[..., Any], path: Any = ".", *arguments: Any, **options: Any) -> Any:
            is_of_bus = threading.current_thread() is not threading.main_thread()
            if is_of_bus and str(path).startswith(str(self._folder)):
                if fault == "vanishes":
                    raise FileNotFoundError(2, "No such file or directory", str(path))
                repaired.wait()
            return original(path, *arguments, **options)

        with pytest.MonkeyPatch.context() as patch:
            for name in ("stat", "open", "scandir", "mkdir", "rename", "link"):
                patch.setattr(os, name, partial(call, getattr(os, name)))
            try:
                yield
            finally:
                repaired.set()


class DatabaseFile(Partner):
    """Nobody can write to it while it fails."""

    @contextmanager
    def failing(self, fault: Fault) -> Iterator[None]:
        file = self.script.folder / "shop.db"
        if fault == "hangs":
            with closing(sqlite3.connect(file, timeout=60)) as database:
                database.execute("BEGIN EXCLUSIVE")
                yield
            return
        moved: Path = file.rename(file.with_suffix(".moved"))
        if fault == "wrong document":
            file.write_bytes(PAGE)
        yield
        moved.replace(file)


class Device(Partner):
    """A device at a serial line. One that has vanished is silent too."""

    faults = ("hangs", "wrong document")

    @contextmanager
    def failing(self, fault: Fault) -> Iterator[None]:
        self.script.moves.extend(["silence" if fault == "hangs" else PAGE.decode()] * 1000)
        yield
        self.script.moves.clear()


class BreakingProxy(Proxy):
    """Passes the bytes of a sender on up to the middle of `break_in`, and then sets `has_broken`."""

    break_in = b""
    has_broken = False

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, to_server: bool) -> None:
        while data := await reader.read(CHUNK):
            if to_server and self.break_in and self.break_in in data:
                writer.write(data[: data.index(self.break_in) + len(self.break_in) // 2])
                self.break_in = b""
                self.has_broken = True
                await reader.read()
            else:
                writer.write(data)
        raise ConnectionResetError


class Sender(Partner):
    """It connects to esb."""

    async def lead(self, settings: Any) -> Any:
        self.proxy = BreakingProxy(free_port())
        self.proxy.port = port_in(settings)
        await self.stack.enter_async_context(self.proxy.serving())
        return with_port(settings, self.proxy.server)


class SendingDevice(Partner):
    """A serial line has no connection that could hang or end."""

    faults = ("wrong document",)
