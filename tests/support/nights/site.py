"""A bus in its own process with its job, its database, a sender, an operator and a reader of the result."""

import asyncio
import re
import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

from support.bus_process import BusProcess
from support.nights.faults import FileFaults, ServerFaults
from support.nights.jobs import GENERATED, Account, Export, Job, List, Units, make_list
from support.servers.databases import PASSWORD, Server
from support.waiting import pace, until

HELD_KINDS = ("quarantine", "dead", "parked")
QUICK_RETRIES = """
[retry.quick]
transient = { first = "100ms", cap = "200ms" }
[secrets]
db = "env:DATABASE"
"""


class Site:
    """For a job that reads files and writes tables."""

    def __init__(self, folder: Path, job: Job, db: Server) -> None:
        self.job, self.db, self.folder = job, db, folder
        self.bus = BusProcess(folder, env={"DATABASE": PASSWORD})
        self.faults: FileFaults | ServerFaults = FileFaults(db.file) if db.file else ServerFaults(db.port)
        self.list, self._version = make_list(0, job.size), 0
        self._accounts: list[Account | None] = []
        self._states: list[Units] = [job.units([])]
        self._checked = 0
        """The index of the model's state at the last check."""

    def next_list(self) -> List:
        self._version += 1
        self.list = make_list(self._version, self.job.size)
        return self.list

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        self.db.run(self.job.tables.replace("GENERATED", GENERATED[self.db.kind]))
        (self.folder / "in").mkdir()
        async with AsyncExitStack() as stack:
            # SQLite's ODBC driver would create an empty database while an outage has moved the file away.
            no_creation = ";NoCreat=1" if self.db.file and self.db.url.startswith("odbc:") else ""
            login = f'sql = "{self.db.url}{no_creation}"'
            if isinstance(self.faults, ServerFaults):
                await stack.enter_async_context(self.faults.serving())
                login = login.replace(str(self.db.port), str(self.faults.port)) + '\npassword = "secret:db"'
            text = re.sub(r'sql = "sqlite:.*"', login, self.job.config())
            text = text.replace('file = "in",', 'file = "in", every = "50ms", settled = "50ms",')
            self.bus.table.write_text(text.replace("[defaults]", '[defaults]\nretry = "quick"') + QUICK_RETRIES)
            await stack.enter_async_context(self.bus.running())
            watcher = (await stack.enter_async_context(asyncio.TaskGroup())).create_task(self._watch())
            yield
            watcher.cancel()

    async def _watch(self) -> None:
        while True:
            await self.check_reader()
            await pace(0.2)

    async def read(self) -> list[str]:
        return await asyncio.to_thread(self._select)

    def _select(self) -> list[str]:
        if self.db.file is None:
            return self.db.run(self.job.query)
        with closing(sqlite3.connect(f"file:{self.db.file}?mode=rw", uri=True, timeout=60)) as db:
            return ["|".join(map(str, row)) for row in db.execute(self.job.query)]

    async def check_reader(self) -> None:
        """A reader sees each unit as it is in one of the states since the last check."""
        checked = self._checked
        try:
            seen = self.job.units(await self.read())
        except sqlite3.OperationalError as error:  # the file is away during an outage
            assert "unable to open" in str(error)
            return
        states = self._states[checked:]
        for unit in {*seen, *states[0]}:
            is_whole = any(state.get(unit) == seen.get(unit) for state in states)
            assert is_whole, f"a reader sees {len(seen.get(unit, ()))} lines of {unit}: {seen.get(unit, [])[:5]}"

    def _expect(self, sent: List) -> None:
        self._accounts.append(self.job.take(sent))
        self._states.append(self.job.units(self.job.lines()))

    async def put(self, *lists: List) -> None:
        """A single list has the same name each night."""
        for number, sent in enumerate(lists):
            self._expect(sent)
            (self.folder / "list.tmp").write_bytes(self.job.encode(sent))
            (self.folder / "list.tmp").rename(self.folder / "in" / f"list{number}.{self.job.suffix}")

    async def send(self, *lists: List) -> None:
        await self.put(*lists)
        await self.check()

    def _query_store(self, sql: str) -> list[Any]:
        with closing(sqlite3.connect(f"file:{self.folder}/var/esb.db?mode=ro", uri=True, timeout=60)) as db:
            return [value for (value,) in db.execute(sql)]

    def _is_idle(self) -> bool:
        busy = "SELECT 1 FROM message WHERE stage <> '' UNION SELECT 1 FROM delivery WHERE state = 'due'"
        return (
            not any(self.folder.glob("in/list*"))
            and len(self._files()) >= len(self._accounts)
            and not self._query_store(busy)
        )

    def _files(self) -> list[str]:
        return self._query_store("SELECT uid FROM message WHERE parent IS NULL ORDER BY id")

    async def _ask(self, path: str, action: dict[str, Any] | None = None) -> Any:
        status, response = await self.bus.ask(path, action)
        assert status == 200, response
        return response

    async def _settle(self) -> None:
        """Waits for the bus, and compares the accounts of the new files."""
        await until(self._is_idle, "the bus is idle", pause=0.1)
        files = self._files()
        assert len(files) == len(self._accounts)
        for uid, expected in [*zip(files, self._accounts, strict=True)][self._checked :]:
            message = await self._ask(f"/messages/{uid}")
            rows = {
                name: count
                for name, count in message.get("rows", {}).items()
                if count and name not in ("read_to_end", "deleted")
            }
            assert rows == {name: count for name, count in (expected or {}).items() if count}, message["reason"]
            assert expected is not None or message["state"] == "quarantined"

    async def check(self) -> None:
        await self._settle()
        assert self.job.units(await self.read()) == self._states[-1]
        self._checked = len(self._states) - 1
        assert await self.bus.balanced()

    async def reasons(self) -> list[str]:
        """The reasons for all that esb holds, each with the place of its row."""
        items = [item for kind in HELD_KINDS for item in (await self._ask(f"/held/{kind}/show"))["letters"]]
        return [f"{item['reason']} {item.get('rows', '')}" for item in items]

    async def clear_up(self) -> None:
        """A hasty operator releases all that is held, which must not bring old rows back, and discards the rest."""
        for action in ("release", "discard"):
            for kind in HELD_KINDS:
                if (await self._ask(f"/held/{kind}"))["groups"]:
                    await self._ask(f"/held/{kind}/{action}", {"all": True, "reason": "a later list has come"})
                    await self.check()
        assert await self.reasons() == []

    async def has_failed(self) -> bool:
        return bool(self._query_store("SELECT 1 FROM delivery WHERE state = 'due' AND attempts > 0"))

    @asynccontextmanager
    async def stopped_at(self, words: Sequence[str]) -> AsyncIterator[None]:
        """Sends the next list, and holds the bus at this moment of its work."""
        async with self.faults.holding(words) as reached:
            await self.put(self.next_list())
            await reached()
            await self.check_reader()
            yield


