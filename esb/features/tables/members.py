"""Sends a request to the other workers and nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import aiohttp
import msgspec
from msgspec import Struct

from esb.engine.bus import Bus
from esb.engine.peers import WORK_TIMEOUT_S


class Replies(Struct, frozen=True):
    """The responses by the name of their member. With `is_cut_off` the broker was away."""

    found: dict[str, Any]
    absent: list[str]
    is_cut_off: bool = False


async def ask_members(bus: Bus, path: str, request: Mapping[str, object]) -> Replies:
    body = msgspec.json.encode(request)
    if bus.cluster.node.is_clustered:
        nodes = await bus.cluster.membership.request("POST", path, body)
        replies = {f"node {name}": reply for name, reply in nodes.replies.items()}
        replies |= {f"node {item.name}": (0, b"") for item in nodes.missing}
        is_cut_off = nodes.away
    else:
        others, is_cut_off = [*bus.cluster.workers.others, *bus.cluster.workers.find_retired()], False
        answers = await asyncio.gather(*(_ask_worker(bus, number, path, body) for number in others))
        replies = {f"worker {number}": answer for number, answer in zip(others, answers, strict=True)}
    found = {name: msgspec.json.decode(content) for name, (status, content) in replies.items() if status == 200}
    return Replies(found, [name for name in replies if name not in found], is_cut_off)


async def _ask_worker(bus: Bus, number: int, path: str, body: bytes) -> tuple[int, bytes]:
    connector = aiohttp.UnixConnector(path=str(bus.cluster.workers.store_folder(number) / "admin.sock"))
    try:
        async with (
            aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(WORK_TIMEOUT_S)) as session,
            session.post(f"http://esb{path}", data=body, headers={"Content-Type": "application/json"}) as response,
        ):
            return response.status, await response.read()
    except (OSError, aiohttp.ClientError, TimeoutError):
        return 0, b""
