"""The servers of a peer keep their port over a restart, and end with their block."""

import asyncio
import sys
from contextlib import closing

import pytest

from esb import PeerServer, Unavailable, serve_program, serve_stand_in, split_address

COUNTS_STARTS = """
import socket, sys
with open("starts", "a+b") as file, socket.create_server(("127.0.0.1", int(sys.argv[1]))) as server:
    file.write(b"x")
    file.seek(0)
    starts = file.read()
    while True:
        with server.accept()[0] as client:
            client.send(starts)
"""


async def read_all(server: PeerServer) -> bytes:
    reader, writer = await asyncio.open_connection(*split_address(server.address))
    with closing(writer):
        return await reader.read()


async def test_a_stop_of_a_stand_in_ends_its_connections_and_a_start_opens_the_same_port() -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := await reader.readline():
            writer.write(line)

    async with serve_stand_in(echo) as server:
        address = split_address(server.address)
        for _ in range(2):
            reader, writer = await asyncio.open_connection(*address)
            with closing(writer):
                writer.write(b"hello\n")
                assert await reader.readline() == b"hello\n"
                await server.stop()
                assert await reader.read() == b""
            with pytest.raises(ConnectionRefusedError):
                await read_all(server)
            await server.start()


@pytest.mark.slow
async def test_a_program_keeps_its_folder_over_a_restart_and_ends_with_the_block() -> None:
    async with serve_program(sys.executable, "-S", "-c", COUNTS_STARTS, "{port}") as server:
        assert await read_all(server) == b"x"
        await server.stop()
        await server.start()
        assert await read_all(server) == b"xx"
    with pytest.raises(ConnectionRefusedError):
        await read_all(server)


@pytest.mark.slow
async def test_a_program_that_ends_is_reported_with_its_output() -> None:
    with pytest.raises(Unavailable, match="Its last output: bad option"):
        async with serve_program(sys.executable, "-S", "-c", "raise SystemExit('bad option')"):
            pass


async def test_a_missing_program_is_a_missing_file() -> None:
    """The check then says "not tried"."""
    with pytest.raises(FileNotFoundError):
        async with serve_program("no-such-server"):
            pass
