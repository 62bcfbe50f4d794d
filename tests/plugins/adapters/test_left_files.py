"""Each source that leaves its files reads each of them once, however its folder is written, and reads a file that is
put back."""

import json
import os
import shutil
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.remote_files.source import RemoteSource
from support.bus_process import BusProcess
from support.file_bus import file_bus
from support.plugin_context import FakeServices, make_context
from support.releases import unpack_source
from support.remote_folders import COMPONENTS, login_for, services_for
from support.servers.file_server import FileServer, server_folder
from support.servers.moto import AwsServer
from support.servers.samba import running_samba
from support.servers.sshd import running_sshd
from support.servers.vsftpd import running_vsftpd
from support.small_configs import HEAD
from support.waiting import until, until_called

from esb.config.loader import load
from esb.engine.bus import Bus
from esb.engine.store.sqlite.locations import find_stores
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow

RELEASE_0_9 = "7b298d48"
KINDS = [name for (kind, name), item in COMPONENTS.items() if kind == "source" and item.real_location]
SERVER_MARKS = {"file": (), "ftp": "vsftpd", "s3": "moto", "sftp": "sshd", "smb": "samba"}
TIMES = {"A": 1_700_000_000, "B": 1_700_086_400, "C": 1_700_172_800}
"""The time of each content. All contents have one size."""


class Share:
    """The folders `in` and `other` on a file server or on this machine, and a bus that reads one of them."""

    def __init__(self, kind: str, server: Any, project: Path) -> None:
        self.kind = kind
        self.server = server
        self.project = project

    async def prepare(self) -> None:
        self.top = self.server.folder()
        (self.top / "link").symlink_to("in")

    async def put(self, path: str, content: str) -> None:
        part = self.top / "part"
        self.server.put(part, content.encode())
        os.utime(part, (TIMES[content], TIMES[content]))
        self.server.folder(str((self.top / path).parent))
        part.rename(self.top / path)

    async def put_back(self, path: str, content: str) -> None:
        await self.put(path, content)

    def address(self, folder: str) -> str:
        path = f"{self.top}/{folder}"
        return path if self.kind == "file" else self.server.url(path)

    def spellings(self) -> list[str]:
        """Ways to write `in`. The first one cannot be derived from the others, where the protocol has such a way."""
        if self.kind == "smb":
            return [self.address(folder) for folder in ("IN", "in", "/./In/")]
        found = [self.address(folder) for folder in ("link", "in", "/./in/")]
        if self.kind == "file":
            return [*found, "./" + os.path.relpath(self.top / "in", self.project)]
        return [*found, self.server.url(f"/~/{self.top.name}/in")]

    def access(self) -> tuple[str, str]:
        """The section `[secrets]`, and the options for the login."""
        if self.kind == "file":
            return "", ""
        (self.project / "login").write_text(services_for(self.server).secrets["login"])
        (self.project / "login").chmod(0o600)
        options = "".join(f", {name} = {json.dumps(value)}" for name, value in login_for(self.server).items())
        return '[secrets]\nlogin = "file:login"', options

    def write_config(self, address: str) -> str:
        secrets, login = self.access()
        source = f'{self.kind} = "{address}", after = "leave", recursive = true, settled = "0s", every = "50ms"{login}'
        text = f'{HEAD}\n{secrets}\n[target.out]\nfile = "out"\n[route.files]\nfrom = {{ {source} }}\nto = ["out"]\n'
        (self.project / "routes.toml").write_text(text)
        return text

    @asynccontextmanager
    async def reading(self, address: str) -> AsyncIterator[Bus]:
        async with file_bus(self.project, self.write_config(address)) as bus:
            yield bus

    @asynccontextmanager
    async def reading_with_0_9(self, source: Path, address: str) -> AsyncIterator[None]:
        """The process is killed at the end."""
        self.write_config(address)
        async with BusProcess(self.project, env={"PYTHONPATH": str(source)}).running():
            yield

    def execute(self, statement: str, *values: object) -> list[Any]:
        [folder] = find_stores(self.project / "var").values()
        with closing(sqlite3.connect(next(folder.glob("*.db")), timeout=30)) as db, db:
            return db.execute(statement, values).fetchall()

    def checkpoint(self) -> bytes:
        rows = self.execute("SELECT value FROM cursor WHERE source = 'route.files' AND name = ''")
        return rows[0][0] if rows else b""

    def set_checkpoint(self, checkpoint: bytes) -> None:
        """Leaves the store as after a crash before a later checkpoint."""
        self.execute("UPDATE cursor SET value = ? WHERE source = 'route.files' AND name = ''", checkpoint)

    def delivered(self) -> str:
        return "".join(sorted(path.read_text() for path in self.project.glob("out/[!.]*")))

    async def arrive(self, contents: str) -> None:
        await until(lambda: self.delivered() == "".join(sorted(contents)), f"the deliveries {contents}")

    async def expect(self, contents: str) -> None:
        """Waits for these deliveries, and checks that further polls bring no other message."""
        await self.arrive(contents)
        await until_called(RemoteSource, "_poll", 3)
        assert self.execute("SELECT count(*) FROM message") == [(len(contents),)]


