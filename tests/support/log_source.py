"""A plugin with the source `log`: a broker with offsets, whose state is the file `log.json` of the configuration."""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from msgspec import Struct

from esb import Accept, Accepted, Component, Context, Incoming, Lag, OptionError, Position, Seek, Unavailable, hook

PARTITIONS = ("a", "b")


class LogOptions(Struct, frozen=True):
    file: str


def read_log(path: Path) -> dict[str, Any]:
    """`end` is the length of each partition, `next` has its next offset, `round` counts the seeks. With `fault` the
    lag cannot be read, with `hangs` the broker does not answer."""
    start = {"end": 0, "next": dict.fromkeys(PARTITIONS, 0), "round": 0, "fault": "", "hangs": False}
    return start | (json.loads(path.read_text()) if path.exists() else {})


def change_log(path: Path, **values: Any) -> None:
    part = path.with_suffix(f".{os.getpid()}")
    part.write_text(json.dumps(read_log(path) | values))
    part.rename(path)


class LogSource:
    """Reads the log to its end once, behind the positions of the stores."""

    def __init__(self, path: Path, context: Context) -> None:
        self._path, self._context = path, context

    async def run(self, accept: Accept) -> None:
        log, stored = read_log(self._path), await self._context.positions()
        messages = [
            Incoming(body=b"{}", source_id=f"{log['round']}:{name}:{offset}", position=Position(name, offset))
            for name in PARTITIONS
            for offset in range(max(log["next"][name], stored.get(name, -1) + 1), log["end"])
        ]
        if messages and all(isinstance(result, Accepted) for result in await accept.many(messages)):
            change_log(self._path, next=dict.fromkeys(PARTITIONS, log["end"]))
        await asyncio.Event().wait()


@asynccontextmanager
async def open_source(options: LogOptions, context: Context) -> AsyncIterator[LogSource]:
    yield LogSource(context.folder / options.file, context)


async def read_lag(options: LogOptions, context: Context) -> Lag:
    log = read_log(context.folder / options.file)
    if log["hangs"]:
        await asyncio.Event().wait()
    if log["fault"]:
        raise Unavailable(log["fault"])
    partitions = {name: log["end"] - offset for name, offset in log["next"].items()}
    return Lag(messages=sum(partitions.values()), partitions=partitions, offsets=log["next"])


async def set_offsets(options: LogOptions, context: Context, seek: Seek) -> dict[str, int]:
    """The time of a message is its offset in seconds after 2026-03-01T00:00Z."""
    log = read_log(context.folder / options.file)
    if seek.partition not in (None, *PARTITIONS):
        raise OptionError("partition", f"the log has no partition {seek.partition}")
    offset = {"earliest": 0, "latest": log["end"]}.get(str(seek.offset), seek.offset)
    offset = offset if seek.time is None else int(seek.time - 1_772_323_200)
    offsets = dict.fromkeys(PARTITIONS if seek.partition is None else [seek.partition], offset)
    change_log(context.folder / options.file, next=log["next"] | offsets, round=log["round"] + 1)
    return offsets


@hook
def esb_sources() -> list[Component[Any]]:
    source = Component(
        kind="source", name="log", about="Reads a log", options=LogOptions, main="file", open=open_source,
        placement="one node", lag=read_lag, seek=set_offsets, example='from = { log = "log.json" }',
    )  # fmt: skip
    return [source]
