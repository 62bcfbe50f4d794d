"""The crash run of two nodes on RabbitMQ: acknowledged messages are counted at the targets."""

import asyncio
import json
import random
import signal
import sqlite3
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from importlib.resources import files
from pathlib import Path

import aiohttp
from support.bus_process import ESB, BusProcess, Peer, typed
from support.encryption import encrypting
from support.fault_proxy import Proxy
from support.ports import free_port
from support.servers.rabbit import Rabbit
from support.waiting import delay_fault, pace, prolong_fault, until

CONFIG = """
esb = 2
[bus]
name = "{group}"
http = "127.0.0.1:{http}"
drain = "2s"
{homes}
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ first = "50ms", factor = 2, cap = "400ms" }}
throttled = {{ cap = "200ms" }}
[target.one]
http = "POST {one}/in"
id_header = "Idempotency-Key"
timeout = "3s"
concurrency = 16
[target.two]
http = "POST {two}/in"
id_header = "Idempotency-Key"
timeout = "3s"
concurrency = 16
order_by = "{{body.key}}"
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json", bad = "reply 422" }}]
to = ["one", "two"]
"""

SALES = """
[target.ledger]
http = "POST {ledger}/in"
id_header = "Idempotency-Key"
timeout = "3s"
[route.sales]
from = {{ till = "{file}", every = "100ms" }}
to = ["ledger"]
"""
"""A route whose source is the scaffold of `esb plugin new`. All nodes see its file."""

PAUSE = 0.02
"""Seconds between two messages of a sender: what a broker that is away leaves waiting must drain in time."""

VALUES_PER_KEY = 4
HEARTBEAT_S = 2
"""Behind a proxy, so that a node and the broker soon notice a cut."""

Event = Callable[["ClusterRun"], Awaitable[None]]