class Bucket(Share):
    """An object returns with its time when the newer version is deleted."""

    server: AwsServer

    async def prepare(self) -> None:
        self.bucket = await self.server.new_bucket()
        self.versions: list[str] = []
        async with self.server.client("s3") as s3:
            await s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})

    async def put(self, path: str, content: str) -> None:
        async with self.server.client("s3") as s3:
            stored = await s3.put_object(Bucket=self.bucket, Key=path, Body=content.encode())
        self.versions.append(stored["VersionId"])

    async def put_back(self, path: str, content: str) -> None:
        if content != "A":
            await self.put(path, content)
            return
        async with self.server.client("s3") as s3:
            await s3.delete_object(Bucket=self.bucket, Key=path, VersionId=self.versions.pop())

    def address(self, folder: str) -> str:
        return f"s3://{self.bucket}/{folder}"

    def spellings(self) -> list[str]:
        return [self.address("in/"), self.address("in")]

    def access(self) -> tuple[str, str]:
        return self.server.secrets(self.project), f", {self.server.access()}"


def cases(*, in_ci: tuple[str, ...] = tuple(KINDS)) -> list[Any]:
    found = []
    for kind in KINDS:
        marks = [getattr(pytest.mark, SERVER_MARKS[kind])] if SERVER_MARKS[kind] else []
        found.append(pytest.param(kind, marks=marks if kind in in_ci else [*marks, pytest.mark.soak]))
    return found


@pytest.fixture
def server(kind: str, request: pytest.FixtureRequest) -> Iterator[Any]:
    if kind == "s3":
        yield request.getfixturevalue("moto")
    elif kind == "file":
        with server_folder() as folder:
            yield FileServer(root=folder / "files", port=0)
    else:
        with {"sftp": running_sshd, "ftp": lambda: running_vsftpd("none"), "smb": running_samba}[kind]() as started:
            yield started


@pytest.fixture
async def share(kind: str, server: Any, tmp_path: Path) -> Share:
    share = (Bucket if kind == "s3" else Share)(kind, server, tmp_path)
    await share.prepare()
    return share


