"""Sends messages through the flows of the crash run, and compares the results exactly."""

import asyncio
import itertools
import json
import time
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web
from support.bus_process import Peer
from support.crash_flows import FILES, FLOWS, HELD, PARTS, peers_of, table
from support.waiting import pace

from esb.engine.store.outbox.facts import is_request

UID = 36
"""Characters of a message's id, which that of its deliveries begins with."""


class Watch(Peer):
    """Remembers when each delivery came first."""

    def __init__(self, failing: float, seed: int) -> None:
        super().__init__(failing, seed)
        self.came: dict[str, float] = {}

    def _note(self, request: web.BaseRequest, body: bytes) -> None:
        super()._note(request, body)
        self.came.setdefault(request.headers["Idempotency-Key"], time.monotonic())


def target_of(delivery: str) -> str:
    """The target that a delivery's id names."""
    return delivery.split(".")[1]


class Office(Watch):
    """Answers as each of its targets does."""

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        answer = await super()._handle(request)
        if answer.status != 200:
            return answer
        body, name = json.loads(await request.read()), request.headers["Idempotency-Key"]
        match target_of(name):
            case "oracle":
                return web.json_response({"twice": 2 * body})
            case "bank" if body["refused"]:
                return web.Response(status=409)
            case "jobs":
                rounds = sum(one.startswith(name[:UID]) for one in self.bodies if target_of(one) == "jobs")
                return web.json_response({"ready": rounds > 1})
            case "clerk":
                return web.json_response({"heard": body["id"]})
            case _:
                return answer


def is_request_of(delivery: str, messages: Collection[str]) -> bool:
    message, *_, number = delivery.split(".")
    return message in messages and number.isdecimal() and is_request(int(number))


def _canonical(value: Any) -> str:
    """The same for the same value; the messages of a group come in any order."""
    ordered = sorted(value, key=lambda line: str(line["id"])) if isinstance(value, list) else value
    return json.dumps(ordered, sort_keys=True)