@dataclass
class ClusterRun:
    """One run in one folder: `names` are its nodes. After `enough` acknowledged messages the senders slow down, so that
    a slow machine does not get more to drain. A node in `proxies` reaches the broker through that proxy."""

    folder: Path
    url: str
    names: Sequence[str] = ("a", "b")
    seed: int = 7
    pause: float = PAUSE
    enough: int = 10_000
    program: Sequence[str] = (*ESB, "run")
    is_encrypted: bool = False
    has_homes: bool = False
    has_plugin: bool = False
    proxies: Mapping[str, Proxy] = field(default_factory=dict)
    acknowledged: dict[str, float] = field(default_factory=dict)
    unbalanced: list[str] = field(default_factory=list)
    events: int = 0
    set_aside: int = 0

    def __post_init__(self) -> None:
        self.random = random.Random(self.seed)
        self.peers = {"one": Peer(0.1, self.seed), "two": Peer(0.1, self.seed + 1)}
        self.ledger = Peer(0.0, self.seed)
        self.sales: list[bytes] = []
        self.ports = {name: free_port() for name in self.names}
        self.buses: dict[str, BusProcess] = {}
        self.down: set[str] = set()
        self.overtaken: list[bytes] = []
        """The messages that a home has quarantined, because it accepted their keys too while it was cut off."""
        self.released = 0
        self._stop = False
        group = f"crash{self.random.randrange(1 << 30)}"
        for name in self.names:
            place = self.folder / name
            place.mkdir(parents=True)
            one, two = (self.peers[peer].address for peer in ("one", "two"))
            homes = "homes = true" if self.has_homes else "homes = false"
            text = CONFIG.format(group=group, homes=homes, http=self.ports[name], one=one, two=two)
            if self.has_plugin:
                text = text.replace("[bus]", '[bus]\nplugins = "adapters"')
                text += SALES.format(ledger=self.ledger.address, file=self.folder / "sales.log")
                _write_plugin(place / "adapters")
            (place / "routes.toml").write_text(encrypting(text, place) if self.is_encrypted else text)
            url = f"{self.proxies[name].url}?heartbeat={HEARTBEAT_S}" if name in self.proxies else self.url
            command = [*self.program, "-f", str(place / "routes.toml"), "--broker", url]
            self.buses[name] = BusProcess(place, command, env={"ESB_NODE": name})

    async def run(self, events: Sequence[Event], patience: float = 300) -> None:
        """Load, one event after the other, then a drain; `lost` and `disorder` tell how it went."""
        async with self.peers["one"].serving(), self.peers["two"].serving(), self.ledger.serving():
            try:
                for running_bus in self.buses.values():
                    running_bus.start()
                for name, running_bus in self.buses.items():
                    await running_bus.ready(self.ports[name])
                # RabbitMQ 3.10 loses the use of a queue that was declared less than a second before a SIGKILL.
                await delay_fault(1.5)
                senders = [asyncio.ensure_future(self._send(number)) for number in range(8)]
                senders.append(asyncio.ensure_future(self._sell()))
                try:
                    for event in events:
                        await delay_fault(self.random.uniform(0.2, 0.7))
                        await event(self)
                        self.events += 1
                finally:
                    self._stop = True
                    await asyncio.gather(*senders)
                for peer in self.peers.values():
                    peer.failing = 0.0
                await self._drained(patience)
                for name, running_bus in self.buses.items():
                    if not await running_bus.balanced():
                        self.unbalanced.append(name)
            finally:
                for running_bus in self.buses.values():
                    if running_bus.process is not None and running_bus.process.poll() is None:
                        running_bus.kill()

    async def kill(self, *names: str) -> None:
        """SIGKILL; a start and the books after it."""
        self.down |= set(names)
        for name in names:
            self.buses[name].kill()
        await prolong_fault(self.random.uniform(0.0, 0.4))
        for name in names:
            self.buses[name].start()
        for name in names:
            await self.buses[name].ready(self.ports[name])
            if not await self.buses[name].balanced():
                self.unbalanced.append(name)
        self.down -= set(names)

    async def lacks_broker(self, name: str) -> bool:
        _, listed = await self.buses[name].ask("/nodes")
        return any(node["state"] == "unknown" for node in listed["nodes"])

    async def wait_for_broker(self) -> None:
        """Returns when all nodes are connected, and messages flow again."""

        async def are_connected() -> bool:
            return not any([await self.lacks_broker(name) for name in self.names])

        await until(are_connected, pause=0.2)
        await self.acknowledging(len(self.acknowledged) + 40)

    async def acknowledging(self, count: int) -> None:
        """Returns when so many messages are acknowledged."""
        await until(lambda: len(self.acknowledged) >= count, seconds=600)

    async def count_held(self) -> int:
        _, held = await self.buses[self.names[0]].ask("/held/quarantine")
        return sum(group["count"] for group in held["groups"])

    async def _sell(self) -> None:
        """Appends lines to the file of the plugin's source."""
        while self.has_plugin and not self._stop:
            self.sales.append(b"sale %d" % len(self.sales))
            with (self.folder / "sales.log").open("ab") as file:
                file.write(self.sales[-1] + b"\n")
            await pace(0.2)

    async def _send(self, sender: int) -> None:
        """One message after the other, each to one of the nodes; what is not acknowledged is not counted."""
        count = 0
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session:
            while not self._stop:
                count += 1
                name = f"s{sender}-{count}"
                place, key = self._choose_node_and_key(sender, count)
                body = json.dumps({"id": name, "key": key, "n": count, "pad": "x" * 100}).encode()
                if await self._post(session, place, body):
                    self.acknowledged[name] = time.monotonic()
                    await pace(self.pause * (1 if len(self.acknowledged) < self.enough else 15))
                else:
                    await pace(0.1)

    def _choose_node_and_key(self, sender: int, count: int) -> tuple[str, str]:
        """With homes, the values of a key go to the nodes in turn. Each key gets only a few, so that no later value hides
        a wrong one. Without homes, the order holds only for the messages of one node."""
        if self.has_homes:
            return self.names[(sender + count) % len(self.names)], f"s{sender}.{count // VALUES_PER_KEY}"
        return self.names[sender % len(self.names)], f"s{sender}.{count % 13}"

    async def _post(self, session: aiohttp.ClientSession, place: str, body: bytes) -> bool:
        try:
            async with session.post(f"http://127.0.0.1:{self.ports[place]}/orders", data=body) as answer:
                await answer.read()
                return answer.status < 300
        except aiohttp.ClientError, OSError, TimeoutError:
            return False

    async def _drained(self, patience: float) -> None:
        """Returns when all has arrived, or when nothing has moved for `patience` seconds; then it prints why."""
        deadline, before = 0.0, None
        while True:
            # The books first: looking through all bodies takes the time that the targets need to answer.
            left = await self._left()
            if not left and not self.lost() and set(self.sales) <= set(self.ledger.arrivals):
                return
            if (progress := (left, len(self.overtaken))) != before:  # the books do not count held messages as left
                deadline, before = time.monotonic() + patience, progress
            elif time.monotonic() > deadline:
                break
            await self._let_go_on()
            await self._decide_overtaken()
            await asyncio.sleep(0.5)
        for name, running_bus in self.buses.items():
            print(
                name,
                (await running_bus.ask("/status"))[1]["targets"],
                _waiting(running_bus.folder),
                running_bus.tail(),
                sep="\n",
            )

    async def _let_go_on(self) -> None:
        """Releases the deliveries that were parked after three crashes (R15)."""
        for running_bus in self.buses.values():
            _, status = await running_bus.ask("/status")
            parked = sum(target["parked"] for target in status["targets"])
            if parked:
                self.set_aside += parked
                await typed(running_bus.folder, "held", "release", "--kind", "parked", "--all")

    async def _decide_overtaken(self) -> None:
        """Acts as the operator when all else has arrived: releases the values that are newer than the target's."""
        bus = self.buses[self.names[0]]
        if not self.has_homes or any(_waiting(each.folder) for each in self.buses.values()):
            return
        held = (await bus.ask("/held/quarantine?limit=200"))[1]["messages"]
        assert all(item["reason"].startswith("order unknown") for item in held), held
        folder = self.folder / f"overtaken-{len(self.overtaken)}"
        folder.mkdir(exist_ok=True)
        await self._type_held(["export", "-o", str(folder)], [item["id"] for item in held])
        bodies = {item["id"]: next(folder.glob(f"{item['id']}*")).read_bytes() for item in held}
        newest = {body["key"]: (body["n"], "") for body in map(json.loads, self.peers["two"].arrivals)}
        for uid, body in zip(bodies, map(json.loads, bodies.values()), strict=True):
            newest[body["key"]] = max(newest.get(body["key"], (0, "")), (body["n"], uid))
        newer = [uid for _, uid in newest.values() if uid]
        await self._type_held(["release"], newer)
        await self._type_held(["discard", "--reason", "outdated"], list(bodies.keys() - newer))
        self.overtaken += bodies.values()
        self.released += len(newer)

    async def _type_held(self, words: Sequence[str], ids: Sequence[str]) -> None:
        if ids:
            code, output = await typed(self.buses[self.names[0]].folder, "held", *words, *ids)
            assert code == 0, output

    async def _left(self) -> int:
        left = 0
        for running_bus in self.buses.values():
            _, account = await running_bus.ask("/account")
            left += sum(book["left"] for book in account["books"])
        return left

    def lost(self) -> set[str]:
        """Acknowledged, and neither at both targets nor overtaken."""
        found = [{json.loads(body)["id"] for bodies in peer.bodies.values() for body in bodies} for peer in
                 self.peers.values()]  # fmt: skip
        expected = self.acknowledged.keys() - {json.loads(body)["id"] for body in self.overtaken}
        return {name for name in expected if not all(name in arrived for arrived in found)}

    def disorder(self) -> dict[str, list[int]]:
        """Keys whose messages first arrived at the ordered target in another order than they were acknowledged, with that
        order. What was not acknowledged has none: it may be accepted after the next one was sent."""
        first: dict[str, dict[int, None]] = {}
        for bodies in self.peers["two"].bodies.values():
            body = json.loads(bodies[0])
            if body["id"] in self.acknowledged:
                first.setdefault(body["key"], {}).setdefault(body["n"])
        return {key: list(numbers) for key, numbers in first.items() if list(numbers) != sorted(numbers)}

    def outdated(self) -> dict[str, list[int]]:
        """Keys that end with an older value than an acknowledged one, with all their arrivals at the ordered target."""
        arrivals: dict[str, list[int]] = {}
        newest: dict[str, int] = {}
        for body in map(json.loads, self.peers["two"].arrivals):
            arrivals.setdefault(body["key"], []).append(body["n"])
        for body in map(json.loads, [*self.peers["two"].arrivals, *self.overtaken]):
            if body["id"] in self.acknowledged:
                newest[body["key"]] = max(body["n"], newest.get(body["key"], 0))
        return {key: arrivals.get(key, []) for key, number in newest.items() if arrivals.get(key, [0])[-1] < number}

    def judge(self, least: int) -> None:
        """Nothing is lost, nothing out of order, the accounting balances."""
        assert self.lost() == set(), f"{len(self.lost())} of {len(self.acknowledged)} acknowledged are lost"
        assert self.disorder() == {}, self.disorder()
        assert self.set_aside <= 2 * self.events, "a death sets aside one delivery a target at most"
        assert self.unbalanced == []
        booked = [bodies[0] for bodies in self.ledger.bodies.values()]
        assert sorted(booked) == sorted(self.sales), "a target that ignores a repeated ID has each sale once"
        assert len(self.acknowledged) >= least, len(self.acknowledged)