@pytest.fixture(scope="module")
def release_0_9(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_source(RELEASE_0_9, tmp_path_factory.mktemp("source"))


def test_each_source_that_can_leave_files_names_its_real_folder() -> None:
    sources = {name: item for (kind, name), item in COMPONENTS.items() if kind == "source"}
    leaving = [name for name, item in sources.items() if {"after", "recursive"} <= {*item.options.__struct_fields__}]
    assert sorted(leaving) == sorted(KINDS) == sorted(SERVER_MARKS)


@pytest.mark.parametrize("kind", cases(in_ci=("ftp", "smb")))
async def test_another_spelling_sends_nothing_again_and_another_folder_is_new(share: Share) -> None:
    for folder in ("in", "other"):
        await share.put(f"{folder}/a", "A")
        await share.put(f"{folder}/sub/b", "B")
    for address in share.spellings():
        async with share.reading(address):
            await share.expect("AB")
    for address in (share.address("other"), share.address("in")):
        async with share.reading(address) as bus:
            await bus.pauses.resume("route", "files")  # a route with another folder starts paused
            await share.expect("ABAB")


@pytest.mark.parametrize("kind", cases())
async def test_the_real_location_is_equal_only_for_spellings_of_one_folder(share: Share) -> None:
    async def locate(address: str) -> Any:
        share.write_config(address)
        [source] = load(share.project / "routes.toml", load_plugins()).routes["files"].sources
        services = FakeServices() if share.kind in ("file", "s3") else services_for(share.server)
        services.folder = share.project
        return await source.component.real_location(source.options, make_context(services))

    await share.put("in/a", "A")
    await share.put("other/a", "A")
    [same] = {await locate(address) for address in share.spellings()}
    others = {(await locate(share.address(folder))).name for folder in ("other", "missing")}
    assert len(others - {same.name}) == 2


@pytest.mark.parametrize("kind", cases(in_ci=("file", "s3")))
async def test_a_file_that_is_put_back_is_read_again_also_after_a_restart(share: Share) -> None:
    first, second, *_ = share.spellings()
    await share.put("in/prices", "A")
    async with share.reading(first):
        await share.expect("A")
        for history in ("AB", "ABA", "ABAB"):
            await share.put_back("in/prices", history[-1])
            await share.expect(history)
    for history in ("ABABA", "ABABAB"):
        await share.put_back("in/prices", history[-1])
        async with share.reading(second):
            await share.expect(history)
    async with share.reading(first):
        await share.expect("ABABAB")


@pytest.mark.parametrize("kind", ["file"])
async def test_a_file_whose_time_alternates_is_read_once_for_each_time(share: Share) -> None:
    """Two mirrors behind one address have the same file with different times."""
    await share.put("in/prices", "A")
    async with share.reading(share.address("in")):
        await share.expect("A")
        for mirror in "BABA":
            os.utime(share.top / "in/prices", (TIMES[mirror], TIMES[mirror]))
            await until_called(RemoteSource, "_poll", 3)
            await share.expect("AA")


@pytest.mark.parametrize("kind", cases(in_ci=("file",)))
async def test_the_upgrade_reads_no_file_again(share: Share, release_0_9: Path) -> None:
    """0.9.0 ignores a file that is put back, and is killed before its last checkpoint. Then the spelling changes."""
    old, new, *_ = share.spellings()
    await share.put("in/sub/kept", "C")
    await share.put("in/prices", "A")
    async with share.reading_with_0_9(release_0_9, old):
        await share.arrive("AC")
        await share.put("in/prices", "B")
        await share.arrive("ABC")
        with_b = share.checkpoint()
        await share.put_back("in/prices", "A")
        await until(lambda: share.checkpoint() != with_b)
        with_a = share.checkpoint()
        await share.put("in/late", "C")
        await share.arrive("ABCC")
    share.set_checkpoint(with_a)
    async with share.reading(new):
        await share.expect("ABCC")
    await share.put_back("in/prices", "B")
    async with share.reading(new):
        await share.expect("ABCCB")


@pytest.mark.parametrize("kind", cases(in_ci=("sftp",)))
async def test_the_upgrade_reads_no_file_again_without_any_checkpoint(share: Share, release_0_9: Path) -> None:
    old, new, *_ = share.spellings()
    await share.put("in/a", "A")
    async with share.reading_with_0_9(release_0_9, old):
        await share.arrive("A")
    share.set_checkpoint(b"")
    async with share.reading(new):
        await share.expect("A")


@pytest.mark.parametrize("kind", cases(in_ci=("file",)))
async def test_another_folder_is_new_in_the_step_of_the_upgrade(share: Share, release_0_9: Path) -> None:
    await share.put("in/a", "A")
    await share.put("other/a", "A")
    async with share.reading_with_0_9(release_0_9, share.address("in")):
        await share.arrive("A")
    async with share.reading(share.address("other")) as bus:
        await bus.pauses.resume("route", "files")
        await share.expect("AA")


@pytest.mark.parametrize("kind", ["file"])
async def test_the_last_release_continues_at_a_newer_checkpoint(share: Share, release_0_9: Path) -> None:
    """Its store has forgotten the source IDs, so only the checkpoint prevents a repeat."""
    address = share.address("in")
    await share.put("in/a", "A")
    async with share.reading(address):
        await share.expect("A")
    checkpoint = share.checkpoint()
    shutil.rmtree(share.project / "var")
    (share.top / "in").rename(share.top / "away")
    async with share.reading_with_0_9(release_0_9, address):
        pass
    share.execute("INSERT INTO cursor (source, name, value) VALUES ('route.files', '', ?)", checkpoint)
    (share.top / "away").rename(share.top / "in")
    await share.put("in/b", "B")
    async with share.reading_with_0_9(release_0_9, address):
        await share.arrive("AB")
        assert share.execute("SELECT count(*) FROM message") == [(1,)]