class Patterns:
    """Sends through every flow until each message is acknowledged, and holds what arrived against what must."""

    def __init__(self, port: int, seed: int) -> None:
        self.port = port
        self.over = False
        self.wanted: set[tuple[str, str]] = set()
        self.sent: dict[str, int] = {}
        self.heard: list[tuple[str, str]] = []
        self.last_refusals: dict[str, str] = {}
        self.peers: dict[str, Watch] = {
            name: Watch(0.15, seed + at) for at, name in enumerate(("north", "south", "lab", "bulk"))
        }
        self.peers["office"] = Office(0.15, seed + 9)

    def table(self, folder: Path) -> str:
        """The part of the configuration, with its files in the folder."""
        for name, text in FILES.items():
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(text)
        return table({name: peer.address for name, peer in self.peers.items()})

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for peer in self.peers.values():
                await stack.enter_async_context(peer.serving())
            yield

    async def send(self) -> None:
        """Returns when it is `over` and all that was sent is acknowledged."""
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=10)) as session:
            await asyncio.gather(*(self._flow(session, route) for route in FLOWS))

    def end(self) -> None:
        """Nothing new is sent, and no peer fails any more."""
        self.over = True
        for peer in self.peers.values():
            peer.failing = 0.0

    async def _flow(self, session: aiohttp.ClientSession, route: str) -> None:
        for number in itertools.count(1):
            if self.over:
                return
            bodies, wanted = FLOWS[route](number)
            await asyncio.gather(*(self._post(session, route, body) for body in bodies))
            self.wanted |= {(target, _canonical(value)) for target, value in wanted}
            self.sent[route] = number
            await pace(0.02)

    async def _post(self, session: aiohttp.ClientSession, route: str, body: Any) -> None:
        """A key makes one message of all attempts. A 502 tells of a message that is stored (R6).

        After three kills in its planning the same bytes are refused (M295), so the sender adds a blank."""
        url, text = f"http://127.0.0.1:{self.port}/{route}", json.dumps(body)
        while True:
            try:
                async with session.post(url, data=text, headers={"Content-Type": "application/json"}) as answer:
                    if answer.status == 200:
                        self.heard.append((body["id"], (await answer.json())["heard"]))
                    if answer.status < 300 or answer.status == 502:
                        return
                    refusal = self.last_refusals[route] = await answer.text()
                    if "M295" in refusal:
                        text += " "
            except aiohttp.ClientError, OSError, TimeoutError:
                pass
            await pace(0.05)

    def _bodies(self) -> Iterator[tuple[str, str, Any]]:
        """All that came: the delivery's id, its target and the message; of a batch each one. A job is asked for as often
        as it takes."""
        for peer in self.peers.values():
            for delivery, bodies in peer.bodies.items():
                target = target_of(delivery)
                for body in map(json.loads, bodies if target != "jobs" else ()):
                    yield from ((delivery, target, item) for item in (body if target == "lists" else [body]))

    def _arrived(self) -> dict[tuple[str, str], set[str]]:
        """The arrivals at each target, with their delivery ids.

        A part that was held after three crashes (R15) follows its whole as a message of its own. Such pieces count
        together.
        """
        arrived: dict[tuple[str, str], set[str]] = {}
        pieces: dict[str, dict[str, list[Any]]] = {}
        for delivery, target, body in self._bodies():
            whole = body[0]["id"].partition("-")[0] if isinstance(body, list) else ""
            if whole.startswith("w") and len(body) < PARTS:
                pieces.setdefault(whole, {})[delivery] = body
            else:
                arrived.setdefault((target, _canonical(body)), set()).add(delivery)
        for parts in pieces.values():
            lines = [line for part in parts.values() for line in part]
            arrived.setdefault(("south", _canonical(lines)), set()).add(min(parts))
        return arrived

    @property
    def lost(self) -> set[str]:
        return {" ".join(one) for one in self.wanted - self._arrived().keys()}

    @property
    def held(self) -> dict[str, int]:
        """How many messages wait for a person in the end, by their state."""
        return {state: self.sent.get(route, 0) // 3 for route, state in HELD}

    def astray(self, released: Collection[str]) -> list[str]:
        """Everything that came otherwise than it must: altered, misrouted, made twice, or out of its order. A message
        that was `released` from the quarantine makes its requests anew, each with the next number."""
        arrived = {
            place: {one.rpartition(".")[0] if is_request_of(one, released) else one for one in ids}
            for place, ids in self._arrived().items()
        }
        found = [f"unexpected at {target}: {output}" for target, output in arrived.keys() - self.wanted]
        found += [f"{output} came to {target} as {ids}" for (target, output), ids in arrived.items() if len(ids) > 1]
        found += [f"{asked} heard what was said to {heard}" for asked, heard in self.heard if asked != heard]
        for name, peer in self.peers.items():
            found += [f"{one} came to {name}" for one in peer.bodies if name not in peers_of(target_of(one))]
        both = self.peers["north"].bodies.keys() & self.peers["south"].bodies.keys()
        found += [f"both members took {one}" for one in both]
        return found + self._disorder()

    def _disorder(self) -> list[str]:
        """Numbered messages come by their numbers, and a slip goes one way."""
        queue = self.peers["lab"].bodies.items()
        moves = [json.loads(bodies[0])["id"] for one, bodies in queue if target_of(one) == "queue"]
        stops: dict[tuple[str, str], list[tuple[float, str]]] = {}
        for name in ("north", "south"):
            for one, bodies in self.peers[name].bodies.items():
                body = json.loads(bodies[0])
                if isinstance(body, dict) and "slip" in body:
                    stops.setdefault((body["id"], body["slip"]), []).append((self.peers[name].came[one], name))
        wrong = [slip for slip, came in stops.items() if slip[1].split(",") != [name for _, name in sorted(came)]]
        return [f"out of order: {one}" for one in (*wrong, *([] if moves == sorted(moves) else [moves]))]