def _write_plugin(folder: Path) -> None:
    template = files("esb.cli").joinpath("plugin_templates/source.txt").read_text()
    folder.mkdir()
    (folder / "till.py").write_text(template.replace("NAME", "till").replace("CLASS", "Till"))


def _waiting(folder: Path) -> list[tuple]:
    """Target, state, queue, whether they wait for their turn, and number of the deliveries that have not ended."""
    with closing(sqlite3.connect(f"file:{folder}/var/esb.db?mode=ro", uri=True)) as db:
        return db.execute(
            "SELECT target, state, holder, due IS NULL, count(*) FROM delivery WHERE ended_at IS NULL GROUP BY 1, 2, 3, 4"
        ).fetchall()


def killing(*names: str) -> Event:
    async def event(run: ClusterRun) -> None:
        await run.kill(*names)

    return event


def cutting_off(name: str, seconds: float) -> Event:
    """The network between a node and the broker drops everything. Senders and targets still reach the node. The
    seconds begin when the node has noticed it."""

    async def event(run: ClusterRun) -> None:
        proxy = run.proxies[name]
        await run.wait_for_broker()
        proxy.black_hole = True
        proxy.refuse(True)
        await until(lambda: run.lacks_broker(name), pause=0.2)
        await prolong_fault(seconds)
        proxy.cut()
        proxy.black_hole = False
        proxy.refuse(False)
        await run.wait_for_broker()

    return event


def freezing(seconds: float, *, is_home: bool = True) -> Event:
    """The home or the other node stands still, as a paused machine does. Both reach the broker, so nothing is held."""

    async def event(run: ClusterRun) -> None:
        await run.wait_for_broker()
        _, listed = await run.buses[run.names[0]].ask("/nodes")
        home = next(item["node"] for item in listed["homes"] if "orders" in item["routes"])
        name = home if is_home else next(name for name in run.names if name != home)
        process = run.buses[name].process
        assert process is not None
        held_before = await run.count_held()
        process.send_signal(signal.SIGSTOP)
        await prolong_fault(seconds)
        process.send_signal(signal.SIGCONT)
        await run.wait_for_broker()
        assert await run.count_held() == held_before

    return event


def broker_dies(node: Rabbit, *, by: str, meanwhile: Event | None = None) -> Event:
    async def event(run: ClusterRun) -> None:
        await asyncio.to_thread(node.kill if by == "kill" else node.stop)
        await prolong_fault(run.random.uniform(0.1, 1.0))
        await asyncio.gather(asyncio.to_thread(node.start), *([] if meanwhile is None else [meanwhile(run)]))
        await delay_fault(2)

    return event