class ExportSite(Site):
    """For the job that reads a table and writes a file. It runs again and again, so a night is the next run."""

    def __init__(self, folder: Path, job: Job, db: Server) -> None:
        super().__init__(folder, job, db)
        self._file = folder / "out" / "stock.csv"
        self._states.append(job.units(["sku;quantity;price"]))
        if db.file:
            self.faults = FileFaults(db.file, self._has_file_open)

    def _has_file_open(self) -> bool:
        with suppress(FileNotFoundError):
            return any(link.readlink() == self.db.file for link in Path(f"/proc/{self.bus.process.pid}/fd").iterdir())
        return False

    async def read(self) -> list[str]:
        return self._file.read_text("windows-1252").splitlines() if self._file.exists() else []

    async def put(self, *lists: List) -> None:
        db = self.db
        if db.file and not db.file.exists():
            db = Server(db.kind, db.url, file=db.file.with_suffix(".away"))
        for sent in lists:
            self._expect(sent)
            await asyncio.to_thread(db.run, self.job.encode(sent).decode())

    async def _settle(self) -> None:
        async def is_exported() -> bool:
            return self.job.units(await self.read()) == self._states[-1] and not await self.has_failed()

        if self._accounts[-1] is None:
            await until(self.has_failed, "the export fails", pause=0.1)
        else:
            runs = len(self._files())
            await until(lambda: len(self._files()) > runs, "a further run", pause=0.1)
            await until(is_exported, "the file has the list", pause=0.1)
        assert [file.name for file in self._file.parent.glob("[!.]*")] == [self._file.name]

    async def _source_problems(self) -> list[str]:
        return [problem["reason"] for problem in (await self._ask("/status"))["problems"]]

    async def has_failed(self) -> bool:
        return bool(await self._source_problems())

    async def reasons(self) -> list[str]:
        return [*await super().reasons(), *await self._source_problems()]

    @asynccontextmanager
    async def stopped_at(self, words: Sequence[str]) -> AsyncIterator[None]:
        await self.put(self.next_list())
        async with self.faults.holding(words) as reached:
            await reached()
            await self.check_reader()
            yield


def site_of(folder: Path, job: Job, db: Server) -> Site:
    return (ExportSite if isinstance(job, Export) else Site)(folder, job, db)
