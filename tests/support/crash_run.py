"""The crash run and its checker: load from HTTP and files, failing targets, SIGKILL at random instants, and a count of
what was acknowledged against what arrived (a total queue: lost, unexpected, altered)."""

import asyncio
import json
import random
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp
from support.bus_process import BusProcess, Peer, typed
from support.crash_patterns import Patterns
from support.encryption import encrypting, is_converted
from support.marked_bus import marked
from support.ports import free_port
from support.waiting import Condition, delay_fault, pace, until

from esb.engine.store.outbox.rows import HELD_STATES
from esb.hooks import list_features

CONFIG = """
esb = 2
[bus]
name = "crash"
http = "127.0.0.1:{http}"
plugins = "adapters"
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ first = "50ms", factor = 2, cap = "400ms" }}
throttled = {{ cap = "200ms" }}
fault = {{ attempts = 3 }}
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
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json", bad = "reply 422" }}]
cases = [
  {{ name = "refused", when = 'body.kind == "refuse"', reply = "422 not served" }},
  {{ name = "rest", otherwise = true, to = ["one", "two"] }},
]
[route.keyed]
from = {{ http = "POST /keyed" }}
do = [{{ read = "json", bad = "reply 422" }}]
once = "{{body.id}}"
to = ["one", "two"]
[route.rows]
once_for = "12h"
from = {{ file = "drop", match = "*.csv", settled = "100ms", every = "50ms", done = "done", bad = "bad" }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["one"]
"""


@dataclass
class Tally:
    """The messages by what their senders know: acknowledged, refused, or sent again until the outcome is known."""

    acknowledged: set[str] = field(default_factory=set)
    refused: set[str] = field(default_factory=set)
    unknown: set[str] = field(default_factory=set)
    rows: set[str] = field(default_factory=set)
    released: set[str] = field(default_factory=set)
    kills: int = 0
    unbalanced: list[int] = field(default_factory=list)
    open: dict[str, int] = field(default_factory=dict)
    held: dict[str, int] = field(default_factory=dict)


@dataclass
class Verdict:
    """Lost and unexpected per target; duplicates are allowed, with the same id. `astray` is what steps and targets that
    keep, ask or choose something have made otherwise than they must."""

    lost: set[str]
    unexpected: set[str]
    twice_made: set[str]
    astray: list[str]
    tally: Tally


