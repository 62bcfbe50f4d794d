"""The floors of the everyday jobs: plain scripts that store nothing, and never call fsync.

    python bare_everyday.py JOB

For each line of its standard input it does the waiting work, and prints its seconds and its processor time."""

import asyncio
import csv
import json
import os
import sqlite3
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import asyncpg
import asyncssh
from lxml import etree

FILES_AT_ONCE = 8
Row = dict[str, Any]
Work = Callable[[], Awaitable[None]]


def take_files() -> Iterator[Path]:
    for file in sorted(Path("drop").iterdir()):
        yield file
        file.unlink()


def read_rows(file: Path) -> Iterator[Row]:
    with file.open(newline="") as text:
        yield from csv.DictReader(text)


def append(rows: Iterable[Row]) -> None:
    with Path("out/all.jsonl").open("a") as out:
        out.writelines(f"{json.dumps(row)}\n" for row in rows)


def convert(row: Row) -> Row:
    return row | {"qty": int(row["qty"]), "price": float(row["price"])}


async def download(sftp: asyncssh.SFTPClient, slots: asyncio.Semaphore) -> None:
    async def fetch(name: str) -> None:
        async with slots:
            async with sftp.open(name, "rb") as file:
                Path("out", name).write_bytes(await file.read())
            await sftp.remove(name)

    await asyncio.gather(*(fetch(name) for name in await sftp.listdir() if name.endswith(".json")))


async def upload(sftp: asyncssh.SFTPClient, slots: asyncio.Semaphore) -> None:
    async def send(name: str, content: bytes) -> None:
        async with slots:
            async with sftp.open(f".{name}.part", "wb") as file:
                await file.write(content)
            await sftp.rename(f".{name}.part", name)

    await asyncio.gather(*(send(file.name, file.read_bytes()) for file in take_files()))


async def enrich(ask: Callable[[str], Awaitable[Row]]) -> None:
    for file in take_files():
        append([row | {"article": await ask(row["sku"])} for row in read_rows(file)])


async def ask_sqlite(database: sqlite3.Connection, sku: str) -> Row:
    return {"label": database.execute("SELECT label FROM labels WHERE sku = ?", [sku]).fetchone()[0]}


async def ask_postgresql(database: asyncpg.Connection, sku: str) -> Row:
    return {"label": await database.fetchval("SELECT label FROM labels WHERE sku = $1", sku)}


async def ask_http(session: aiohttp.ClientSession, sku: str) -> Row:
    async with session.get(f"{os.environ['API']}?sku={sku}") as response:
        return await response.json()


async def gather() -> None:
    for file in take_files():
        Path("out", f"{file.name}.json").write_text(json.dumps(list(map(convert, read_rows(file)))))


def read_items(file: Path) -> Iterator[tuple[str, Row]]:
    """Each item with the depot before it."""
    depot = ""
    for _, element in etree.iterparse(file, tag=("Depot", "Item")):
        if element.tag == "Depot":
            depot = element.text
        else:
            yield depot, convert({child.tag: child.text for child in element})
        element.clear()


async def split() -> None:
    for file in take_files():
        append(row for _, row in read_items(file))


async def split_with_steps(labels: dict[str, str]) -> None:
    for file in take_files():
        append(row | {"depot": depot, "label": labels[row["sku"]]} for depot, row in read_items(file) if row["qty"])


async def open_sftp(stack: AsyncExitStack) -> asyncssh.SFTPClient:
    host, port = os.environ["SFTP_ADDRESS"].split(":")
    login = {"username": os.environ["SFTP_USER"], "client_keys": [os.environ["KEY"]]}
    connecting = asyncssh.connect(host, int(port), known_hosts=None, config=None, agent_path=None, **login)
    connection = await stack.enter_async_context(connecting)
    sftp = await stack.enter_async_context(connection.start_sftp_client())
    await sftp.chdir(os.environ["BOX"])
    return sftp


async def prepare(job: str, stack: AsyncExitStack) -> Work:
    """Opens the connections of a job, and returns its work."""
    match job:
        case "sftp_download":
            return partial(download, await open_sftp(stack), asyncio.Semaphore(FILES_AT_ONCE))
        case "sftp_upload":
            return partial(upload, await open_sftp(stack), asyncio.Semaphore(FILES_AT_ONCE))
        case "enrich_sqlite":
            file = stack.enter_context(closing(sqlite3.connect(os.environ["DATABASE_FILE"])))
            return partial(enrich, partial(ask_sqlite, file))
        case "enrich_postgresql":
            database = await asyncpg.connect(os.environ["DATABASE"])
            stack.push_async_callback(database.close)
            return partial(enrich, partial(ask_postgresql, database))
        case "enrich_http":
            return partial(enrich, partial(ask_http, await stack.enter_async_context(aiohttp.ClientSession())))
        case "xml_split_steps":
            labels = {row["sku"]: row["label"] for row in read_rows(Path("lookups/labels.csv"))}
            return partial(split_with_steps, labels)
        case _:
            return {"gather": gather, "xml_split": split}[job]


async def main(job: str) -> None:
    async with AsyncExitStack() as stack:
        work = await prepare(job, stack)
        while await asyncio.to_thread(sys.stdin.readline):
            began = time.perf_counter()
            used = time.process_time()
            await work()
            print(time.perf_counter() - began, time.process_time() - used, flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
