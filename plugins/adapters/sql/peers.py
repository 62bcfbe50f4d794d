"""Test peers for `esb plugin check`: an outbox table in SQLite, and a mock server for a little of MariaDB's protocol.

The protocol is described at https://mariadb.com/kb/en/clientserver-protocol/.
"""

import asyncio
import sqlite3
import struct
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move

from esb import Script, SourcePeer, Verdict, serve_streams

_QUERY = b"\x03"
_PREPARE = b"\x16"
_EXECUTE = b"\x17"
_CAPABILITIES: Final = 0xA20D
"""Protocol 4.1 with its login, and transactions."""
_GREETING: Final = b"\x0a10.11.0-MariaDB\0" + struct.pack(
    "<I8sxHBHHB10x12sx", 1, b"x" * 8, _CAPABILITIES, 45, 2, 0, 21, b"x" * 12
)
_OK: Final = b"\x00\x01\x00\x02\x00\x00\x00"
_EOF: Final = b"\xfe\x00\x00\x02\x00"
_NO_ROWS: Final = (b"\x01", b"\x03def\0\0\0\x01a\0\x0c" + struct.pack("<HIBHB2x", 45, 1, 253, 0, 0), _EOF, _EOF)
"""An empty result with one column of text: the target learns no types of the procedure."""
_SELECT_ID = 1
_OTHER_ID = 2
_SET_ID = 3
_REFUSALS: Final = frozendict(
    no=b"\xff" + struct.pack("<H", 1062) + b"#23000a constraint has failed",
    later=b"\xff" + struct.pack("<H", 1213) + b"#40001a deadlock was found",
)


@asynccontextmanager
async def outbox_table(folder: Path) -> AsyncIterator[SourcePeer]:
    """Yields a test peer that sends each message to the source by inserting it into an SQLite table.

    A message is acknowledged when its row is gone.
    """

    def run(sql: str, *values: Any) -> list[Any]:
        with closing(sqlite3.connect(folder / "shop.db", timeout=60, isolation_level=None)) as database:
            return database.execute(sql, values).fetchall()

    async def send(body: bytes) -> Verdict:
        ((key,),) = await asyncio.to_thread(run, "INSERT INTO outbox (body) VALUES (?) RETURNING id", body)
        while await asyncio.to_thread(run, "SELECT 1 FROM outbox WHERE id = ?", key):  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        return "yes"

    await asyncio.to_thread(run, "CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, body BLOB)")
    options = {"sql": "sqlite:///shop.db", "table": "outbox", "delete": True, "payload": "body", "every": "20ms"}
    yield SourcePeer(options, send)


@asynccontextmanager
async def scripted_server(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Runs a mock MariaDB server, and yields the options of a target that writes to it.

    The server answers the commit of each transaction with a row by the next move of the script.
    """
    async with serve_streams(partial(_serve, script)) as address:
        yield {"sql": f"mariadb://esb@{address}/shop", "statement": "CALL add_item(:sku)"}


async def _serve(script: Script, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    def send(number: int, *packets: bytes) -> None:
        for sequence, packet in enumerate(packets, number):
            writer.write(struct.pack("<I", len(packet) | sequence << 24) + packet)

    rows = b""
    send(0, _GREETING)
    while True:
        head = await reader.readexactly(4)
        packet = await reader.readexactly(int.from_bytes(head[:3], "little"))
        if packet.startswith(_EXECUTE + struct.pack("<I", _SELECT_ID)):
            send(head[3] + 1, *_NO_ROWS)
            continue
        if packet.startswith(_EXECUTE + struct.pack("<I", _SET_ID)):
            send(head[3] + 1, _OK)
            continue
        move = await next_move(script, rows) if packet == _QUERY + b"COMMIT" and rows else "yes"
        rows = rows + packet if packet.startswith(_EXECUTE) else b"" if packet.startswith(_QUERY) else rows
        if move == "close":
            return
        if move != "silence":
            send(head[3] + 1, *(_prepared(packet) if packet.startswith(_PREPARE) else [_REFUSALS.get(move, _OK)]))


def _prepared(statement: bytes) -> list[bytes]:
    """Returns the packets with which the mock MariaDB server answers the preparation of a statement.

    Each statement but a SET must have at least one parameter.
    """
    if statement.startswith(_PREPARE + b"SET"):
        return [struct.pack("<xIHHxH", _SET_ID, 0, 0, 0)]
    count = statement.count(b"?")
    number = _SELECT_ID if statement.startswith(_PREPARE + b"SELECT") else _OTHER_ID
    return [struct.pack("<xIHHxH", number, 0, count, 0), *[b"\x03def"] * count, _EOF]