class CrashRun:
    """One run in one folder."""

    def __init__(
        self,
        folder: Path,
        *,
        kills: int,
        seed: int = 7,
        command: list[str] | None = None,
        patience: float = 300,
        fork: bool = True,
        keys: Mapping[int, Sequence[str]] = {},
    ) -> None:
        """`keys` has the keys of `[bus] encrypt` by the first start that gets them. With keys some bodies are large."""
        self.keys = keys
        self.folder = folder
        self.kills = kills
        self.random = random.Random(seed)
        self.port = free_port()
        self.peers = {"one": Peer(0.15, seed), "two": Peer(0.3, seed + 1)}
        self.patterns = Patterns(self.port, seed)
        self.running_bus = BusProcess(folder, command, fork=fork)
        self.tally = Tally()
        self._stop = False
        self.patience = patience
        (folder / "drop").mkdir()

    async def run(self, has_enough_load: Condition = lambda: True) -> Verdict:
        """Kills, counts, drains, and checks. The last kill waits for the condition, however slow the machine is."""
        one, two = self.peers["one"], self.peers["two"]
        config = CONFIG.format(http=self.port, one=one.address, two=two.address)
        self._config = config + self.patterns.table(self.folder)
        self.running_bus.table.write_text(self._config)
        async with one.serving(), two.serving(), self.patterns.serving():
            through = asyncio.ensure_future(self.patterns.send())
            senders = [asyncio.ensure_future(self._send(number)) for number in range(8)]
            senders.append(asyncio.ensure_future(self._drop()))
            try:
                await self._kill_again_and_again(has_enough_load)
            finally:
                self._stop = True
                await asyncio.gather(*senders)
            async with self.running_bus.running():
                one.failing = two.failing = 0.0
                self.patterns.end()
                await asyncio.wait([through], timeout=300)
                assert through.done(), f"a sender gets no acknowledgement: {self.patterns.last_refusals}"
                await through
                await self._drained()
                await self._ended()
                if self.keys and "encryption" in list_features():  # the engine alone keeps the earlier keys
                    await until(lambda: is_converted(self.folder / "var"), seconds=self.patience)
        return self._verdict()

    async def _kill_again_and_again(self, has_enough_load: Condition) -> None:
        """A slow machine has more time a life: else what came first is under way at each death, and set aside (R15)."""
        for number in range(self.kills):
            if number in self.keys:
                self.running_bus.table.write_text(encrypting(self._config, self.folder, *self.keys[number]))
            begun = time.monotonic()
            self.running_bus.start()
            await self.running_bus.ready()
            slow = max(1.0, (time.monotonic() - begun) / 2)
            if not await self.running_bus.balanced():
                self.tally.unbalanced.append(number)
            if number == self.kills - 1:
                await until(has_enough_load)
            await delay_fault(slow * self.random.uniform(0.05, 0.5))
            self.running_bus.kill()
            self.tally.kills += 1

    async def _send(self, sender: int) -> None:
        """Posts one message after the other; what has a key is sent again until its fate is known."""
        count = 0
        timeout = aiohttp.ClientTimeout(total=10)
        async with aiohttp.ClientSession(timeout=timeout) as session:
            while not self._stop:
                count += 1
                name = f"s{sender}-{count}"
                route, kind = ("keyed", "") if count % 2 else ("orders", "refuse" if count % 10 == 0 else "")
                pad = "x" * (70_000 if self.keys and count % 50 == 7 else self.random.randint(0, 300))
                body = json.dumps({"id": name, "kind": kind, "who": marked("sender"), "pad": pad}).encode()
                await self._until_known(session, route, name, body)
                await pace(self.random.uniform(0, 0.04))

    async def _until_known(self, session: aiohttp.ClientSession, route: str, name: str, body: bytes) -> None:
        while True:
            status = await self._post(session, route, body)
            if status is not None and status < 300:
                self.tally.acknowledged.add(name)
                return
            if status is not None and 400 <= status < 500:
                self.tally.refused.add(name)
                return
            if route != "keyed" or self._stop:
                self.tally.unknown.add(name)
                await pace(0.1)
                return
            await pace(0.1)

    async def _post(self, session: aiohttp.ClientSession, route: str, body: bytes) -> int | None:
        try:
            async with session.post(f"http://127.0.0.1:{self.port}/{route}", data=body) as answer:
                await answer.read()
                return answer.status
        except aiohttp.ClientError, OSError, TimeoutError:
            return None

    async def _drop(self) -> None:
        """Drops a file of rows now and then: whole, by rename. On a slow machine no more than a bus can work off."""
        count = 0
        while not self._stop:
            if len([*self.folder.glob("drop/*.csv")]) >= 2:
                await pace(0.1)
                continue
            count += 1
            names = [f"f{count}-{row}" for row in range(self.random.randint(1, 400))]
            part = self.folder / "drop" / f".{count}.part"
            part.write_text("id,n\n" + "".join(f"{name},{len(name)}\n" for name in names))
            part.rename(self.folder / "drop" / f"{count:05}.csv")
            self.tally.rows.update(names)
            await pace(self.random.uniform(0.05, 0.3))

    async def _drained(self) -> None:
        """Until nothing waits and no file lies in the folder. What was under way at three deaths waits for a person, who
        lets it go on (R15). The patience begins again with each progress: after a long run one order key has thousands
        of deliveries, and they go one by one."""
        deadline, fewest = time.monotonic() + self.patience, None
        while time.monotonic() < deadline:
            _, status = await self.running_bus.ask("/status")
            waiting = sum(target["waiting"] for target in status["targets"])
            if fewest is None or waiting < fewest:
                deadline, fewest = time.monotonic() + self.patience, waiting
            files = [*self.folder.glob("drop/*.csv"), *self.folder.glob("drop/work/*")]
            if waiting == 0 and not files and not self._missing():
                return
            for box in ("parked", "quarantine"):
                if (await self.running_bus.ask(f"/held/{box}?limit=1"))[1]["groups"]:
                    await typed(self.folder, "held", "release", "--kind", box, "--all")
            await asyncio.sleep(1)

    async def _ended(self) -> None:
        """Until every message and every delivery has its end, or the time is over: notes what is open then, and what no
        person could let go on."""
        deadline = time.monotonic() + min(self.patience, 60)
        while True:
            _, account = await self.running_bus.ask("/account")
            assert account["balanced"], "the accounting does not balance at the end"
            self.tally.open = {item["name"]: item["left"] for item in account["books"] if item["left"]}
            if not self.tally.open or time.monotonic() > deadline:
                break
            await asyncio.sleep(0.1)
        _, journal = await self.running_bus.ask("/actions?what=release&limit=10000")
        self.tally.released = {item["object"].removeprefix("message ") for item in journal["actions"]}
        ends = [item["entries"] for item in account["books"] if item["book"] == "messages"]
        self.tally.held = {state: sum(entries.get(state, 0) for entries in ends) for state in HELD_STATES}

    def _arrived(self, peer: str) -> dict[str, set[str]]:
        """Message names that arrived, each with the delivery ids it came under."""
        arrived: dict[str, set[str]] = {}
        for delivery, bodies in self.peers[peer].bodies.items():
            for body in bodies:
                arrived.setdefault(json.loads(body)["id"], set()).add(delivery)
        return arrived

    def _missing(self) -> set[str]:
        one, two = self._arrived("one"), self._arrived("two")
        missing = (self.tally.acknowledged - two.keys()) | ((self.tally.acknowledged | self.tally.rows) - one.keys())
        return missing | self.patterns.lost

    def _verdict(self) -> Verdict:
        one, two = self._arrived("one"), self._arrived("two")
        arrived = {**one, **two}
        keyed = {name for name in self.tally.acknowledged if int(name.split("-")[1]) % 2}
        made = self.tally.rows | keyed
        return Verdict(
            lost=self._missing(),
            unexpected=self.tally.refused & arrived.keys(),
            twice_made={name for name in made if len(one.get(name, ())) > 1 or len(two.get(name, ())) > 1},
            astray=self.patterns.astray(self.tally.released),
            tally=self.tally,
        )
