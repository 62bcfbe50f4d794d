"""Senders of groups and sequences, and the checks of what arrives after kills."""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
from support.bus_process import Peer
from support.waiting import pace, until

CONFIG = """
esb = 2
[bus]
homes = false
name = "rounds"
http = "127.0.0.1:{http}"
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ first = "50ms", factor = 2, cap = "400ms" }}
[target.groups]
http = "POST {groups}/in"
id_header = "Idempotency-Key"
[target.moves]
http = "POST {moves}/in"
id_header = "Idempotency-Key"
order_by = "{{body.stream}}"
[route.lines]
from = {{ http = "POST /lines" }}
do = [{{ read = "json" }}, {{ gather = "{{body.group}}", until = {{ count = "3", max_age = "1h" }} }}]
once = "{{body.id}}"
to = ["groups"]
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}, {{ split = "body.lines" }}, {{ set = {{ "body.seen" = "true" }} }}, {{ gather = "split" }}]
once = "{{body.id}}"
to = ["groups"]
[route.moves]
from = {{ http = "POST /moves" }}
do = [{{ read = "json" }}, {{ resequence = "{{body.id}}", gap = "1h" }}]
once = "{{body.id}}"
to = ["moves"]
"""


def lines_of(group: str) -> list[str]:
    """Every second order has so many lines that they join their group at once, and are stored together."""
    count = 12 if group.startswith("o") and int(group[1:]) % 2 else 3
    return [f"{group}-{line:02}" for line in range(count)]


class Senders:
    """Three who send until each message is acknowledged: lines of groups, whole orders, and moves out of their order."""

    def __init__(self, *ports: int) -> None:
        self.ports = ports
        self.over = False
        self.paused = False
        self.groups: set[str] = set()
        self.moves = 0

    async def run(self) -> None:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=10)) as session:
            await asyncio.gather(self._lines(session), self._orders(session), self._moves(session))

    async def _numbers(self) -> AsyncIterator[int]:
        number = 0
        while not self.over:
            number += 1
            yield number
            await pace(0.02)
            await until(lambda: not self.paused, seconds=300)

    async def _lines(self, session: aiohttp.ClientSession) -> None:
        async for number in self._numbers():
            name = f"g{number}"
            bodies = [{"id": line, "group": name} for line in lines_of(name)]
            await asyncio.gather(*(self._post(session, "lines", body) for body in bodies))
            self.groups.add(name)

    async def _orders(self, session: aiohttp.ClientSession) -> None:
        async for number in self._numbers():
            name = f"o{number}"
            lines = [{"id": line, "group": name} for line in lines_of(name)]
            await self._post(session, "orders", {"id": name, "lines": lines})
            self.groups.add(name)

    async def _moves(self, session: aiohttp.ClientSession) -> None:
        mixed = random.Random(7)
        async for number in self._numbers():
            ids = list(range(4 * number - 3, 4 * number + 1))
            for move in mixed.sample(ids, 4):
                await self._post(session, "moves", {"id": move, "stream": "a"})
            self.moves = 4 * number

    async def _post(self, session: aiohttp.ClientSession, route: str, body: Any) -> None:
        """A key makes one message of all attempts, whoever got them."""
        while True:
            port = random.choice(self.ports)
            try:
                async with session.post(f"http://127.0.0.1:{port}/{route}", json=body) as answer:
                    if answer.status < 300:
                        return
            except aiohttp.ClientError, OSError, TimeoutError:
                pass
            await pace(0.1)


def made(peer: Peer) -> list[Any]:
    """The messages by their first arrival. A repeat has the same id and the same bytes."""
    assert all(len(set(bodies)) == 1 for bodies in peer.bodies.values())
    return [json.loads(bodies[0]) for bodies in peer.bodies.values()]


def judge(senders: Senders, groups: Peer, moves: Peer) -> None:
    """Every group is there once and whole, and the moves came in their order."""
    assert len(senders.groups) > 20
    whole = {group[0]["group"]: [line["id"] for line in group] for group in made(groups)}
    assert {name: sorted(lines) for name, lines in whole.items()} == {name: lines_of(name) for name in senders.groups}
    assert len(groups.bodies) == len(senders.groups), "a group was made twice"
    assert [move["id"] for move in made(moves)] == list(range(1, senders.moves + 1))


async def all_there(senders: Senders, groups: Peer, moves: Peer) -> None:
    """Returns when everything that was sent has come."""
    await until(
        lambda: len(groups.bodies) >= len(senders.groups) and len(moves.bodies) >= senders.moves, seconds=100, pause=0.1
    )


async def catch_up(senders: Senders, groups: Peer, moves: Peer) -> None:
    """Lets the bus finish what the last kill interrupted, then puts it under load again. On a slow machine three kills
    could otherwise hit the same message, which is then quarantined as their cause (R15)."""
    senders.paused = True
    await all_there(senders, groups, moves)
    senders.paused, wanted = False, len(senders.groups) + 5
    await until(lambda: len(senders.groups) >= wanted)
