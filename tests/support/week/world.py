"""The bus of a week with all that is around it: its folder, its senders, the other systems and the admin API."""

import hashlib
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, Self

from support.store_invariants import find_broken_rules
from support.week.judge import Judge, Row, Write, find_ids
from support.week.kinds import Settings, Source, Target, config_text, list_names
from support.week.systems import PLACES

from esb.admin.changes.applying import begin
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.store.config_history import requested_plan
from esb.cli.start_selection import select_config
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.config.locations import save_last_good
from esb.features.tables.changes import restore_stored
from esb.testing.harness import open_config_harness, write_config


class Item(NamedTuple):
    """A held item as the operator sees it. `row` is the id of its row, and `body` what a release would send."""

    row: str
    kind: str
    is_message: bool
    body: str
    reason: str
    id: str

    @property
    def is_list(self) -> bool:
        return self.body.startswith('{"esb list"')

    @property
    def joined_rows(self) -> list[str]:
        """The ids in a delivery of several rows."""
        return find_ids(self.body) if self.body.startswith("[") else []


class World:
    more_config = ""
    more_targets: tuple[str, ...] = ()
    """Further routes with their real targets. With them the sources run."""

    def __init__(self, folder: Path, source: Source, target: Target, seed: int) -> None:
        self.folder, self.source, self.target = folder, source, target
        self.random, self.clock = Random(seed), VirtualClock()
        self.system, self.judge = target.system(folder), Judge(target.steps, target.overwrites, target.lists)
        self.settings = Settings(parks_unknown=self.random.random() < 0.5)
        self.sent: list[Sequence[Row]] = []
        """The rows of each message, in the order of sending."""
        self.accepted: dict[str, str] = {}
        """The id of the message of each file."""
        self.returned: set[str] = set()
        """The rows that have come back in a file of bad rows."""
        self.log: list[str] = []
        self._running = AsyncExitStack()
        write_config(
            folder,
            config_text(source, target, self.settings) + self.more_config,
            {"lookups/plants.csv": "code,plant\nB,Bonn\n"},
        )

    async def start(self) -> None:
        """Starts as `esb run` does."""
        restore_stored(self.folder / "var")
        config, registry, _ = select_config(self.folder / "routes.toml", False)
        doubles = {name: double for first, double in self.system.doubles.items() for name in list_names(first)}
        places = tuple(name for first in PLACES for name in list_names(first))
        self.harness = await self._running.enter_async_context(
            open_config_harness(
                config,
                registry,
                self.folder,
                clock=self.clock,
                real=(() if doubles else places) + self.more_targets,
                doubles=doubles,
                sources=bool(self.more_config),
            )
        )
        await begin(self.harness.bus)
        save_last_good(self.harness.bus.config)
        self._control = create_control_bus(self.harness.bus)

    async def stop(self) -> None:
        await self._running.aclose()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Self]:
        """A failure in the block prints the actions so far."""
        try:
            await self.start()
            yield self
        except Exception as error:
            error.add_note("\n".join(self.log))
            raise
        finally:
            await self.stop()

    async def settled(self) -> None:
        await self.harness.settled()

    async def is_done(self) -> bool:
        """Whether all deliveries end without an operator."""
        return await self.harness.run_until_done(600)

    async def wait(self, seconds: float) -> None:
        """One jump of the clock. `advance` would stop at each of the hundreds of retries in an outage."""
        await self.harness.settled()
        self.clock.advance(seconds)
        await self.harness.settled()

    async def send(self, rows: Sequence[Row], age_s: float = 0) -> None:
        self.log.append(f"  send {'; '.join(' '.join(row) for row in rows)}")
        self.sent.append(rows)
        self.judge.add(rows)
        self.judge.deleting_lists.targets[rows[0].id] = self.settings.to
        await self.hand_over(len(self.sent) - 1, age_s)

    async def hand_over(self, number: int, age_s: float = 0) -> None:
        name = f"{number}.txt"
        self.accepted[name] = await self.put_file(name, self.source.encode(self.sent[number]), age_s, name)

    async def put_file(self, name: str, body: bytes, age_s: float = 0, source_id: str | None = None) -> str:
        about = {"name": name, "path": f"in/{name}", "size": len(body), "sha256": hashlib.sha256(body).hexdigest()}
        about["mtime"] = datetime.fromtimestamp(self.clock.now() - age_s, UTC)
        return (await self.harness.send(self.settings.name("rows"), body, about=about, source_id=source_id)).id

    async def call(self, method: str, path: str, request: dict[str, Any]) -> Any:
        return await find_endpoint(method, path).run(self._control, request)

    def _with_present_names(self, request: dict[str, Any]) -> dict[str, Any]:
        """Actions know the first names of routes and targets. The operator types the present ones."""
        return request | {key: self.settings.name(request[key]) for key in ("route", "target") if key in request}

    async def get(self, path: str, **request: Any) -> Any:
        return await self.call("GET", path, self._with_present_names(request))

    async def post(self, path: str, **request: Any) -> Any:
        self.log.append(f"  POST {path} {request}")
        response = await self.call("POST", path, {"reason": "repair", **self._with_present_names(request)})
        self.log.append(f"    {response!s:.400}")
        await self.settled()
        return response

    async def run_replay(self, path: str, **request: Any) -> None:
        name = f"replay-{len(self.log)}"
        started = await self.post(path, name=name, wait="1s", **request)
        if not started["selected"]:
            return
        while (await self.get("/replays/{name}", name=name))["phase"] == "running":
            await self.wait(1)
        self.log.append(f"    {await self.get('/replays/{name}', name=name)}")

    def write(self, settings: Settings) -> None:
        self.log.append(f"  {settings}")
        self.settings = settings
        (self.folder / "routes.toml").write_text(config_text(self.source, self.target, settings) + self.more_config)

    async def apply(self, settings: Settings) -> None:
        self.write(settings)
        bus = self.harness.bus
        plan = requested_plan(bus.config, load(bus.config.file, bus.registry), {})
        await self.post("/apply", plan=plan.hash)

    async def held(self) -> list[Item]:
        """In the order of their rows, because ids differ from run to run."""
        items = []
        for kind in ("dead", "parked", "quarantine"):
            for found in (await self.get("/held/{kind}/show", kind=kind, limit=1000))["letters"]:
                is_message = not found["target"]
                body = (found["edited"] or (None if is_message else found["failing"]) or found["original"])["text"]
                ids = find_ids(body) or find_ids(found["original"]["text"])  # a list has only the keys of held rows
                items.append(Item(ids[0], kind, is_message, body, found["reason"], found["id"]))
        if self.target.lists == "equal":
            files = {self.judge.name_file(item.row) for item in items if item.is_list}
            self.judge.deleting_lists.note_held(files, len(self.system.writes()))
        return sorted(items)

    def excuse(self, writes: Sequence[Write], rule: str) -> None:
        """Lets these writes repeat by this rule, unless their target can recognise a repeat."""
        if not self.target.knows_repeats:
            self.judge.allow_repeat([write for write in writes if write.target in PLACES], rule)

    async def check(self) -> None:
        await self.harness.settled()
        assert await self.harness.bus.store.read(find_broken_rules) == []
        self.judge.check(writes := self.system.writes())
        self.judge.check_tables(self.system.tables(), writes)

    @asynccontextmanager
    async def killed(self, commits: int) -> AsyncIterator[None]:
        """Kills the bus just before the next commit after so many, or at the end of the block, and starts it again.

        A bus in this process cannot be killed. So it runs on, and then all is put back as it was at that moment: the
        database of the commit before, and the other files and the systems as they had become since."""
        events, written, sent = self.harness.bus.store.events, len(self.system.writes()), len(self.sent)
        on_counted, databases, moments = events.on_counted, [self._read_files(_is_store)], []

        def note_commit(entries: Any) -> None:
            if len(databases) <= commits:
                databases.append(self._read_files(_is_store))
            elif not moments:
                moments.append((self._read_files(lambda file: not _is_store(file)), [*self.system.memory]))
            on_counted(entries)

        events.on_counted = note_commit
        yield
        await self.harness.settled()
        files, memory = moments[0] if moments else (self._read_files(lambda file: not _is_store(file)), None)
        files |= databases[-1]
        await self.stop()
        self._restore(files)
        self.system.memory = self.system.memory if memory is None else memory
        self.log.append(f"  killed after {len(databases) - 1} commits")
        self.excuse(self.system.writes()[written:], "R13: its outcome was not on disk at a kill")
        await self.start()
        for number in range(sent, len(self.sent)):  # R2: a source repeats what it could not acknowledge
            await self.hand_over(number)

    def _list_files(self) -> list[Path]:
        return [file for file in self.folder.rglob("*") if file.is_file() and file.name != "reserve"]

    def _read_files(self, is_wanted: Callable[[Path], bool]) -> dict[Path, bytes]:
        """Reads until two readings agree, because the threads of targets go on writing."""
        last = None
        while True:
            try:
                files = {file: file.read_bytes() for file in self._list_files() if is_wanted(file)}
            except FileNotFoundError:
                continue
            if files == last:
                return files
            last = files

    def _restore(self, files: dict[Path, bytes]) -> None:
        """Writes in place: a store with other inodes would count as a restored backup."""
        for file in {*self._list_files()} - files.keys():
            file.unlink()
        for file, content in files.items():
            is_same = file.is_file() and file.read_bytes() == content  # a table that is written counts as deployed
            if not (is_same or file.name.endswith("-shm")):
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content)


def _is_store(file: Path) -> bool:
    return file.name in ("esb.db", "esb.db-wal")
